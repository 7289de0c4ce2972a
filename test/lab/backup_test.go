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
	l := ForTest(t)
	c, guests := startCluster(t, l, 2)
	g := guests[1]
	mount(t, g, c.Export(), "4.2", "/main")
	tree := work.TreeArgs{Dir: "/main", Files: 200}
	if err := g.Run(t.Context(), "tree-unpack", tree, nil); err != nil {
		t.Fatal(err)
	}
	loads := startLoads(t, c, guests[:1], "4.2")
	grows := work.FileStep{Path: "/main/" + guests[0].Name + "-append", Do: "size"}
	dir := filepath.Join(l.Dir, "backups")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	command(t, c.Nodes[0], "backup", "set", clusterVolume, "job", "--repository", dir)
	backup := func() (size int64) {
		t.Helper()
		runFreely(t, c, loads)
		size = fileStep(t, g, grows, "").Size
		start := time.Now()
		command(t, c.Nodes[1], "backup", "run", clusterVolume)
		t.Logf("backup: %v, longest gap %v", round(time.Since(start)), awaitProgress(t, loads, start, "the backup"))
		return size
	}
	backup()
	fileStep(t, g, work.FileStep{Path: "/main/late", Do: "write", Size: 3 << 20}, "")
	late := fileStep(t, g, work.FileStep{Path: "/main/late", Do: "digest"}, "")
	size := backup()
	// Changes made after the backup are not in it.
	fileStep(t, g, work.FileStep{Path: "/main/late", Do: "remove"}, "")

	e := c.Export()
	e.Addr = "10.94.0.102"
	start := time.Now()
	command(t, c.Nodes[2], "volume", "create", "copy", "--address", e.Addr+"/24", "--reserve", "64MiB",
		"--export", e.Path, "--client", "10.94.0.0/24:rw,no_root_squash")
	command(t, c.Nodes[2], "backup", "restore", "copy", "--repository", dir)
	t.Logf("restored in %v", round(time.Since(start)))
	mount(t, g, e, "4.2", "/copy")
	tree.Dir = "/copy"
	if err := g.Run(t.Context(), "tree-compare", tree, nil); err != nil {
		t.Errorf("the restored tree: %v", err)
	}
	if got := fileStep(t, g, work.FileStep{Path: "/copy/late", Do: "digest"}, ""); got != late {
		t.Errorf("restored %+v, backed up %+v", got, late)
	}
	appended := func(dir string) work.FileOutcome {
		t.Helper()
		return fileStep(t, g, work.FileStep{Path: dir + "/" + guests[0].Name + "-append", Do: "digest", Size: size}, "")
	}
	if got, want := appended("/copy"), appended("/main"); got != want || got.Size != size {
		t.Errorf("of what was there when the backup began: restored %+v, backed up %+v, want %d bytes", got, want, size)
	}
	fileStep(t, g, work.FileStep{Path: "/copy/new", Do: "write", Size: 1 << 20}, "")
	command(t, c.Nodes[0], "volume", "check", "copy")
	unmount(t, g, "/copy")
	unmount(t, g, "/main")
	stopLoads(t, c, guests[:1], loads, "4.2")
	checkEqual(t, c)
}

// TestTakeOver restores a volume in place. Its clients have open files to which they appended after
// the backup, and a working directory in the volume. They do not remount.
func TestTakeOver(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c, guests := startClusterOf(t, l, ClusterOptions{Roles: DataNodes(1), Copies: 1}, 1)
	g, e := guests[0], c.Export()
	logs := writeLogs(t, g, e)
	dir := filepath.Join(l.Dir, "backups")
	mustAll(t, os.Mkdir(dir, 0o700))
	command(t, c.Nodes[0], "backup", "set", clusterVolume, "job", "--repository", dir)
	command(t, c.Nodes[0], "backup", "run", clusterVolume)
	logs.grow(t, g)
	command(t, c.Nodes[0], "volume", "delete", clusterVolume, "--yes="+clusterVolume)
	start := time.Now()
	command(t, c.Nodes[0], "backup", "restore", clusterVolume, "--repository", dir, "--take-over")
	logs.checkRolledBack(t, g, start)
}

// TestRecover continues a volume from a replica that is missing data that clients appended to open
// files, because only the lost nodes had that data. The clients do not remount.
func TestRecover(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c, guests := startCluster(t, l, 1)
	logs := writeLogs(t, guests[0], c.Export())
	if _, err := c.AwaitHealthy(t.Context()); err != nil {
		t.Fatal(err)
	}
	last, lost := c.Nodes[0], c.Nodes[1:]
	back, err := c.Lose(t.Context(), last, LossKill)
	if err != nil {
		t.Fatal(err)
	}
	logs.grow(t, guests[0])
	for _, n := range lost {
		if _, err := c.Lose(t.Context(), n, LossKill); err != nil {
			t.Fatal(err)
		}
	}
	if err := back(); err != nil {
		t.Fatal(err)
	}
	answers := func(_ []api.VolumeStatus, errs []error) *Node {
		if errs[0] != nil {
			return nil
		}
		return last
	}
	if _, err := c.await(t.Context(), "a node that answers", answers); err != nil {
		t.Fatal(err)
	}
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
func writeLogs(t *testing.T, g *Guest, e Export) logFiles {
	t.Helper()
	logs := logFiles{"/v3": {name: "/v3/log3"}, "/v4": {name: "/v4/log4"}}
	for dir, version := range map[string]string{"/v3": "3", "/v4": "4.2"} {
		mount(t, g, e, version, dir)
		fileStep(t, g, work.FileStep{Path: logs[dir].name, Do: "write", Size: 10_000}, "")
		logs[dir].saved = fileStep(t, g, work.FileStep{Path: logs[dir].name, Do: "digest"}, "")
	}
	fileStep(t, g, work.FileStep{Path: "/v4/directory", Do: "directory"}, "")
	return logs
}

// grow appends to the files, which stay open.
func (l logFiles) grow(t *testing.T, g *Guest) {
	t.Helper()
	for _, f := range l {
		if err := appendHeld(t, g, f.name, f.saved.Size); err != "" {
			t.Fatalf("%s: %s", f.name, err)
		}
	}
}

// checkRolledBack checks that the client continues on a volume in which the files have their size
// from before they grew. The client must not append at the old end, which would leave a hole where
// it believes its earlier data to be.
func (l logFiles) checkRolledBack(t *testing.T, g *Guest, start time.Time) {
	t.Helper()
	fileStep(t, g, work.FileStep{Path: "in the working directory", Do: "write", Size: 100}, "")
	t.Logf("the client goes on after %v", round(time.Since(start)))
	for _, f := range l {
		err := appendHeld(t, g, f.name, f.saved.Size+20)
		t.Logf("%s: %s", f.name, err)
		if err == "" {
			t.Errorf("%s: a program that has it open notices nothing", f.name)
		}
		if got := fileStep(t, g, work.FileStep{Path: f.name, Do: "digest"}, ""); got != f.saved {
			t.Errorf("%s is %+v, and was %+v", f.name, got, f.saved)
		}
	}
	fileStep(t, g, work.FileStep{Do: "leave"}, "")
	for dir := range l {
		unmount(t, g, dir)
	}
}

// appendHeld writes to an open file until a write fails, and returns the error.
func appendHeld(t *testing.T, g *Guest, file string, at int64) string {
	t.Helper()
	steps := []work.LockStep{{File: file, Do: "write", Start: at}, {File: file, Do: "fsync"}}
	for _, step := range steps {
		var o work.LockOutcome
		if err := g.Run(t.Context(), "lock", step, &o); err != nil {
			t.Fatal(err)
		}
		if o.Errno != "" {
			if err := g.Run(t.Context(), "lock", work.LockStep{File: file, Do: "close"}, nil); err != nil {
				t.Logf("%s: close: %v", file, err)
			}
			return step.Do + ": " + o.Errno
		}
	}
	return ""
}
