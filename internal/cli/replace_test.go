package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// expect runs a command on a machine, and checks its exit code and a part of its output.
func (f *fleet) expect(name string, code int, want, command string) {
	f.T.Helper()
	if out := f.on(name)(code, strings.Fields(command)...); !strings.Contains(out, want) {
		f.T.Errorf("%s: got %q, want %q in it", command, out, want)
	}
}

// diskDir returns an empty directory for a disk of a machine. Any earlier one disappears.
func (f *fleet) diskDir(name, disk string) string {
	f.T.Helper()
	dir := f.machines[name].Dir + "-" + disk
	if fileExists(dir) {
		gone, err := os.MkdirTemp(f.Dir, "gone")
		f.Must(err)
		f.Must(os.Rename(dir, filepath.Join(gone, disk)))
	}
	f.Must(os.Mkdir(dir, 0o700))
	return dir
}

// awaitAlertsEnded waits until status reports nothing, and all copies are equal.
func (f *fleet) awaitAlertsEnded() {
	f.T.Helper()
	f.await("a", "", "status")
	f.ExpectEqualReplicas()
}

// TestDiskLifecycle adds, fills, replaces, empties and removes a disk without a restart.
func TestDiskLifecycle(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "abc").initAndJoin()
		f.AddVolume()
		f.AwaitInSync(3)
		mounted := f.Mount("4.1", "/data")
		content := seed.Bytes(t, 1<<20)
		f.MustWrite(mounted, "f", content)

		f.expect("a", ExitFailed, "holdfast node disk add big DIR", "volume set v --disk big")
		f.expect("a", ExitFailed, "mount the disk", "node disk add big /no/such/directory")
		for name := range f.machines {
			f.expect(name, ExitOK, "uses disk big", "node disk add --force big "+f.diskDir(name, "big"))
		}
		f.expect("a", ExitOK, "uses disk big", "node disk add big")
		f.expect("a", ExitOK, "have moved to disk big", "volume set v --disk big")
		f.expect("a", ExitFailed, "empty it first", "node disk remove big")
		f.expect("a", ExitFailed, "is working", "node disk replace big")
		f.awaitAlertsEnded()

		// The copy on b is one of the volume's first. That on c will be a later one.
		f.MustDo(cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: "c", Discard: true}})
		f.AwaitLogged(f.machines["c"], "no longer holds the volume")
		f.awaitAlertsEnded()
		for _, name := range []string{"b", "c"} {
			f.Transfer(f.machines["a"])
			f.diskDir(name, "big")
			f.ExpectAlert(f.machines["a"], "disk-failed", "holdfast node disk add big")
			f.await("a", "has a failed disk", "volume", "show", "v")
			f.expect(name, ExitFailed, "probably not mounted", "node disk add --force big")
			f.expect(name, ExitOK, "new copies of v", "node disk replace --force big")
			f.awaitAlertsEnded()
		}

		// A copy that cannot leave a dead disk is rebuilt on the new one.
		f.diskDir("c", "big")
		f.ExpectAlert(f.machines["a"], "disk-failed")
		f.expect("a", ExitFailed, "holdfast node disk remove big", "volume set v --disk=")
		f.expect("c", ExitOK, "new copies of v", "node disk remove big")
		f.awaitAlertsEnded()
		f.expect("a", ExitOK, "have moved to the data directory", "volume set v --disk=")
		f.expect("a", ExitOK, "no longer uses", "node disk remove big")
		f.expect("a", ExitFailed, "no disk named big", "node disk remove big")

		f.Kill(f.Nodes...)
		f.Start(f.Nodes...)
		f.awaitAlertsEnded()
		f.MustRead(mounted, "f", content)
		var status api.Status
		f.must("a", &status, "status")
		if status.NodeNamed("a").Disk("big") != nil || status.NodeNamed("b").Disk("big") == nil {
			t.Errorf("after a restart: got %+v, want disk big on b but not on a", status.Nodes)
		}
	})
}

func TestOnlyCopyIsNotGivenUp(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "a").initAndJoin()
		f.AddVolume()
		mounted := f.Mount("3", "/data")
		dir := f.diskDir("a", "big")
		f.expect("a", ExitOK, "", "node disk add --force big "+dir)
		f.expect("a", ExitOK, "", "volume set v --disk big")
		f.MustWrite(mounted, "f", []byte("data"))

		mark := filepath.Join(dir, datadir.DiskMark)
		f.Must(os.Rename(mark, mark+".hidden"))
		f.ExpectAlert(f.machines["a"], "disk-failed")
		f.expect("a", ExitFailed, "only current copy", "node disk replace big")

		f.Must(os.Rename(mark+".hidden", mark))
		f.expect("a", ExitOK, "", "node disk add big")
		f.MustRead(mounted, "f", []byte("data"))
	})
}

func TestRotateCommands(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "abw").initAndJoin()
		f.await("a", "", "status")
		f.expect("a", ExitOK, "", "cert create alice")
		f.expect("w", ExitFailed, "data node", "cert rotate")
		f.expect("a", ExitFailed, "have not been replaced", "cert rotate --finish")
		f.expect("a", ExitOK, "alice", "cert rotate --dry-run")

		f.MustStop(f.machines["b"])
		f.expect("a", ExitOK, "holdfast cert create alice", "cert rotate --without b")
		f.expect("a", ExitAttention, "finished first", "cert rotate")
		f.expect("a", ExitUsage, "alice", "cert rotate --finish")
		f.expect("a", ExitOK, "is accepted", "cert rotate --finish --yes")
		f.expect("a", ExitOK, "revoked", "cert list")

		f.Start(f.machines["b"])
		f.ExpectAlert(f.machines["b"], "old-keys")
		var token api.TokenResult
		f.must("a", &token, "node", "add")
		f.expect("b", ExitFailed, "node readmit b", "join "+token.Address+" --token "+token.Token)
		f.must("a", &token, "node", "readmit", "b")
		f.expect("b", ExitOK, "has new keys", "join "+token.Address+" --token "+token.Token)
		f.await("b", "", "status")
	})
}

// TestTooSmallReplacements offers disks that are too small for the volume's data and reserve.
func TestTooSmallReplacements(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newServingFleet(t, "abc")
		for name := range f.machines {
			f.expect(name, ExitOK, "", "node disk add --force big "+f.diskDir(name, "big"))
		}
		f.expect("a", ExitOK, "", "volume set v --disk big")
		f.Transfer(f.machines["a"])
		f.add("d")
		var token api.TokenResult
		f.must("a", &token, "node", "add")
		f.on("d")(ExitOK, "join", token.Address, "--token", token.Token, "--name", "d")
		f.expect("d", ExitOK, "", "node disk add --force big "+f.diskDir("d", "big"))
		f.await("a", "", "status")

		// All disks share one file system, on which the reserve alone would just fit.
		f.MustWrite(f.Mount("3", "/data"), "f", seed.Bytes(t, 4<<20))
		var status api.Status
		f.must("a", &status, "status")
		reserveMiB := status.NodeNamed("c").Disk("big").TotalBytes>>20 - 1
		f.expect("a", ExitOK, "", fmt.Sprintf("volume set v --reserve %dMiB --force", reserveMiB))
		f.expect("a", ExitFailed, "disk big of node d has", "node remove c")

		// The mark shows the command that this is a mounted disk.
		dir := f.diskDir("c", "big")
		f.Must(os.WriteFile(filepath.Join(dir, datadir.DiskMark), []byte("another"), 0o600))
		f.ExpectAlert(f.machines["a"], "disk-failed")
		f.expect("c", ExitFailed, "use a larger one", "node disk replace big")

		f.expect("a", ExitOK, "", "node remove b --force --no-wait")
		f.expect("a", ExitFailed, "cannot be called off", "volume set v --nodes a,b,c")
	})
}
