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
	c, guests := startCluster(t, ForTest(t), 1)
	g := guests[0]
	as := "cd /tmp; setpriv --reuid 65534 --regid 65534 --clear-groups " + filepath.Dir(postgres[0]) + "/"
	start := func(dir string) {
		sh(t, g, "rm -f "+dir+"/postmaster.pid; "+as+`pg_ctl -w -t 300 -D `+dir+` -l /tmp/log -o "-k /tmp -c listen_addresses= -c dynamic_shared_memory_type=sysv" start || { cat /tmp/log; false; }`)
	}
	// verify checks that every transaction of pgbench is there completely or not at all.
	verify := func(dir string) string {
		start(dir)
		got := strings.Fields(sh(t, g, as+`psql -h /tmp -At -F ' ' postgres -c 'select count(*), sum(delta), (select sum(abalance) from pgbench_accounts) from pgbench_history'`))
		if len(got) != 3 || got[1] != got[2] {
			t.Fatalf("%s has the transactions, and two sums that must be equal: %q", dir, got)
		}
		sh(t, g, as+"pg_ctl -w -D "+dir+" stop; "+as+"pg_checksums --check -D "+dir)
		return got[0]
	}
	// interrupted runs a command, and kills the leader as soon as it has committed some more
	// entries.
	interrupted := func(entries uint64, args ...string) {
		t.Helper()
		leader := awaitHealthy(t, c)
		before, err := leader.volume(t.Context(), clusterVolume)
		mustAll(t, err)
		other := c.Nodes[(slices.Index(c.Nodes, leader)+1)%len(c.Nodes)]
		var running errgroup.Group
		var done atomic.Bool
		running.Go(func() error { defer done.Store(true); _, err := other.Holdfast(t.Context(), args...); return err })
		for v := before; v.Commit < before.Commit+entries && !done.Load(); {
			v, err = leader.volume(t.Context(), clusterVolume)
			mustAll(t, err)
		}
		early := done.Load()
		heal, err := c.Lose(t.Context(), leader, LossKill)
		mustAll(t, err, running.Wait(), heal())
		t.Logf("%s: had returned when the leader was killed: %t", args[:2], early)
	}

	sh(t, g, "mount -t nfs -o vers=4.2 "+clusterAddr+":/data /mnt; chmod 1777 /tmp; mkdir /mnt/pg /mnt/many /tmp/clone; chown 65534 /mnt/pg")
	for i := range 10 {
		sh(t, g, fmt.Sprintf("cd /mnt/many; seq -f %d-%%g 500 | xargs -P 8 -n 64 touch", i))
	}
	sh(t, g, as+"initdb --no-sync --data-checksums -A trust -D /mnt/pg")
	start("/mnt/pg")
	sh(t, g, as+"pgbench -h /tmp -i -q -s 2 postgres; ("+as+"pgbench -h /tmp -T 600 -c 2 postgres) >/tmp/bench 2>&1 &")
	sh(t, g, as+`psql -h /tmp postgres -c 'do $$ begin while (select count(*) from pgbench_history) < 500 loop perform pg_sleep(0.2); commit; end loop; end $$'`)
	interrupted(5, "snapshot", "create", clusterVolume, "/data", "loaded")
	interrupted(30, "snapshot", "clone", clusterVolume, "/data", "loaded", "/clone")
	sh(t, g, as+"pg_ctl -w -D /mnt/pg stop; mount -t nfs -o vers=4.2 "+clusterAddr+":/clone /tmp/clone; cd /mnt/many; ls | xargs -P 8 -n 500 rm")
	current, cloned := verify("/mnt/pg"), verify("/tmp/clone/pg")
	interrupted(20, "snapshot", "rollback", clusterVolume, "/data", "loaded", "--yes=loaded")
	if back := verify("/mnt/pg"); back != cloned || cloned == current {
		t.Errorf("%s transactions in the end, %s in the clone and %s after the rollback", current, cloned, back)
	}
	interrupted(5, "snapshot", "delete", clusterVolume, "/data", "loaded", "--yes=loaded")

	sh(t, g, `cd /mnt; test $(ls many | wc -l) = 5000; cat `+randomFile(t, c.lab, 20e6)+` >f
(for i in $(seq 300); do cp --reflink=always f f$i && cp f /tmp/clone/f$i || echo failed; done; touch /tmp/done) >/tmp/copies 2>&1 &
until test -e f10; do sleep 0.05; done`)
	loseLeader(t, c, nil, LossKill)
	sh(t, g, `until test -e /tmp/done; do sleep 0.1; done; cat /tmp/copies; test ! -s /tmp/copies; for i in 1 15 300; do cmp /mnt/f /mnt/f$i; cmp /mnt/f /tmp/clone/f$i; done; cd /; umount /mnt /tmp/clone`)
	if v, err := awaitHealthy(t, c).volume(t.Context(), clusterVolume); err != nil || v.UsedBytes > 1<<30 {
		t.Errorf("600 copies of 20 MB were made, and the volume uses %d bytes: %v", v.UsedBytes, err)
	}
	checkEqual(t, c)
}
