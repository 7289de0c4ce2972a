//go:build integration

package lab

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/test/lab/work"
)

// These tests run beside those of all other packages, so they must not mind an election.

// busyTick gives an election timeout of two seconds.
const busyTick = 200 * time.Millisecond

func startBusyCluster(t *testing.T, guests int) (*Cluster, []*Guest) {
	t.Helper()
	return startClusterOf(t, ForTest(t), ClusterOptions{Roles: DataNodes(3), Tick: busyTick}, guests)
}

// TestMountsAndLock writes a file with each protocol version, and kills the leader while a client
// holds a lock and writes. The lock survives, and so do the mounts and their files.
func TestMountsAndLock(t *testing.T) {
	t.Parallel()
	c, guests := startBusyCluster(t, 2)
	all := []string{"3", "4.0", "4.1", "4.2"}
	for _, v := range all {
		mount(t, guests[1], c.Export(), v, "/"+v)
		fileStep(t, guests[1], work.FileStep{Path: "/" + v + "/by" + v, Do: "write", Size: 1 << 20}, "")
	}
	loads, checkLock := holdLock(t, c.Export(), guests)
	loseLeader(t, c, loads, LossKill)
	checkLock()
	stopProbe(t, loads[0])
	lockStep(t, guests[0], "/v4/locked", "close")
	lockStep(t, guests[1], "/v4/locked", "fcntl")
	for _, v := range all {
		own := fileStep(t, guests[1], work.FileStep{Path: "/" + v + "/by" + v, Do: "digest"}, "")
		if got := fileStep(t, guests[0], work.FileStep{Path: "/v4/by" + v, Do: "digest"}, ""); got != own || got.Size != 1<<20 {
			t.Errorf("version %s has written %+v, and another client reads %+v", v, own, got)
		}
	}
	checkEqual(t, c)
}

// TestSnapshots restores files from .snapshot with the usual tools, by both NFS versions.
func TestSnapshots(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs")
	c, guests := startBusyCluster(t, 1)
	g, n := guests[0], c.Nodes[0]
	sh(t, g, `mkdir -p /tmp/v3 /tmp/want/d/e; cd /tmp/want; cat `+randomFile(t, c.lab, 3e6)+` >d/e/large; echo old >d/small; ln -s small d/link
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

// TestGroupVolume adopts files on a disk as a volume, moves the volume while a client holds a lock,
// and releases the files again.
func TestGroupVolume(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	booted := startGuests(t, l, 1)
	p := newDiskPair(t, l, busyTick)
	const describe = "stat -c '%i %u %a' old; cksum old"
	before := p.shell(p.a, "cd $D; chmod 777 .; cat "+randomFile(t, l, 20<<20)+" >old; chown 1234 old;"+describe)
	p.shell(p.a, "holdfast volume adopt $D"+adoptFlags)

	g := booted()[0]
	mount(t, g, p.c.Export(), "4.2", "/mnt")
	lockStep(t, g, "/mnt/old", "fcntl")
	load, err := g.StartLoad(t.Context(), work.LoadArgs{Dir: "/mnt", ProbeOnly: true})
	mustAll(t, err)
	began := time.Now()
	command(t, p.a, "move", clusterVolume)
	took := time.Since(began)
	gap := awaitProgress(t, []*Load{load}, began, "a move")
	t.Logf("a planned move kept the client waiting for %v", gap)
	checkReport(t, p.a, clusterVolume, began, gap)
	if gap > took+stallTime {
		t.Errorf("the client was not woken: the move took %v", took)
	}
	if locks := command(t, p.a, "volume", "locks"); !strings.Contains(locks, "/data/old") {
		t.Errorf("the lock is gone:\n%s", locks)
	}
	if r, err := load.Stop(); err != nil || r.ErrorCount > 0 {
		t.Errorf("the client saw %q, %v", r.Errors, err)
	}
	lockStep(t, g, "/mnt/old", "close")
	unmount(t, g, "/mnt")

	repository := filepath.Join(l.Dir, "repository")
	mustAll(t, os.Mkdir(repository, 0o700), os.Chown(repository, 902, 902))
	command(t, p.a, "backup", "set", clusterVolume, "job", "--repository", repository, "--force") // only the user of node b may use it
	command(t, p.a, "backup", "run", clusterVolume)
	command(t, p.b, "backup", "verify", clusterVolume)
	refused(t, p.a, "group", "delete", "disk")
	p.shell(p.b, "holdfast volume release "+clusterVolume+" $D/plain --yes="+clusterVolume)
	command(t, p.b, "backup", "restore", "again", "--repository", repository, "--take-over")
	p.shell(p.b, "holdfast volume release again $D/again --yes=again")
	if after := p.shell(p.b, "cd $D/plain/data; cmp old $D/again/data/old;"+describe); after != before {
		t.Errorf("a file was %q and is %q", before, after)
	}
}
