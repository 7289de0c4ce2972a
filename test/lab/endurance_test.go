//go:build faults

package lab

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/test/seed"
)

// TestEndurance is TestChaos with everything else at the same time: a third client runs PostgreSQL,
// one disk rots, snapshots and backups are made and expire, and copies are rebuilt.
func TestEndurance(t *testing.T) {
	l := ForTest(t)
	c, guests := startClusterOf(t, l, ClusterOptions{Roles: DataNodes(3), DiskBytes: 2 * chaosDisk, Tick: DefaultTick}, 3)
	x := &chaos{t: t, rnd: seed.Rand(t), c: c, guests: guests[:2], done: make(map[string]int), snapshots: true}
	x.loads = startChaosLoads(t, c, x.guests, seed.Value(t))
	db := startDatabase(t, guests[2])
	repository := filepath.Join(l.Dir, "backups")
	mustAll(t, os.Mkdir(repository, 0o700))
	command(t, c.Nodes[0], "backup", "set", clusterVolume, "job", "--repository", repository, "--keep", "last=2")
	stopCopies := keepCopying(t, c)
	defer stopCopies()

	for x.start = time.Now(); time.Since(x.start) < *chaosLength && !t.Failed(); {
		// One disk rots at a time, and is repaired before the next, so each block stays intact
		// on one of the other two.
		rotting, rebuilt := c.Nodes[x.rnd.IntN(3)], c.Nodes[x.rnd.IntN(3)]
		x.logf("the disk of node %s rots", rotting.Name)
		stopRot := rotContinuously(rotting, rand.New(rand.NewPCG(x.rnd.Uint64(), 0)))
		t.Cleanup(func() { stopRot() })
		for range 4 {
			x.round()
		}
		x.done["flipped bits"] += stopRot()
		checkEqual(t, c)
		x.logf("the copy on node %s is rebuilt", rebuilt.Name)
		command(t, awaitHealthy(t, c), "volume", "check", clusterVolume, "--repair", "--wrong", rebuilt.Name, "--discard")
		x.done["rebuilds"]++
	}
	made := stopCopies()
	x.logf("the end: %v, %v", x.done, made)
	if least := max(x.done["rebuilds"]/20, 1); min(made["snapshots"], made["deletions"], made["backups"]) < least {
		t.Errorf("fewer than %d snapshots, deletions or backups have succeeded", least)
	}
	x.checkRefusals()
	x.finish()
	transactions := db.finish()

	leader := awaitHealthy(t, c)
	command(t, leader, "backup", "verify", clusterVolume)
	command(t, leader, "backup", "restore", clusterVolume, "--path", "/data/pg", "--to", "/data/restored")
	if restored := db.verify("/mnt/restored"); restored == 0 || restored > transactions {
		t.Errorf("the backup has %d of %d transactions", restored, transactions)
	}
	t.Logf("in all: %d transactions, %d snapshots, %d backups, %d rebuilds, %d kills, %d full disks, %d flipped bits", transactions,
		made["snapshots"], made["backups"], x.done["rebuilds"], x.done[string(LossKill)]+x.done["all killed"], len(x.full), x.done["flipped bits"])
}

// keepCopying takes snapshots and backups until stop is called, which counts those that succeeded.
// The others were sent to a node that was impaired.
func keepCopying(t *testing.T, c *Cluster) (stop func() map[string]int) {
	ctx, cancel := context.WithCancel(t.Context())
	made := map[string]int{}
	var running sync.WaitGroup
	running.Go(func() {
		for i := 1; wait.Pause(ctx, 10*time.Second); i++ {
			try := func(what string, args ...string) string {
				ctx, cancel := context.WithTimeout(ctx, longWait)
				defer cancel()
				out, err := c.Nodes[i%3].Holdfast(ctx, args...)
				if err == nil {
					made[what]++
				}
				return out
			}
			// The job's own snapshots stay, so that its backups are incremental.
			for _, old := range regexp.MustCompile(`\btaken\d+`).FindAllString(try("lists", "snapshot", "list", clusterVolume, "/data"), -1) {
				if old != fmt.Sprint("taken", i-1) {
					try("deletions", "snapshot", "delete", clusterVolume, "/data", old, "--yes="+old)
				}
			}
			try("snapshots", "snapshot", "create", clusterVolume, "/data", fmt.Sprint("taken", i))
			if i%2 == 0 {
				try("backups", "backup", "run", clusterVolume)
			}
		}
	})
	return func() map[string]int { cancel(); running.Wait(); return made }
}

// database is PostgreSQL under pgbench. It stops when a disk is full, and is then started again.
type database struct {
	t  *testing.T
	g  *Guest
	as string // runs the PostgreSQL program whose name follows
}

func startDatabase(t *testing.T, g *Guest) *database {
	programs, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(programs) == 0 {
		t.Fatal("needs the package postgresql")
	}
	db := &database{t, g, "setpriv --reuid 65534 --regid 65534 --clear-groups " + programs[0] + "/"}
	sh(t, g, "mount -t nfs -o vers=4.2 "+clusterAddr+":/data /mnt; chmod 1777 /tmp; cd /tmp; mkdir /mnt/pg; chown 65534 /mnt/pg; "+
		db.as+"initdb --no-sync --data-checksums -A trust -D /mnt/pg; "+db.start("/mnt/pg")+"; "+db.as+"pgbench -h /tmp -i -q -s 2 postgres")
	sh(t, g, `cd /tmp; (until [ -e enough ]; do
	`+db.as+`pg_ctl -D /mnt/pg status || `+db.start("/mnt/pg")+` || true
	`+db.as+`pgbench -h /tmp -n -T 10 -c 2 -R 20 postgres || sleep 1
done; touch ended) >/tmp/bench 2>&1 </dev/null &`)
	return db
}

func (db *database) start(dir string) string {
	return db.as + "pg_ctl -w -t 300 -D " + dir + ` -l /tmp/log -o "-k /tmp -c listen_addresses= -c dynamic_shared_memory_type=sysv -c shared_buffers=2MB -c max_wal_size=48MB -c min_wal_size=32MB" start`
}

// finish checks that no committed transaction is lost, and that the only error was a lack of space.
// It returns the number of transactions.
func (db *database) finish() int {
	db.t.Helper()
	var committed, runs int
	_, err := fmt.Sscan(sh(db.t, db.g, `cd /tmp; touch enough; until [ -e ended ]; do sleep 1; done; `+db.as+`pg_ctl -w -D /mnt/pg stop >/dev/null || true
awk '/actually processed/ { sum += $NF; runs++ } END { print sum, runs }' bench`), &committed, &runs)
	mustAll(db.t, err)
	// Each run may end with a transaction for each connection that it never saw confirmed.
	found := db.verify("/mnt/pg")
	if committed == 0 || found < committed || found > committed+2*runs {
		db.t.Errorf("%d runs have committed %d transactions, and the database has %d", runs, committed, found)
	}
	const expected = "No space left|database system is|terminating connection|due to administrator command|current transaction is aborted"
	if bad := sh(db.t, db.g, "grep -E 'ERROR|FATAL|PANIC' /tmp/log | grep -vE '"+expected+"' | head"); bad != "" {
		db.t.Errorf("PostgreSQL has logged:\n%s", bad)
	}
	return found
}

// verify checks all pages of a database, and that each transaction is there completely or not at
// all. It returns their number.
func (db *database) verify(dir string) (count int) {
	db.t.Helper()
	out := sh(db.t, db.g, "cd /tmp; sync; echo 1 >/proc/sys/vm/drop_caches; ls /mnt >/dev/null; rm -f "+dir+"/postmaster.pid; "+db.start(dir)+" >/dev/null || { tail /tmp/log; false; }; "+
		db.as+`psql -h /tmp -At -F ' ' postgres -c 'select count(*), coalesce(sum(delta), 0), (select sum(abalance) from pgbench_accounts) from pgbench_history'; `+
		db.as+"pg_ctl -w -D "+dir+" stop; "+db.as+"pg_checksums --check -D "+dir)
	var deltas, balances int
	if _, err := fmt.Sscan(out, &count, &deltas, &balances); err != nil || deltas != balances || !strings.Contains(out, "Bad checksums:  0") {
		db.t.Errorf("the database in %s is inconsistent: %s", dir, out)
	}
	return count
}
