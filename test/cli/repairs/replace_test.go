package repairs

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cli"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// expect runs a command on a machine, and checks its exit code and a part of its output.
func expect(f *clitest.Fleet, name string, code int, want, command string) {
	f.T.Helper()
	if out := f.On(name)(code, strings.Fields(command)...); !strings.Contains(out, want) {
		f.T.Errorf("%s: got %q, want %q in it", command, out, want)
	}
}

// diskDir returns an empty directory for a disk of a machine. Any earlier one disappears.
func diskDir(f *clitest.Fleet, name, disk string) string {
	f.T.Helper()
	dir := f.Machines[name].Dir + "-" + disk
	if _, err := os.Stat(dir); err == nil {
		gone, err := os.MkdirTemp(f.Dir, "gone")
		f.Must(err)
		f.Must(os.Rename(dir, filepath.Join(gone, disk)))
	}
	f.Must(os.Mkdir(dir, 0o700))
	return dir
}

// awaitAlertsEnded waits until status reports nothing, and all copies are equal.
func awaitAlertsEnded(f *clitest.Fleet) {
	f.T.Helper()
	f.Await("a", "", "status")
	f.ExpectEqualReplicas()
}

// TestDiskLifecycle adds, fills, replaces, empties and removes a disk without a restart.
func TestDiskLifecycle(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := clitest.NewFleet(t, "abc").InitAndJoin()
		f.AddVolume()
		f.AwaitInSync(3)
		mounted := f.Mount("4.1", "/data")
		content := seed.Bytes(t, 1<<20)
		f.MustWrite(mounted, "f", content)

		expect(f, "a", cli.ExitFailed, "holdfast node disk add big DIR", "volume set v --disk big")
		expect(f, "a", cli.ExitFailed, "mount the disk", "node disk add big /no/such/directory")
		for name := range f.Machines {
			expect(f, name, cli.ExitOK, "uses disk big", "node disk add --force big "+diskDir(f, name, "big"))
		}
		expect(f, "a", cli.ExitOK, "uses disk big", "node disk add big")
		expect(f, "a", cli.ExitOK, "have moved to disk big", "volume set v --disk big")
		expect(f, "a", cli.ExitFailed, "empty it first", "node disk remove big")
		expect(f, "a", cli.ExitFailed, "is working", "node disk replace big")
		awaitAlertsEnded(f)

		// The copy on b is one of the volume's first. That on c will be a later one.
		f.MustDo(cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: "c", Discard: true}})
		f.AwaitLogged(f.Machines["c"], "no longer holds the volume")
		awaitAlertsEnded(f)
		for _, name := range []string{"b", "c"} {
			f.Transfer(f.Machines["a"])
			diskDir(f, name, "big")
			f.ExpectAlert(f.Machines["a"], "disk-failed", "holdfast node disk add big")
			f.Await("a", "has a failed disk", "volume", "show", "v")
			expect(f, name, cli.ExitFailed, "probably not mounted", "node disk add --force big")
			expect(f, name, cli.ExitOK, "new copies of v", "node disk replace --force big")
			awaitAlertsEnded(f)
		}

		// A copy that cannot leave a dead disk is rebuilt on the new one.
		diskDir(f, "c", "big")
		f.ExpectAlert(f.Machines["a"], "disk-failed")
		expect(f, "a", cli.ExitFailed, "holdfast node disk remove big", "volume set v --disk=")
		expect(f, "c", cli.ExitOK, "new copies of v", "node disk remove big")
		awaitAlertsEnded(f)
		expect(f, "a", cli.ExitOK, "have moved to the data directory", "volume set v --disk=")
		expect(f, "a", cli.ExitOK, "no longer uses", "node disk remove big")
		expect(f, "a", cli.ExitFailed, "no disk named big", "node disk remove big")

		f.Kill(f.Nodes...)
		f.Start(f.Nodes...)
		awaitAlertsEnded(f)
		f.MustRead(mounted, "f", content)
		var status api.Status
		f.Decode("a", &status, "status")
		if status.NodeNamed("a").Disk("big") != nil || status.NodeNamed("b").Disk("big") == nil {
			t.Errorf("after a restart: got %+v, want disk big on b but not on a", status.Nodes)
		}
	})
}

func TestOnlyCopyIsNotGivenUp(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := clitest.NewFleet(t, "a").InitAndJoin()
		f.AddVolume()
		mounted := f.Mount("3", "/data")
		dir := diskDir(f, "a", "big")
		expect(f, "a", cli.ExitOK, "", "node disk add --force big "+dir)
		expect(f, "a", cli.ExitOK, "", "volume set v --disk big")
		f.MustWrite(mounted, "f", []byte("data"))

		mark := filepath.Join(dir, datadir.DiskMark)
		f.Must(os.Rename(mark, mark+".hidden"))
		f.ExpectAlert(f.Machines["a"], "disk-failed")
		expect(f, "a", cli.ExitFailed, "only current copy", "node disk replace big")

		f.Must(os.Rename(mark+".hidden", mark))
		expect(f, "a", cli.ExitOK, "", "node disk add big")
		f.MustRead(mounted, "f", []byte("data"))
	})
}

func TestRotateCommands(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := clitest.NewFleet(t, "abw").InitAndJoin()
		f.Await("a", "", "status")
		expect(f, "a", cli.ExitOK, "", "cert add alice")
		expect(f, "w", cli.ExitFailed, "data node", "cert rotate")
		expect(f, "a", cli.ExitFailed, "have not been replaced", "cert rotate --finish")
		expect(f, "a", cli.ExitOK, "alice", "cert rotate --dry-run")

		f.MustStop(f.Machines["b"])
		expect(f, "a", cli.ExitOK, "holdfast cert add alice", "cert rotate --without b")
		expect(f, "a", cli.ExitAttention, "finished first", "cert rotate")
		expect(f, "a", cli.ExitUsage, "alice", "cert rotate --finish")
		expect(f, "a", cli.ExitOK, "is accepted", "cert rotate --finish --yes")
		expect(f, "a", cli.ExitOK, "revoked", "cert list")

		f.Start(f.Machines["b"])
		f.ExpectAlert(f.Machines["b"], "old-keys")
		var token api.TokenResult
		f.Decode("a", &token, "node", "add")
		expect(f, "b", cli.ExitFailed, "node readmit b", "join "+token.Address+" --token "+token.Token)
		f.Decode("a", &token, "node", "readmit", "b")
		expect(f, "b", cli.ExitOK, "has new keys", "join "+token.Address+" --token "+token.Token)
		f.Await("b", "", "status")
	})
}

// TestTooSmallReplacements offers disks that are too small for the volume's data and reserve.
func TestTooSmallReplacements(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := clitest.NewServingFleet(t, "abc")
		for name := range f.Machines {
			expect(f, name, cli.ExitOK, "", "node disk add --force big "+diskDir(f, name, "big"))
		}
		expect(f, "a", cli.ExitOK, "", "volume set v --disk big")
		f.Transfer(f.Machines["a"])
		f.Add("d")
		var token api.TokenResult
		f.Decode("a", &token, "node", "add")
		f.On("d")(cli.ExitOK, "join", token.Address, "--token", token.Token, "--name", "d")
		expect(f, "d", cli.ExitOK, "", "node disk add --force big "+diskDir(f, "d", "big"))
		f.Await("a", "", "status")

		// All disks share one file system, on which the reserve alone would just fit.
		f.MustWrite(f.Mount("3", "/data"), "f", seed.Bytes(t, 4<<20))
		var status api.Status
		f.Decode("a", &status, "status")
		reserveMiB := status.NodeNamed("c").Disk("big").TotalBytes>>20 - 1
		expect(f, "a", cli.ExitOK, "", fmt.Sprintf("volume set v --reserve %dMiB --force", reserveMiB))
		expect(f, "a", cli.ExitFailed, "disk big of node d has", "node remove c")

		// An empty disk that the node once had. Its mark shows the command that it is mounted.
		mark, err := os.ReadFile(filepath.Join(f.Machines["c"].Dir, "disk.big.id"))
		dir := diskDir(f, "c", "big")
		f.Must(err, os.WriteFile(filepath.Join(dir, datadir.DiskMark), append(bytes.TrimSpace(mark), 'x'), 0o600))
		f.ExpectAlert(f.Machines["a"], "disk-failed")
		expect(f, "c", cli.ExitFailed, "use a larger one", "node disk replace big")

		expect(f, "a", cli.ExitOK, "", "node remove b --force --no-wait")
		expect(f, "a", cli.ExitFailed, "cannot be called off", "volume set v --nodes a,b,c")
	})
}
