package cli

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
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/disklist"
	"holdfast/internal/storage/datadir"
	"holdfast/test/nodetest"
)

// newDiskFleet returns a cluster with a volume. Any directory counts as a mount point, unless it is
// named bare.
func newDiskFleet(t *testing.T, names string) *fleet {
	f := newFleet(t, names)
	f.Options.Tuning.IsMountPoint = func(dir string) bool { return filepath.Base(dir) != "bare" }
	f.initAndJoin()
	f.AddVolume()
	f.AwaitInSync(len(names))
	return f
}

// offer mounts an empty disk where the API can use it.
func (f *fleet) offer(name, point string) string {
	f.T.Helper()
	dir := filepath.Join(disklist.MountDir(f.machines[name].Dir), point)
	f.Must(os.MkdirAll(dir, 0o700))
	return dir
}

// changeDisk sends a request to node a, and checks a part of its effect or its error.
func (f *fleet) changeDisk(name string, request api.DiskRequest, want string) {
	f.T.Helper()
	admin := client.Local(f.machines["a"].Dir)
	defer admin.Close()

	result, err := admin.ChangeDisk(f.Context(), name, request)
	if !strings.Contains(fmt.Sprint(result, err), want) {
		f.T.Fatalf("%+v on %s: got %v and the error %v, want %q in them", request, name, result, err, want)
	}
}

// expectDiskAfterRestart checks where a node has the disk big. An empty path means nowhere.
func (f *fleet) expectDiskAfterRestart(name, want string) {
	f.T.Helper()
	f.MustStop(f.machines[name])
	f.Start(f.machines[name])
	f.await(name, "", "status")

	status, err := f.machines[name].API().Status(f.Context(), true /* local */)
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
		onA := f.offer("a", "one")
		onB := f.offer("b", "one")
		onC := f.diskDir("c", "big")
		f.changeDisk("a", api.DiskRequest{Action: api.DiskAdd, Name: "big", Path: onA}, "Node a uses")
		f.changeDisk("b", api.DiskRequest{Action: api.DiskAdd, Name: "big", Path: onB}, "/etc/fstab")
		f.expect("c", ExitOK, "", "node disk add --force big "+onC)
		f.await("a", regexp.QuoteMeta(onB+" ("), "events")
		events := f.on("a")(ExitOK, "events")
		if strings.Contains(events, onB+" (a)") || strings.Contains(events, onB+" (b)") {
			t.Errorf("got the events %s, want the user's name in that of the disk", events)
		}
		f.expect("a", ExitOK, "have moved", "volume set v --disk big")
		f.changeDisk("b", remove, "empty it first")
		f.expectDiskAfterRestart("b", onB)

		f.Transfer(f.machines["a"])
		f.diskDir("c", "big")
		f.changeDisk("c", add, "replace that disk instead")
		f.changeDisk("c", replace, "copies of v are given up")
		f.awaitAlertsEnded()

		// The next replacement is mounted elsewhere.
		f.Transfer(f.machines["a"])
		f.diskDir("c", "big")
		replace.Path = f.offer("c", "two")
		f.changeDisk("c", replace, "ignores that entry")
		f.awaitAlertsEnded()
		f.expectDiskAfterRestart("c", replace.Path)

		// A command takes a disk over into the file.
		f.expect("a", ExitOK, onA, "node disk add big")
		local, err := config.LoadLocal(f.machines["a"].File)
		f.Must(err)
		if local.Disks["big"] != onA {
			t.Errorf("the disks in the file: got %v, want big in %s", local.Disks, onA)
		}

		f.expect("a", ExitOK, "have moved", "volume set v --disk=")
		f.expect("b", ExitOK, "no longer uses", "node disk remove big")
		f.expectDiskAfterRestart("b", "")
		f.changeDisk("a", remove, "clients notice nothing")
		f.expectDiskAfterRestart("a", "")
		f.changeDisk("a", add, "Node a uses")
		f.expectDiskAfterRestart("a", onA)
		f.MustRead(mounted, "f", []byte("data"))
	})
}

func TestDiskAPIUsesOnlyWhatIsOffered(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newDiskFleet(t, "a")
		good := f.offer("a", "good")
		used := f.offer("a", "used")
		f.Must(os.MkdirAll(filepath.Join(used, datadir.Trash, "precious"), 0o700))
		foreign := f.offer("a", "foreign")
		f.Must(os.WriteFile(filepath.Join(foreign, datadir.DiskMark), []byte("other/1 big 1\n"), 0o600))
		elsewhere := f.diskDir("a", "elsewhere")

		for path, want := range map[string]string{
			"":                   "specify its path",
			elsewhere:            "on a subdirectory of",
			good + "/../..":      "on a subdirectory of",
			used + "/trash":      "on a subdirectory of",
			f.offer("a", "bare"): "no working file system",
			used:                 "is not empty",
			foreign:              "another node",
		} {
			for _, action := range []api.DiskAction{api.DiskAdd, api.DiskReplace} {
				f.changeDisk("a", api.DiskRequest{Action: action, Name: "big", Path: path, Force: true}, want)
			}
		}
		for _, name := range []string{"", "../x", elsewhere} {
			f.changeDisk("a", api.DiskRequest{Action: api.DiskAdd, Name: name, Path: good}, "name")
		}
		f.changeDisk("a", api.DiskRequest{Action: api.DiskRemove, Name: "big"}, "no disk named big")
		f.changeDisk("a", api.DiskRequest{Action: api.DiskAdd, Name: "big", Path: good, DryRun: true}, "Node a uses")

		available, err := api.OpAvailableDisks.CallNamed(f.Context(), f.machines["a"].API().Conn, "a", api.None{})
		f.Must(err)
		usable := slices.DeleteFunc(available.Candidates, func(c api.DiskCandidate) bool { return c.Problem != "" })
		if len(usable) != 1 || usable[0].Path != good || usable[0].FreeBytes == 0 {
			t.Errorf("got the usable disks %+v, want only %s, with its size", usable, good)
		}
		if fileExists(filepath.Join(f.machines["a"].Dir, disklist.FileName)) {
			t.Error("got a list of changed disks, want none after refusals and a dry run")
		}
	})
}

func TestDiskAPIKeepsLockedSnapshots(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newDiskFleet(t, "a")
		mounted := f.Mount("3", "/data")
		dir := f.offer("a", "one")
		f.changeDisk("a", api.DiskRequest{Action: api.DiskAdd, Name: "big", Path: dir}, "Node a uses")
		f.expect("a", ExitOK, "", "volume set v --disk big")
		f.MustWrite(mounted, "f", []byte("data"))
		locked := api.SnapshotRequest{LockedUntil: time.Now().Add(time.Hour)}
		_, err := f.machines["a"].API().CreateSnapshot(f.Context(), "v", locked)
		f.Must(err)

		mark := filepath.Join(dir, datadir.DiskMark)
		f.Must(os.Rename(mark, mark+".hidden"))
		f.ExpectAlert(f.machines["a"], "disk-failed")
		replace := api.DiskRequest{Action: api.DiskReplace, Name: "big", Path: f.offer("a", "two")}
		f.changeDisk("a", replace, "only current copy")
		replace.Force = true
		f.changeDisk("a", replace, "has locks until")

		f.Must(os.Rename(mark+".hidden", mark))
		f.changeDisk("a", api.DiskRequest{Action: api.DiskAdd, Name: "big"}, "catch up")
		f.MustRead(mounted, "f", []byte("data"))
	})
}
