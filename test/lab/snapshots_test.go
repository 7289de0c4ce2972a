//go:build clients

package lab

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"
)

// TestSnapshotsAcrossFailovers kills the leader in the middle of each operation, and starts
// PostgreSQL from a clone of a snapshot that was taken under load.
func TestSnapshotsAcrossFailovers(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs", "setpriv")
	postgres, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(postgres) == 0 {
		t.Fatal("needs the package postgresql")
	}

	cluster, guests := startCluster(t, ForTest(t), 1)
	guest := guests[0]

	// pgTool, followed by the name of a PostgreSQL program, runs it as an unprivileged user.
	pgTool := "cd /tmp; setpriv --reuid 65534 --regid 65534 --clear-groups " + filepath.Dir(postgres[0]) + "/"
	start := func(dir string) {
		// Without ls, rm may trust a cached lookup from before the rollback.
		sh(t, guest, "ls "+dir+" >/dev/null; rm -f "+dir+"/postmaster.pid; "+
			pgTool+`pg_ctl -w -t 300 -D `+dir+` -l /tmp/log `+
			`-o "-k /tmp -c listen_addresses= -c dynamic_shared_memory_type=sysv" start || { cat /tmp/log; false; }`)
	}

	// verify checks that every transaction of pgbench is there completely or not at all.
	// It returns the number of transactions.
	verify := func(dir string) string {
		start(dir)
		const query = `'select count(*), sum(delta), (select sum(abalance) from pgbench_accounts) from pgbench_history'`
		got := strings.Fields(sh(t, guest, pgTool+`psql -h /tmp -At -F ' ' postgres -c `+query))
		if len(got) != 3 || got[1] != got[2] {
			t.Fatalf("%s: got %q, want the number of transactions and two equal sums", dir, got)
		}
		sh(t, guest, pgTool+"pg_ctl -w -D "+dir+" stop; "+pgTool+"pg_checksums --check -D "+dir)
		return got[0]
	}

	// interrupted runs a command, and kills the leader as soon as it has committed some more
	// entries.
	interrupted := func(entries uint64, args ...string) {
		t.Helper()
		leader := awaitHealthy(t, cluster)
		before, err := leader.volume(t.Context(), clusterVolume)
		mustAll(t, err)

		other := cluster.Nodes[(slices.Index(cluster.Nodes, leader)+1)%len(cluster.Nodes)]
		var running errgroup.Group
		var done atomic.Bool
		running.Go(func() error {
			defer done.Store(true)
			_, err := other.Holdfast(t.Context(), args...)
			return err
		})

		status := before
		for status.Raft.Commit < before.Raft.Commit+entries && !done.Load() {
			status, err = leader.volume(t.Context(), clusterVolume)
			mustAll(t, err)
		}

		early := done.Load()
		heal, err := cluster.Lose(t.Context(), leader, LossKill)
		mustAll(t, err, running.Wait(), heal())
		t.Logf("%s: had returned when the leader was killed: %t", args[:2], early)
	}

	sh(t, guest, "mount -t nfs -o vers=4.2 "+clusterAddr+":/data /mnt; chmod 1777 /tmp; "+
		"mkdir /mnt/pg /mnt/many /tmp/clone; chown 65534 /mnt/pg")
	for i := range 10 {
		sh(t, guest, fmt.Sprintf("cd /mnt/many; seq -f %d-%%g 500 | xargs -P 8 -n 64 touch", i))
	}

	sh(t, guest, pgTool+"initdb --no-sync --data-checksums -A trust -D /mnt/pg")
	start("/mnt/pg")
	sh(t, guest, pgTool+"pgbench -h /tmp -i -q -s 2 postgres; "+
		"("+pgTool+"pgbench -h /tmp -T 600 -c 2 postgres) >/tmp/bench 2>&1 &")
	sh(t, guest, pgTool+`psql -h /tmp postgres -c 'do $$ begin `+
		`while (select count(*) from pgbench_history) < 500 loop perform pg_sleep(0.2); commit; end loop; end $$'`)

	interrupted(5, "snapshot", "create", clusterVolume, "/data", "loaded")
	interrupted(30, "snapshot", "clone", clusterVolume, "/data", "loaded", "/clone")
	sh(t, guest, pgTool+"pg_ctl -w -D /mnt/pg stop; mount -t nfs -o vers=4.2 "+clusterAddr+":/clone /tmp/clone; "+
		"cd /mnt/many; ls | xargs -P 8 -n 500 rm")
	current := verify("/mnt/pg")
	cloned := verify("/tmp/clone/pg")

	interrupted(20, "snapshot", "rollback", clusterVolume, "/data", "loaded", "--yes=loaded")
	if back := verify("/mnt/pg"); back != cloned || cloned == current {
		t.Errorf("transactions: got %s before the rollback, %s in the clone and %s after the rollback, "+
			"want only the last two to be equal", current, cloned, back)
	}
	interrupted(5, "snapshot", "delete", clusterVolume, "/data", "loaded", "--yes=loaded")

	// Copies share their blocks, also across exports and through a failover.
	sh(t, guest, `cd /mnt; test $(ls many | wc -l) = 5000; cat `+randomFile(t, cluster.lab, 20e6)+` >f
(for i in $(seq 300); do cp --reflink=always f f$i && cp f /tmp/clone/f$i || echo failed; done
touch /tmp/done) >/tmp/copies 2>&1 &
until test -e f10; do sleep 0.05; done`)
	loseLeader(t, cluster, nil, LossKill)
	sh(t, guest, `until test -e /tmp/done; do sleep 0.1; done; cat /tmp/copies; test ! -s /tmp/copies; `+
		`for i in 1 15 300; do cmp /mnt/f /mnt/f$i; cmp /mnt/f /tmp/clone/f$i; done; cd /; umount /mnt /tmp/clone`)
	status, err := awaitHealthy(t, cluster).volume(t.Context(), clusterVolume)
	if err != nil || status.UsedBytes > 1<<30 {
		t.Errorf("bytes used after 600 copies of 20 MB: got %d, %v, want at most 1 GiB", status.UsedBytes, err)
	}
	checkEqual(t, cluster)
}

// TestProgramsReadSnapshots runs programs that identify files by their inode numbers.
func TestProgramsReadSnapshots(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs", "restic", "borg", "rsync", "setpriv")
	cluster, guests := startCluster(t, ForTest(t), 1)
	guest := guests[0]
	node := cluster.Nodes[0]
	sh(t, guest,
		`mount -t nfs `+clusterAddr+
			`:/data /mnt; cd /mnt; mkdir -p d/e keep /tmp/source /tmp/tree/d/.snapshot; touch /tmp/tree/d/.snapshot/x
for i in $(seq 20); do echo $i >d/$i; done; ln d/1 d/2 keep; echo one >d/e/f`)

	command(t, node, "backup", "set", clusterVolume, "job", "--repository", t.TempDir())
	command(t, node, "backup", "run", clusterVolume, "job")
	sh(t, guest, "test ! -e /mnt/.snapshot")

	for _, name := range []string{"s1", "s2"} {
		command(t, node, "snapshot", "create", clusterVolume, "/data", name)
		sh(t, guest, "echo "+name+". >/mnt/d/e/f")
	}

	for _, version := range []string{"3,nolock", "4.0", "4.2"} {
		mount := "mount -t nfs -o vers=" + version + " " + clusterAddr + ":/data"
		sh(t, guest, `umount /mnt; `+mount+` /mnt; cd /mnt; set -x
test "$(echo $(ls .snapshot) $(stat -c %h .snapshot))" = "s1 s2 4"
test $(find .snapshot -printf '%i\n' | sort -n | tail -n 1) -lt $((1 << 53))
for pair in '.snapshot/s1 .' '.snapshot/s2/d d' '.snapshot/s1 .snapshot/s2' 'd/e/.snapshot/s1/f d/e/f'; do
	diff -r $pair | grep -q '^<'
done
setpriv --reuid 7 --regid 7 --clear-groups grep -q one .snapshot/s1/d/e/f
cp .snapshot/s1/d/e/f d/e/f; grep -q one d/e/f; rsync -acH .snapshot/s2/ .; grep -q s1 d/e/f; echo new >d/e/f`)

		const env = "export HOME=/tmp/home RESTIC_PASSWORD=x RESTIC_REPOSITORY=/tmp/home/restic " +
			"BORG_REPO=/tmp/home/borg GOGC=20; "
		sh(t, guest, env+"rm -rf $HOME; mkdir $HOME; restic init; borg init -e none")
		var out string
		for _, name := range []string{"s1", "s2"} {
			out = sh(t, guest, env+mount+"/.snapshot/"+name+" /tmp/source; restic backup /tmp/source/d; "+
				"borg create --list ::"+name+" /tmp/source/d 2>&1; umount /tmp/source")
		}
		out = strings.Join(strings.Fields(out), " ")
		if !strings.Contains(out, "1 changed, 20 unmodified") || strings.Count(out, "U /tmp") != 20 {
			t.Errorf("version %s: want restic and borg to find 1 of 21 files changed, got: %s", version, out)
		}
	}

	command(t, node, "export", "set", clusterVolume, "/data", "--client", "10.94.0.0/24:rw,no_root_squash,no_snapdir",
		"--yes")
	sh(t, guest, `until ! stat --cached=never /mnt/.snapshot; do sleep .1; done; rsync -a /tmp/tree /mnt; `+
		`test -f /mnt/tree/d/.snapshot/x; umount /mnt`)
	checkEqual(t, cluster)
}

// TestUnalignedCopy checks that the server copies any range, and that the client goes on asking.
func TestUnalignedCopy(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs")
	cluster, guests := startCluster(t, ForTest(t), 1)

	sh(t, guests[0], `mount -t nfs -o vers=4.2 `+clusterAddr+`:/data /mnt; cd /mnt; `+
		`cat `+randomFile(t, cluster.lab, 5e6)+` >big; head -c 5000 big >a
writes() { grep WRITE: /proc/self/mountstats; }; before=$(writes)
cat a big a >joined; cat big >copy; test "$(writes)" = "$before"
cat a big a | cmp - joined; cmp big copy; cd /; umount /mnt`)
	checkEqual(t, cluster)
}
