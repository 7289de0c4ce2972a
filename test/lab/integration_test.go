//go:build integration && !noguests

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
	cluster, guests := startBusyCluster(t, 2)
	all := []string{"3", "4.0", "4.1", "4.2"}
	for _, version := range all {
		mount(t, guests[1], cluster.Export(), version, "/"+version)
		fileStep(t, guests[1], work.FileStep{Path: "/" + version + "/by" + version, Do: "write", Size: 1 << 20}, "")
	}

	loads, checkLock := holdLock(t, cluster.Export(), guests)
	loseLeader(t, cluster, loads, LossKill)
	checkLock()
	stopProbe(t, loads[0])
	lockStep(t, guests[0], "/v4/locked", "close")
	lockStep(t, guests[1], "/v4/locked", "fcntl")

	for _, version := range all {
		own := fileStep(t, guests[1], work.FileStep{Path: "/" + version + "/by" + version, Do: "digest"}, "")
		got := fileStep(t, guests[0], work.FileStep{Path: "/v4/by" + version, Do: "digest"}, "")
		if got != own || got.Size != 1<<20 {
			t.Errorf("the file written with version %s: another client got %+v, want %+v with 1 MiB", version, got, own)
		}
	}
	checkEqual(t, cluster)
}

// TestSnapshots restores files from .snapshot with the usual tools, by both NFS versions.
func TestSnapshots(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs")
	cluster, guests := startBusyCluster(t, 1)
	guest := guests[0]
	node := cluster.Nodes[0]
	sh(t, guest,
		`mkdir -p /tmp/v3 /tmp/want/d/e; cd /tmp/want; cat `+randomFile(t, cluster.lab, 3e6)+
			` >d/e/large; echo old >d/small; ln -s small d/link
mount -t nfs -o vers=4.2 `+clusterAddr+`:/data /mnt; mount -t nfs -o vers=3,nolock `+clusterAddr+
			`:/data /tmp/v3; cp -a d /mnt`)

	command(t, node, "snapshot", "create", clusterVolume, "/data", "one")
	sh(t, guest,
		`cd /mnt; echo new >d/small; dd if=/dev/zero of=d/e/large bs=1000 seek=7 count=100 conv=notrunc status=none
for top in /mnt /tmp/v3; do
	cd $top; test "$(ls -A)" = d; test "$(ls d/.snapshot)" = one
	diff -r /tmp/want/d .snapshot/one/d; diff -r /tmp/want/d d/.snapshot/one
	test $(find .snapshot d/.snapshot d/e/.snapshot -type f | wc -l) = 5
	test "$(cd d/.snapshot/one/e; cat ../small; /bin/pwd -P)" = "old
$top/d/.snapshot/one/e"
	if rm -f .snapshot/one/d/small 2>/tmp/out || echo x 2>/tmp/out >>.snapshot/one/d/small; then false; fi
	grep -qE 'Read-only|Permission denied' /tmp/out
done
cd /mnt; cp .snapshot/one/d/small d/small; test $(cat d/small) = old
cp --reflink=always d/.snapshot/one/e/large copy; cp copy /tmp/v3/second
cmp /tmp/want/d/e/large /tmp/v3/copy; rm -r d`)

	// A handle of a snapshot outlives the leader. That of a current file does not outlive a
	// rollback.
	sh(t, guest,
		`mkfifo /tmp/go; (exec 3</mnt/.snapshot/one/d/e/large 4>>/mnt/copy
cat /tmp/go; cmp /tmp/want/d/e/large - <&3 && echo same
cat /tmp/go; dd if=/dev/zero bs=4k count=1 conv=fsync 2>&1 >&4 || true; touch /tmp/done) >/tmp/held 2>&1 &`)
	loseLeader(t, cluster, nil, LossKill)
	sh(t, guest, "echo 1 >/proc/sys/vm/drop_caches; : >/tmp/go; until test -s /tmp/held; do sleep 0.05; done")

	command(t, awaitHealthy(t, cluster), "snapshot", "rollback", clusterVolume, "/data", "one", "--yes=one")
	held := sh(
		t, guest, `: >/tmp/go; until test -e /tmp/done; do sleep 0.05; done; cat /tmp/held; `+
			`ls /mnt; diff -r /tmp/want/d /mnt/d; umount /mnt /tmp/v3`)
	if !strings.HasPrefix(held, "same") || !strings.Contains(held, "Stale file handle") {
		t.Errorf(`the open files: got %q, want "same" and then "Stale file handle"`, held)
	}
	checkEqual(t, cluster)
}

// TestGroupVolume adopts files on a disk as a volume, moves the volume while a client holds a lock,
// and releases the files again.
func TestGroupVolume(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	booted := startGuests(t, lab, 1)
	pair := newDiskPair(t, lab, busyTick)
	const describe = "stat -c '%i %u %a' old; cksum old"
	before := pair.shell(pair.a,
		"cd $D; chmod 777 .; cat "+randomFile(t, lab, 20<<20)+" >old; chown 1234 old;"+describe)
	pair.shell(pair.a, "holdfast volume adopt $D"+adoptFlags)

	guest := booted()[0]
	mount(t, guest, pair.c.Export(), "4.2", "/mnt")
	lockStep(t, guest, "/mnt/old", "fcntl")
	load, err := guest.StartLoad(t.Context(), work.LoadArgs{Dir: "/mnt", ProbeOnly: true})
	mustAll(t, err)

	began := time.Now()
	command(t, pair.a, "move", clusterVolume)
	took := time.Since(began)
	gap := awaitProgress(t, []*Load{load}, began, "a move")
	t.Logf("a planned move kept the client waiting for %v", gap)
	checkReport(t, pair.a, clusterVolume, began, gap)
	if gap > took+stallTime {
		t.Errorf("the client was not woken: it waited for %v, want at most %v more than the move's %v",
			gap, stallTime, took)
	}

	if locks := command(t, pair.a, "volume", "locks"); !strings.Contains(locks, "/data/old") {
		t.Errorf("the locks after the move: got\n%s\nwant one on /data/old", locks)
	}
	if result, err := load.Stop(); err != nil || result.ErrorCount > 0 {
		t.Errorf("the client saw %q and ended with %v, want no errors", result.Errors, err)
	}
	lockStep(t, guest, "/mnt/old", "close")
	unmount(t, guest, "/mnt")

	repository := filepath.Join(lab.Dir, "repository")
	mustAll(t, os.Mkdir(repository, 0o700))
	mustAll(t, os.Chown(repository, 902, 902))
	// Only the user of node b may use the repository.
	command(t, pair.a, "backup", "set", clusterVolume, "job", "--repository", repository, "--force")
	command(t, pair.a, "backup", "run", clusterVolume)
	command(t, pair.b, "backup", "verify", clusterVolume)

	refused(t, pair.a, "group", "delete", "disk")
	pair.shell(pair.b, "holdfast volume release "+clusterVolume+" $D/plain --yes="+clusterVolume)
	command(t, pair.b, "backup", "restore", "again", "--repository", repository, "--take-over")
	pair.shell(pair.b, "holdfast volume release again $D/again --yes=again")
	if after := pair.shell(pair.b, "cd $D/plain/data; cmp old $D/again/data/old;"+describe); after != before {
		t.Errorf("the released file: got %q, want %q", after, before)
	}
}
