package lab

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/client"
	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cli/demo"
	"holdfast/internal/wire/nfsclient"
)

// TestSnapshots restores files from .snapshot with the usual tools, by both NFS versions.
func TestSnapshots(t *testing.T) {
	needPrograms(t, "mount.nfs")
	c, guests := startCluster(t, newLab(t), 1)
	g, n := guests[0], c.Nodes[0]
	sh(t, g, `mkdir -p /tmp/v3 /tmp/want/d/e; cd /tmp/want; head -c 3000000 /dev/urandom >d/e/large; echo old >d/small; ln -s small d/link
mount -t nfs -o vers=4.2 `+clusterAddr+`:/data /mnt; mount -t nfs -o vers=3,nolock `+clusterAddr+`:/data /tmp/v3; cp -a d /mnt`)
	command(t, n, "snapshot", "create", clusterVolume, "/data", "one")
	sh(t, g, `cd /mnt; echo new >d/small; dd if=/dev/zero of=d/e/large bs=1000 seek=7 count=100 conv=notrunc status=none
for top in /mnt /tmp/v3; do
	cd $top; test "$(ls -A)" = d; test "$(ls d/.snapshot)" = one
	diff -r /tmp/want/d .snapshot/one/d; diff -r /tmp/want/d d/.snapshot/one
	test $(find .snapshot d/.snapshot d/e/.snapshot -type f | wc -l) = 5
	test "$(cd d/.snapshot/one/e; cat ../small; /bin/pwd -P)" = "old
$top/d/.snapshot/one/e"
	if rm -f .snapshot/one/d/small 2>/tmp/out || echo x 2>/tmp/out >>.snapshot/one/d/small; then false; fi; grep -qE 'Read-only|Permission denied' /tmp/out
done
cd /mnt; cp .snapshot/one/d/small d/small; test $(cat d/small) = old
cp --reflink=always d/.snapshot/one/e/large copy; cp copy /tmp/v3/second; cmp /tmp/want/d/e/large /tmp/v3/copy; rm -r d`)

	// A handle of a snapshot outlives the leader. That of a current file does not outlive a
	// rollback.
	sh(t, g, `mkfifo /tmp/go; (exec 3</mnt/.snapshot/one/d/e/large 4>>/mnt/copy; cat /tmp/go; cmp /tmp/want/d/e/large - <&3 && echo same
cat /tmp/go; dd if=/dev/zero bs=4k count=1 conv=fsync 2>&1 >&4 || true; touch /tmp/done) >/tmp/held 2>&1 &`)
	loseLeader(t, c, nil, LossKill)
	sh(t, g, "echo 1 >/proc/sys/vm/drop_caches; : >/tmp/go; until test -s /tmp/held; do sleep 0.05; done")
	command(t, awaitHealthy(t, c), "snapshot", "rollback", clusterVolume, "/data", "one", "--yes=one")
	held := sh(t, g, `: >/tmp/go; until test -e /tmp/done; do sleep 0.05; done; cat /tmp/held; ls /mnt; diff -r /tmp/want/d /mnt/d; umount /mnt /tmp/v3`)
	if !strings.HasPrefix(held, "same") || !strings.Contains(held, "Stale file handle") {
		t.Errorf("the open files gave: %s", held)
	}
	checkEqual(t, c)
}

// TestSnapshotsAcrossFailovers kills the leader in the middle of each operation, and starts
// PostgreSQL from a clone of a snapshot that was taken under load.
func TestSnapshotsAcrossFailovers(t *testing.T) {
	long(t)
	needPrograms(t, "mount.nfs", "setpriv")
	postgres, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(postgres) == 0 {
		t.Skip("needs PostgreSQL")
	}
	c, guests := startCluster(t, newLab(t), 1)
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

	sh(t, g, `cd /mnt; test $(ls many | wc -l) = 5000; head -c 20000000 /dev/urandom >f
(for i in $(seq 300); do cp --reflink=always f f$i && cp f /tmp/clone/f$i || echo failed; done; touch /tmp/done) >/tmp/copies 2>&1 &
until test -e f10; do sleep 0.05; done`)
	loseLeader(t, c, nil, LossKill)
	sh(t, g, `until test -e /tmp/done; do sleep 0.1; done; cat /tmp/copies; test ! -s /tmp/copies; for i in 1 15 300; do cmp /mnt/f /mnt/f$i; cmp /mnt/f /tmp/clone/f$i; done; cd /; umount /mnt /tmp/clone`)
	if v, err := awaitHealthy(t, c).volume(t.Context(), clusterVolume); err != nil || v.UsedBytes > 1<<30 {
		t.Errorf("600 copies of 20 MB were made, and the volume uses %d bytes: %v", v.UsedBytes, err)
	}
	checkEqual(t, c)
}

// TestSnapshotSpeed compares an export that has 1,000 snapshots with one that has none, in turns.
// One file in each was written before the snapshots, and 8 blocks of another were overwritten
// before each.
func TestSnapshotSpeed(t *testing.T) {
	long(t)
	const size, block = 256 << 20, 4096
	ctx, c := t.Context(), startLocal(t, 3, "", 0)
	c.createVolume()
	c.holdfast("export", "add", demo.Volume, "/plain", "--client", "127.0.0.0/8:rw,no_root_squash,insecure")
	type side struct {
		nfsclient.Client
		still, changing nfsclient.File
	}
	var sides [2]side
	for i, export := range []string{"/plain", demo.Export} {
		cl, err := nfsclient.Mount(ctx, nfsclient.Config{Address: c.Addr, Export: export, Version: "3", Slots: 128})
		mustAll(t, err)
		defer cl.Close(context.Background())
		sides[i].Client = cl
		for name, f := range map[string]*nfsclient.File{"still": &sides[i].still, "changing": &sides[i].changing} {
			*f, err = cl.Open(ctx, cl.Root(), name, createNew)
			mustAll(t, err)
			parallel(t, size>>20, 1, func(n int) error { return (*f).Write(ctx, pattern(n, 1<<20), uint64(n)<<20, nfsclient.FileSync) })
		}
	}
	data := pattern(0, 1<<20)
	write := func(f nfsclient.File, bytes int) error {
		return f.Write(ctx, data[:bytes], uint64(rand.IntN(size/bytes)*bytes), nfsclient.FileSync)
	}
	read := func(f nfsclient.File, bytes int) error {
		_, _, err := f.Read(ctx, make([]byte, bytes), uint64(rand.IntN(size/bytes)*bytes))
		return err
	}
	admin, began := client.Local(c.Nodes[0].Dir), time.Now()
	for i := range 1000 {
		parallel(t, 16, 16, func(n int) error { return write(sides[n%2].changing, block) })
		_, err := admin.CreateSnapshot(ctx, demo.Volume, api.SnapshotRequest{Path: demo.Export, Name: fmt.Sprint("s", i)})
		mustAll(t, err)
	}
	t.Logf("1,000 snapshots and their writes took %v", round(time.Since(began)))
	var names atomic.Int64
	for _, op := range []struct {
		name  string
		count int
		run   func(s *side) error
	}{
		{"4 KiB reads, unchanged file", 10000, func(s *side) error { return read(s.still, block) }},
		{"1 MiB reads, unchanged file", 400, func(s *side) error { return read(s.still, 1<<20) }},
		{"4 KiB reads, overwritten file", 10000, func(s *side) error { return read(s.changing, block) }},
		{"1 MiB reads, overwritten file", 400, func(s *side) error { return read(s.changing, 1<<20) }},
		{"4 KiB overwrites", 2000, func(s *side) error { return write(s.changing, block) }},
		{"1 MiB overwrites", 40, func(s *side) error { return write(s.still, 1<<20) }},
		{"new files of 16 KiB", 500, func(s *side) error {
			f, err := s.Open(ctx, s.Root(), fmt.Sprint(names.Add(1)), createNew)
			if err != nil {
				return err
			}
			return f.Write(ctx, data[:16<<10], 0, nfsclient.FileSync)
		}},
	} {
		var ratios []float64
		for turn := range 7 {
			var took [2]time.Duration
			for _, i := range []int{turn % 2, 1 - turn%2} {
				began := time.Now()
				parallel(t, op.count, 8, func(int) error { return op.run(&sides[i]) })
				took[i] = time.Since(began)
			}
			ratios = append(ratios, took[0].Seconds()/took[1].Seconds())
		}
		slices.Sort(ratios)
		t.Logf("%-30s %.2f of the rate without snapshots (%.2f to %.2f)", op.name, ratios[3], ratios[0], ratios[6])
	}
}

// TestSnapshotWaits measures the longest wait of a writer while a snapshot of a million files is
// taken, and while it is deleted after those files.
func TestSnapshotWaits(t *testing.T) {
	long(t)
	const dirs, files = 1000, 1000
	ctx, c := t.Context(), startLocal(t, 3, "", 0)
	c.createVolume()
	cl, admin := c.mount(), client.Local(c.Nodes[0].Dir)
	handles := make([]nfsclient.Handle, dirs)
	parallel(t, dirs, 16, func(i int) (err error) {
		handles[i], err = cl.Mkdir(ctx, cl.Root(), fmt.Sprint(i), 0o755)
		return err
	})
	parallel(t, dirs*files, 64, func(i int) error {
		_, err := cl.Open(ctx, handles[i/files], fmt.Sprint(i), createNew)
		return err
	})
	probe, err := cl.Open(ctx, cl.Root(), "probe", createNew)
	mustAll(t, err)
	measure := func(what string, during func()) {
		var waits []time.Duration
		var stop atomic.Bool
		var writer errgroup.Group
		writer.Go(func() (err error) {
			for ; err == nil && (!stop.Load() || len(waits) == 0); wait.Pause(ctx, time.Millisecond) {
				began := time.Now()
				err = probe.Write(ctx, make([]byte, 100), 0, nfsclient.FileSync)
				waits = append(waits, time.Since(began))
			}
			return err
		})
		began := time.Now()
		during()
		took := time.Since(began)
		stop.Store(true)
		mustAll(t, writer.Wait())
		slices.Sort(waits)
		t.Logf("%s took %v; of %d writes, p99 %v and the longest %v", what, round(took), len(waits), round(waits[len(waits)*99/100]), round(waits[len(waits)-1]))
	}
	measure("nothing", func() { wait.Pause(ctx, 20*time.Second) })
	measure("taking the snapshot", func() {
		_, err := admin.CreateSnapshot(ctx, demo.Volume, api.SnapshotRequest{Path: demo.Export, Name: "all"})
		mustAll(t, err)
	})
	parallel(t, dirs*files, 64, func(i int) error { return cl.Remove(ctx, handles[i/files], fmt.Sprint(i)) })
	measure("nothing", func() { wait.Pause(ctx, 20*time.Second) })
	measure("deleting it", func() {
		c.holdfast("snapshot", "delete", demo.Volume, demo.Export, "all", "--yes=all")
		c.await("the space", func(v *api.VolumeStatus) bool { return v.UsedBytes < 2*dirs*512 })
	})
}
