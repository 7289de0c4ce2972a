package repairs

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cli"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/disklist"
	"holdfast/internal/storage/datadir"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// newDiskFleet returns a cluster with a volume. Any directory counts as a mount point, unless it is
// named bare.
func newDiskFleet(t *testing.T, names string) *clitest.Fleet {
	f := clitest.NewFleet(t, names)
	f.Options.Tuning.IsMountPoint = func(dir string) bool { return filepath.Base(dir) != "bare" }
	f.InitAndJoin()
	f.AddVolume()
	f.AwaitInSync(len(names))
	return f
}

// offer mounts an empty disk where the API can use it.
func offer(f *clitest.Fleet, name, point string) string {
	f.T.Helper()
	dir := filepath.Join(disklist.MountDir(f.Machines[name].Dir), point)
	f.Must(os.MkdirAll(dir, 0o700))
	return dir
}

// changeDisk sends a request to node a, and checks a part of its effect or its error.
func changeDisk(f *clitest.Fleet, name string, request api.DiskRequest, want string) {
	f.T.Helper()
	admin := client.Local(f.Machines["a"].Dir)
	defer admin.Close()

	result, err := admin.ChangeDisk(f.Context(), name, request)
	if !strings.Contains(fmt.Sprint(result, err), want) {
		f.T.Fatalf("%+v on %s: got %v and the error %v, want %q in them", request, name, result, err, want)
	}
}

// expectDiskAfterRestart checks where a node has the disk big. An empty path means nowhere.
func expectDiskAfterRestart(f *clitest.Fleet, name, want string) {
	f.T.Helper()
	f.MustStop(f.Machines[name])
	f.Start(f.Machines[name])
	f.Await(name, "", "status")

	status, err := f.Machines[name].API().Status(f.Context(), true /* local */)
	f.Must(err)
	got := ""
	if disk := status.NodeNamed(name).Disk("big"); disk != nil {
		got = disk.Path
	}
	if got != want {
		f.T.Fatalf("disk big of %s after a restart: got %q, want %q", name, got, want)
	}
}

// TestDiskAPI changes disks through another node, in turn with the commands.
func TestDiskAPI(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newDiskFleet(t, "abc")
		mounted := f.Mount("4.1", "/data")
		f.MustWrite(mounted, "f", []byte("data"))
		add := api.DiskRequest{Action: api.DiskAdd, Name: "big"}
		replace := api.DiskRequest{Action: api.DiskReplace, Name: "big"}
		remove := api.DiskRequest{Action: api.DiskRemove, Name: "big"}

		// Only c has the disk in its file.
		onA := offer(f, "a", "one")
		onB := offer(f, "b", "one")
		onC := diskDir(f, "c", "big")
		changeDisk(f, "a", api.DiskRequest{Action: api.DiskAdd, Name: "big", Path: onA}, "Node a uses")
		changeDisk(f, "b", api.DiskRequest{Action: api.DiskAdd, Name: "big", Path: onB}, "/etc/fstab")
		expect(f, "c", cli.ExitOK, "", "node disk add --force big "+onC)
		f.Await("a", regexp.QuoteMeta(onB+" ("), "events")
		events := f.On("a")(cli.ExitOK, "events")
		if strings.Contains(events, onB+" (a)") || strings.Contains(events, onB+" (b)") {
			t.Errorf("got the events %s, want the user's name in that of the disk", events)
		}
		expect(f, "a", cli.ExitOK, "have moved", "volume set v --disk big")
		changeDisk(f, "b", remove, "empty it first")
		expectDiskAfterRestart(f, "b", onB)

		f.Transfer(f.Machines["a"])
		diskDir(f, "c", "big")
		changeDisk(f, "c", add, "replace that disk instead")
		changeDisk(f, "c", replace, "copies of v are given up")
		awaitAlertsEnded(f)

		// The next replacement is mounted elsewhere.
		f.Transfer(f.Machines["a"])
		diskDir(f, "c", "big")
		replace.Path = offer(f, "c", "two")
		changeDisk(f, "c", replace, "ignores that entry")
		awaitAlertsEnded(f)
		expectDiskAfterRestart(f, "c", replace.Path)

		// A command takes a disk over into the file.
		expect(f, "a", cli.ExitOK, onA, "node disk add big")
		local, err := config.LoadLocal(f.Machines["a"].File)
		f.Must(err)
		if local.Disks["big"] != onA {
			t.Errorf("the disks in the file: got %v, want big in %s", local.Disks, onA)
		}

		expect(f, "a", cli.ExitOK, "have moved", "volume set v --disk=")
		expect(f, "b", cli.ExitOK, "no longer uses", "node disk remove big")
		expectDiskAfterRestart(f, "b", "")
		changeDisk(f, "a", remove, "clients notice nothing")
		expectDiskAfterRestart(f, "a", "")
		changeDisk(f, "a", add, "Node a uses")
		expectDiskAfterRestart(f, "a", onA)
		f.MustRead(mounted, "f", []byte("data"))
	})
}

func TestDiskAPIUsesOnlyWhatIsOffered(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newDiskFleet(t, "a")
		good := offer(f, "a", "good")
		used := offer(f, "a", "used")
		f.Must(os.MkdirAll(filepath.Join(used, datadir.Trash, "precious"), 0o700))
		foreign := offer(f, "a", "foreign")
		f.Must(os.WriteFile(filepath.Join(foreign, datadir.DiskMark), []byte("other/1 big 1\n"), 0o600))
		elsewhere := diskDir(f, "a", "elsewhere")

		for path, want := range map[string]string{
			"":                    "specify its path",
			elsewhere:             "on a subdirectory of",
			good + "/../..":       "on a subdirectory of",
			used + "/trash":       "on a subdirectory of",
			offer(f, "a", "bare"): "no working file system",
			used:                  "is not empty",
			foreign:               "another node",
		} {
			for _, action := range []api.DiskAction{api.DiskAdd, api.DiskReplace} {
				changeDisk(f, "a", api.DiskRequest{Action: action, Name: "big", Path: path, Force: true}, want)
			}
		}
		for _, name := range []string{"", "../x", elsewhere} {
			changeDisk(f, "a", api.DiskRequest{Action: api.DiskAdd, Name: name, Path: good}, "name")
		}
		changeDisk(f, "a", api.DiskRequest{Action: api.DiskRemove, Name: "big"}, "no disk named big")
		changeDisk(f, "a", api.DiskRequest{Action: api.DiskAdd, Name: "big", Path: good, DryRun: true}, "Node a uses")

		available, err := api.OpAvailableDisks.CallNamed(f.Context(), f.Machines["a"].API().Conn, "a", api.None{})
		f.Must(err)
		usable := slices.DeleteFunc(available.Candidates, func(c api.DiskCandidate) bool { return c.Problem != "" })
		if len(usable) != 1 || usable[0].Path != good || usable[0].FreeBytes == 0 {
			t.Errorf("got the usable disks %+v, want only %s, with its size", usable, good)
		}
		if _, err := os.Stat(filepath.Join(f.Machines["a"].Dir, disklist.FileName)); err == nil {
			t.Error("got a list of changed disks, want none after refusals and a dry run")
		}
	})
}

func TestDiskAPIKeepsLockedSnapshots(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newDiskFleet(t, "a")
		mounted := f.Mount("3", "/data")
		dir := offer(f, "a", "one")
		changeDisk(f, "a", api.DiskRequest{Action: api.DiskAdd, Name: "big", Path: dir}, "Node a uses")
		expect(f, "a", cli.ExitOK, "", "volume set v --disk big")
		f.MustWrite(mounted, "f", []byte("data"))
		locked := api.SnapshotRequest{LockedUntil: time.Now().Add(time.Hour)}
		_, err := f.Machines["a"].API().CreateSnapshot(f.Context(), "v", locked)
		f.Must(err)

		mark := filepath.Join(dir, datadir.DiskMark)
		f.Must(os.Rename(mark, mark+".hidden"))
		f.ExpectAlert(f.Machines["a"], "disk-failed")
		replace := api.DiskRequest{Action: api.DiskReplace, Name: "big", Path: offer(f, "a", "two")}
		changeDisk(f, "a", replace, "only current copy")
		replace.Force = true
		changeDisk(f, "a", replace, "has locks until")

		f.Must(os.Rename(mark+".hidden", mark))
		f.MustRead(mounted, "f", []byte("data"))
		changeDisk(f, "a", api.DiskRequest{Action: api.DiskAdd, Name: "big"}, "nothing changes")
	})
}
