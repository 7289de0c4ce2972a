//go:build faults

package lab

import (
	"context"
	"fmt"
	"math"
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

// enduranceMemory is the limit of each node, including its page cache.
const enduranceMemory = 256 << 20

// TestEndurance is TestChaos with everything else at the same time: a third client runs PostgreSQL,
// one disk rots, snapshots and backups are made and expire, and copies are rebuilt. The nodes have
// little memory, and two of their disks have a fast part. From time to time, the volume is
// full, all nodes are overloaded, or a hostile tenant uses another export.
func TestEndurance(t *testing.T) {
	l := ForTest(t)
	cluster, guests := startClusterOf(t, l,
		ClusterOptions{Roles: DataNodes(3), DiskBytes: 2 * chaosDisk, Tick: DefaultTick, Cgroups: true}, 3)
	for i, node := range cluster.Nodes {
		if i > 0 {
			mustAll(t, node.AddFastPart(chaosDisk))
		}
		mustAll(t, node.Cgroup.LimitMemory(enduranceMemory))
		mustAll(t, restartCleanly(node))
		awaitHealthy(t, cluster)
	}

	trial := &chaos{
		t:         t,
		rnd:       seed.Rand(t),
		c:         cluster,
		guests:    guests[:2],
		done:      make(map[string]int),
		snapshots: true,
	}
	db := startDatabase(t, guests[2]) // beside the loads, this would take minutes
	trial.loads = startChaosLoads(t, cluster, trial.guests, seed.Value(t))

	command(t, cluster.Nodes[0], "export", "add", clusterVolume, "/crowd", "--client", "10.94.0.0/24:ro,insecure")

	repository := filepath.Join(l.Dir, "backups")
	mustAll(t, os.Mkdir(repository, 0o700))
	command(t, cluster.Nodes[0], "backup", "set", clusterVolume, "job", "--repository", repository, "--keep", "last=2")
	stopCopies := keepCopying(t, cluster)
	defer stopCopies()

	trial.start = time.Now()
	for time.Since(trial.start) < *chaosLength && !t.Failed() {
		// One disk rots at a time, and is repaired before the next, so each block stays intact
		// on one of the other two.
		rotting := cluster.Nodes[trial.rnd.IntN(3)]
		rebuilt := cluster.Nodes[trial.rnd.IntN(3)]

		trial.logf("the disk of node %s rots", rotting.Name)
		stopRot := rotContinuously(rotting, rand.New(rand.NewPCG(trial.rnd.Uint64(), 0)))
		t.Cleanup(func() { stopRot() })
		for range 4 {
			trial.round()
		}
		trial.done["flipped bits"] += stopRot()
		checkEqual(t, cluster)

		trial.logf("the copy on node %s is rebuilt", rebuilt.Name)
		command(t, awaitHealthy(t, cluster), "volume", "check", clusterVolume, "--repair", "--wrong", rebuilt.Name,
			"--discard")
		trial.done["rebuilds"]++
		trial.fillVolume()

		// An overload lengthens the election timeout for two minutes, during which short faults
		// cause no failover. Most rounds should come outside of that time.
		switch trial.done["rebuilds"] % 12 {
		case 1:
			trial.attack()
		case 2:
			trial.overload()
		}
	}

	made := stopCopies()
	trial.logf("the end: %v, %v", trial.done, made)
	least := max(trial.done["rebuilds"]/20, 1)
	if min(made["snapshots"], made["deletions"], made["backups"]) < least {
		t.Errorf("successful commands: got %v, want at least %d each of snapshots, deletions and backups", made, least)
	}

	trial.checkRefusals()
	trial.finish()
	transactions := db.finish()

	leader := awaitHealthy(t, cluster)
	command(t, leader, "backup", "verify", clusterVolume)
	command(t, leader, "backup", "restore", clusterVolume, "--path", "/data/pg", "--to", "/data/restored")
	if restored := db.verify("/mnt/restored"); restored == 0 || restored > transactions {
		t.Errorf("the backup has %d transactions, want 1 to %d", restored, transactions)
	}

	t.Logf("in all: %d transactions, %d snapshots, %d backups, %d rebuilds, %d kills, %d full disks, %d flipped bits, "+
		"%d overloads, %d hostile tenants",
		transactions,
		made["snapshots"], made["backups"], trial.done["rebuilds"],
		trial.done[string(LossKill)]+trial.done["all killed"], len(trial.full), trial.done["flipped bits"],
		trial.done["overloads"], trial.done["tenants"])
}

// fillVolume leaves the volume without any room, by lowering its size, until the clients have
// overwritten a fair amount of what snapshots share.
func (x *chaos) fillVolume() {
	x.logf("the volume is over its size")
	x.done["full volumes"]++
	began := time.Now()
	leader := awaitHealthy(x.t, x.c)
	command(x.t, leader, "volume", "set", clusterVolume, "--size", "1MiB")

	// Growth is refused, so only such overwrites raise the usage. It also falls, whenever
	// keepCopying deletes a snapshot.
	ctx, cancel := context.WithTimeout(x.t.Context(), longWait)
	defer cancel()
	overwritten, last := uint64(0), uint64(math.MaxUint64)
	for overwritten < 512<<10 {
		if !wait.Pause(ctx, time.Second) {
			x.t.Fatalf("only %d bytes were overwritten while the volume was full", overwritten)
		}
		status, err := leader.Status(ctx)
		if err != nil {
			continue
		}

		used := status.Volume(clusterVolume).UsedBytes
		overwritten += used - min(used, last)
		last = used
	}

	command(x.t, awaitHealthy(x.t, x.c), "volume", "set", clusterVolume, "--size", "none")
	x.full = append(x.full, fullDiskInterval{start: began, end: time.Now().Add(chaosFullGrace)})
}

// keepCopying takes snapshots and backups until stop is called, which counts those that succeeded.
// The others were sent to a node that was impaired.
func keepCopying(t *testing.T, cluster *Cluster) (stop func() map[string]int) {
	ctx, cancel := context.WithCancel(t.Context())
	made := map[string]int{}
	var running sync.WaitGroup

	running.Go(func() {
		for i := 1; wait.Pause(ctx, 10*time.Second); i++ {
			try := func(what string, args ...string) string {
				ctx, cancel := context.WithTimeout(ctx, longWait)
				defer cancel()
				out, err := cluster.Nodes[i%3].Holdfast(ctx, args...)
				if err == nil {
					made[what]++
				}
				return out
			}

			// The job's own snapshots stay, so that its backups are incremental.
			list := try("lists", "snapshot", "list", clusterVolume, "/data")
			for _, old := range regexp.MustCompile(`\btaken\d+`).FindAllString(list, -1) {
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

	return func() map[string]int {
		cancel()
		running.Wait()
		return made
	}
}

// database is PostgreSQL under pgbench. It stops when a disk is full, and is then started again.
type database struct {
	t  *testing.T
	g  *Guest
	as string // runs the PostgreSQL program whose name follows
}

// startDatabase creates a database on the volume, and runs pgbench on it in the background.
func startDatabase(t *testing.T, guest *Guest) *database {
	programs, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(programs) == 0 {
		t.Fatal("needs the package postgresql")
	}

	db := &database{t: t, g: guest, as: "setpriv --reuid 65534 --regid 65534 --clear-groups " + programs[0] + "/"}

	sh(t, guest,
		"mount -t nfs -o vers=4.2 "+clusterAddr+
			":/data /mnt; chmod 1777 /tmp; cd /tmp; mkdir /mnt/pg; chown 65534 /mnt/pg; "+
			db.as+"initdb --no-sync --data-checksums -A trust -D /mnt/pg; "+db.start("/mnt/pg")+"; "+db.as+
			"pgbench -h /tmp -i -q -s 2 postgres")

	sh(t, guest, `cd /tmp; (until [ -e enough ]; do
	`+db.as+`pg_ctl -D /mnt/pg status || `+db.start("/mnt/pg")+` || true
	`+db.as+`pgbench -h /tmp -n -t 100 -c 2 -R 20 postgres || sleep 1
done; touch ended) >/tmp/bench 2>&1 </dev/null &`)
	return db
}

// start returns the command that starts the database in dir.
func (db *database) start(dir string) string {
	return db.as + "pg_ctl -w -t 300 -D " + dir +
		` -l /tmp/log -o "-k /tmp -c listen_addresses= -c dynamic_shared_memory_type=sysv ` +
		`-c shared_buffers=2MB -c max_wal_size=48MB -c min_wal_size=32MB" start`
}

// finish checks that no committed transaction is lost, and that the only error was a lack of space.
// It returns the number of transactions.
func (db *database) finish() int {
	db.t.Helper()
	out := sh(db.t, db.g, `cd /tmp; touch enough; until [ -e ended ]; do sleep 1; done; `+
		db.as+`pg_ctl -w -D /mnt/pg stop >/dev/null || true
awk '/actually processed/ { sum += $NF; runs++ } END { print sum, runs }' bench`)
	var committed, runs int
	_, err := fmt.Sscan(out, &committed, &runs)
	mustAll(db.t, err)

	// Each run may end with a transaction for each connection that it never saw confirmed.
	found := db.verify("/mnt/pg")
	if committed == 0 || found < committed || found > committed+2*runs {
		db.t.Errorf("%d runs have committed %d transactions, want some; the database has %d, want %d to %d",
			runs, committed, found, committed, committed+2*runs)
	}

	// A table that could not grow has "data beyond EOF", because Linux has dropped the new page.
	// The same happens with the kernel's server.
	expected := "No space left|unexpected data beyond EOF|database system is|terminating connection|" +
		"due to administrator command|current transaction is aborted"
	if sh(db.t, db.g, "grep -m1 'No space left' /tmp/log || true") != "" {
		expected += "|checkpoint request failed"
	}

	// If a checkpoint cannot extend pg_subtrans or pg_xact, only the next line has the cause.
	const logged = `sed '/could not access status of transaction/{N;s/\n/ /}' /tmp/log | grep -E 'ERROR|FATAL|PANIC'`
	if bad := sh(db.t, db.g, logged+" | grep -vE '"+expected+"' | head"); bad != "" {
		first, _, _ := strings.Cut(bad, "]") // its time and process
		detail := sh(db.t, db.g, "grep -A 3 -F '"+first+"' /tmp/log")
		db.t.Errorf("PostgreSQL has logged unexpected errors:\n%s\nThe first, with its details:\n%s", bad, detail)
	}
	return found
}

// verify checks all pages of a database, and that each transaction is there completely or not at
// all. It returns their number.
func (db *database) verify(dir string) (count int) {
	db.t.Helper()
	out := sh(db.t, db.g,
		"cd /tmp; sync; echo 1 >/proc/sys/vm/drop_caches; ls /mnt >/dev/null; rm -f "+dir+"/postmaster.pid; "+
			db.start(dir)+" >/dev/null || { tail /tmp/log; false; }; "+
			db.as+
			`psql -h /tmp -At -F ' ' postgres -c 'select count(*), coalesce(sum(delta), 0), `+
			`(select sum(abalance) from pgbench_accounts) from pgbench_history'; `+
			db.as+"pg_ctl -w -D "+dir+" stop; "+db.as+"pg_checksums --check -D "+dir)

	var deltas, balances int
	_, err := fmt.Sscan(out, &count, &deltas, &balances)
	if err != nil || deltas != balances || !strings.Contains(out, "Bad checksums:  0") {
		db.t.Errorf("the database in %s: got %q, want a count, two equal sums and no bad checksums", dir, out)
		db.t.Log(sh(db.t, db.g, "grep -E 'ERROR|PANIC|could not' /tmp/log | tail -60"))
		db.t.Logf("account, sum of its history, balance, and the places (page, slot) of its versions:\n%s",
			db.wrongAccounts(dir))
	}
	return count
}

// wrongAccounts lists the accounts that are missing, or whose balance disagrees with their history.
// It tells the two causes of unequal sums apart. If Linux has dropped a page that it could not
// append, each of them has a version in a page that the log calls "beyond EOF". Any other account
// points to a write that the server has lost.
func (db *database) wrongAccounts(dir string) string {
	db.t.Helper()

	// The index still has the places of the rows that are gone. Its keys are little-endian.
	const query = `create extension if not exists pageinspect;
with history as (select aid, sum(delta) from pgbench_history group by aid),
wrong as (
	select aid, sum, abalance from history full join pgbench_accounts using (aid)
	where abalance is distinct from coalesce(sum, 0)),
entries as (
	select decode(replace(data, ' ', ''), 'hex') as key, coalesce(tids, array[htid]) as places
	from generate_series(1, pg_relation_size('pgbench_accounts_pkey') / 8192 - 1) as page,
	bt_page_items('pgbench_accounts_pkey', page::int) where htid is not null and data <> '')
select aid, sum, abalance, string_agg(places::text, ' ') from wrong left join entries
on aid = get_byte(key, 0) + 256 * get_byte(key, 1) + 65536 * get_byte(key, 2)
group by aid, sum, abalance order by aid limit 100;`

	return sh(db.t, db.g, "cd /tmp; "+db.start(dir)+" >/dev/null; "+
		db.as+"psql -h /tmp -qAt -F ' ' -P null=missing postgres <<'END' 2>&1\n"+query+"\nEND\n"+
		db.as+"pg_ctl -w -D "+dir+" stop >/dev/null")
}
