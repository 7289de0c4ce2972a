//go:build clients

package lab

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/lab/work"
)

// TestBackup backs up a volume while clients write, and verifies a volume restored from the backup.
func TestBackup(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	cluster, guests := startCluster(t, lab, 2)
	guest := guests[1]
	mount(t, guest, cluster.Export(), "4.2", "/main")

	tree := work.TreeArgs{Dir: "/main", Files: 200}
	if err := guest.Run(t.Context(), "tree-unpack", tree, nil); err != nil {
		t.Fatal(err)
	}
	loads := startLoads(t, cluster, guests[:1], "4.2")
	grows := work.FileStep{Path: "/main/" + guests[0].Name + "-append", Do: "size"}

	dir := filepath.Join(lab.Dir, "backups")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	command(t, cluster.Nodes[0], "backup", "set", clusterVolume, "job", "--repository", dir)

	backup := func() (size int64) {
		t.Helper()
		runFreely(t, cluster, loads)
		size = fileStep(t, guest, grows, "").Size
		start := time.Now()
		command(t, cluster.Nodes[1], "backup", "run", clusterVolume)
		took := round(time.Since(start))
		gap := awaitProgress(t, loads, start, "the backup")
		t.Logf("backup: %v, longest gap %v", took, gap)
		return size
	}

	backup()
	fileStep(t, guest, work.FileStep{Path: "/main/late", Do: "write", Size: 3 << 20}, "")
	late := fileStep(t, guest, work.FileStep{Path: "/main/late", Do: "digest"}, "")
	size := backup()

	// Changes made after the backup are not in it.
	fileStep(t, guest, work.FileStep{Path: "/main/late", Do: "remove"}, "")

	export := cluster.Export()
	export.Addr = "10.94.0.102"
	start := time.Now()
	command(t, cluster.Nodes[2], "volume", "create", "copy", "--address", export.Addr+"/24", "--reserve", "64MiB",
		"--export", export.Path, "--client", "10.94.0.0/24:rw,no_root_squash")
	command(t, cluster.Nodes[2], "backup", "restore", "copy", "--repository", dir)
	t.Logf("restored in %v", round(time.Since(start)))

	mount(t, guest, export, "4.2", "/copy")
	tree.Dir = "/copy"
	if err := guest.Run(t.Context(), "tree-compare", tree, nil); err != nil {
		t.Errorf("the restored tree: %v", err)
	}
	if got := fileStep(t, guest, work.FileStep{Path: "/copy/late", Do: "digest"}, ""); got != late {
		t.Errorf("the file written between the backups: restored %+v, want %+v", got, late)
	}

	appended := func(dir string) work.FileOutcome {
		t.Helper()
		return fileStep(t, guest, work.FileStep{Path: dir + "/" + guests[0].Name + "-append", Do: "digest", Size: size},
			"")
	}
	got := appended("/copy")
	want := appended("/main")
	if got != want || got.Size != size {
		t.Errorf("of what was there when the backup began: restored %+v, backed up %+v, want %d bytes", got, want, size)
	}

	fileStep(t, guest, work.FileStep{Path: "/copy/new", Do: "write", Size: 1 << 20}, "")
	command(t, cluster.Nodes[0], "volume", "check", "copy")

	unmount(t, guest, "/copy")
	unmount(t, guest, "/main")
	stopLoads(t, cluster, guests[:1], loads, "4.2")
	checkEqual(t, cluster)
}

// TestTakeOver restores a volume in place. Its clients have open files to which they appended after
// the backup, and a working directory in the volume. They do not remount.
func TestTakeOver(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	cluster, guests := startClusterOf(t, lab, ClusterOptions{Roles: DataNodes(1), Copies: 1}, 1)
	guest := guests[0]
	logs := writeLogs(t, guest, cluster.Export())

	dir := filepath.Join(lab.Dir, "backups")
	mustAll(t, os.Mkdir(dir, 0o700))
	command(t, cluster.Nodes[0], "backup", "set", clusterVolume, "job", "--repository", dir)
	command(t, cluster.Nodes[0], "backup", "run", clusterVolume)
	logs.grow(t, guest)

	command(t, cluster.Nodes[0], "volume", "delete", clusterVolume, "--yes="+clusterVolume)
	start := time.Now()
	command(t, cluster.Nodes[0], "backup", "restore", clusterVolume, "--repository", dir, "--take-over")
	logs.checkRolledBack(t, guest, start)
}

// TestRecover continues a volume from a replica that is missing data that clients appended to open
// files, because only the lost nodes had that data. The clients do not remount.
func TestRecover(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	cluster, guests := startCluster(t, lab, 1)
	logs := writeLogs(t, guests[0], cluster.Export())
	if _, err := cluster.AwaitHealthy(t.Context()); err != nil {
		t.Fatal(err)
	}

	last := cluster.Nodes[0]
	lost := cluster.Nodes[1:]
	heal, err := cluster.Lose(t.Context(), last, LossKill)
	if err != nil {
		t.Fatal(err)
	}
	logs.grow(t, guests[0])

	for _, n := range lost {
		if _, err := cluster.Lose(t.Context(), n, LossKill); err != nil {
			t.Fatal(err)
		}
	}
	if err := heal(); err != nil {
		t.Fatal(err)
	}

	answers := func(_ []api.VolumeStatus, errs []error) *Node {
		if errs[0] != nil {
			return nil
		}
		return last
	}
	if _, err := cluster.await(t.Context(), "a node that answers", answers); err != nil {
		t.Fatal(err)
	}

	awaitLastNode(t, last)
	start := time.Now()
	t.Log(command(t, last, "recover", "--yes"))
	logs.checkRolledBack(t, guests[0], start)
}

// logFiles holds a client's open files, one per NFS version, keyed by mount point.
type logFiles map[string]*logFile

type logFile struct {
	name  string
	saved work.FileOutcome // before it grew
}

// writeLogs mounts an export, writes a file through each mount, and sets the client's working
// directory inside it.
func writeLogs(t *testing.T, guest *Guest, export Export) logFiles {
	t.Helper()
	logs := logFiles{"/v3": {name: "/v3/log3"}, "/v4": {name: "/v4/log4"}}
	for dir, version := range map[string]string{"/v3": "3", "/v4": "4.2"} {
		mount(t, guest, export, version, dir)
		fileStep(t, guest, work.FileStep{Path: logs[dir].name, Do: "write", Size: 10_000}, "")
		logs[dir].saved = fileStep(t, guest, work.FileStep{Path: logs[dir].name, Do: "digest"}, "")
	}

	fileStep(t, guest, work.FileStep{Path: "/v4/directory", Do: "directory"}, "")
	return logs
}

// grow appends to the files, which stay open.
func (l logFiles) grow(t *testing.T, guest *Guest) {
	t.Helper()
	for _, f := range l {
		if failure := appendHeld(t, guest, f.name, f.saved.Size); failure != "" {
			t.Fatalf("appending to %s: got %q, want success", f.name, failure)
		}
	}
}

// checkRolledBack checks that the client continues on a volume in which the files have their size
// from before they grew. The client must not append at the old end, which would leave a hole where
// it believes its earlier data to be.
func (l logFiles) checkRolledBack(t *testing.T, guest *Guest, start time.Time) {
	t.Helper()
	fileStep(t, guest, work.FileStep{Path: "in the working directory", Do: "write", Size: 100}, "")
	t.Logf("the client goes on after %v", round(time.Since(start)))

	for _, f := range l {
		failure := appendHeld(t, guest, f.name, f.saved.Size+20)
		t.Logf("%s: %s", f.name, failure)
		if failure == "" {
			t.Errorf("%s: a write to the file opened before the rollback succeeded, want an error", f.name)
		}
		if got := fileStep(t, guest, work.FileStep{Path: f.name, Do: "digest"}, ""); got != f.saved {
			t.Errorf("%s after the rollback: got %+v, want %+v", f.name, got, f.saved)
		}
	}

	fileStep(t, guest, work.FileStep{Do: "leave"}, "")
	for dir := range l {
		unmount(t, guest, dir)
	}
}

// appendHeld writes to an open file until a write fails, and returns the error.
func appendHeld(t *testing.T, guest *Guest, file string, at int64) string {
	t.Helper()
	steps := []work.LockStep{{File: file, Do: "write", Start: at}, {File: file, Do: "fsync"}}
	for _, step := range steps {
		var outcome work.LockOutcome
		if err := guest.Run(t.Context(), "lock", step, &outcome); err != nil {
			t.Fatal(err)
		}
		if outcome.Errno != "" {
			if err := guest.Run(t.Context(), "lock", work.LockStep{File: file, Do: "close"}, nil); err != nil {
				t.Logf("%s: close: %v", file, err)
			}
			return step.Do + ": " + outcome.Errno
		}
	}
	return ""
}
