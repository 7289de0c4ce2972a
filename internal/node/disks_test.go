package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"holdfast/client"
	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store"
)

// fast returns the directory of the node's disk named "fast".
func (n *testNode) fast() string { return n.dir + "-fast" }

// addFastDisk gives a node a disk named "fast" from its next start.
func (c *testCluster) addFastDisk(n *testNode) {
	c.t.Helper()
	text, err := os.ReadFile(n.file)
	text = fmt.Appendf(text, "\ndisks:\n  fast: %s\n", n.fast())
	if err := errors.Join(err, os.Mkdir(n.fast(), 0o700), os.WriteFile(n.file, text, 0o600)); err != nil {
		c.t.Fatal(err)
	}
}

// newFastCluster starts a cluster whose volume is on the disk named "fast".
func newFastCluster(t *testing.T, o clusterOptions) *testCluster {
	t.Helper()
	o.extra += "    disk: fast\n"
	c := newCluster(t, o)
	await(t, testTimeout, func() bool {
		s, err := c.nodes[0].api().State(c.context())
		return err == nil && !slices.ContainsFunc(o.fast, func(name string) bool { return s.NodeNamed(name) == nil || !s.NodeNamed(name).HasDisk("fast") })
	}, func() string { return "the nodes do not report their disks" })
	c.mustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.spec()}})
	return c
}

// awaitFiles waits until the given number of paths match a pattern, and returns them.
func awaitFiles(t *testing.T, count int, pattern ...string) (found []string) {
	t.Helper()
	await(t, testTimeout, func() bool {
		found, _ = filepath.Glob(filepath.Join(pattern...)) // the pattern is valid
		return len(found) == count
	}, func() string { return fmt.Sprintf("%s matches %q, want %d", filepath.Join(pattern...), found, count) })
	return found
}

// awaitFailedDisk waits for the alert about a failed disk to contain text.
func (c *testCluster) awaitFailedDisk(text string) {
	c.t.Helper()
	c.awaitStatus(c.nodes[0], func(s *api.Status) bool {
		return slices.ContainsFunc(s.Alerts, func(a api.Alert) bool { return a.Code == "disk-failed" && strings.Contains(a.Text+a.Detail, text) })
	})
}

// TestNamedDisk follows a volume on a named disk through placement, a rebuild, a backup of the kept
// copy, deletion and a restore.
func TestNamedDisk(t *testing.T) {
	long(t)
	c := newFastCluster(t, clusterOptions{fast: []string{"a", "b"}})
	a, late := c.nodes[0], c.nodes[2]
	c.inSync(2)
	c.awaitAlert("not-in-effect", "no working disk named fast on c")
	c.mustStop(late)
	c.addFastDisk(late)
	c.start(late)
	c.inSync(3)
	content := []byte(text(20 << 10))
	c.mustWrite(c.mount("4.1", "/data"), "f", content)
	c.inSync(3)
	for _, n := range c.nodes {
		awaitFiles(t, 1, n.fast(), datadir.Volumes, "v-*")
		awaitFiles(t, 1, n.fast(), "ballast")
		awaitFiles(t, 0, n.dir, datadir.Volumes, "*")
	}
	c.awaitStatus(a, func(s *api.Status) bool {
		d := s.NodeNamed("c").Disk("fast")
		return d != nil && d.Path == late.fast() && d.FreeBytes > 0 && s.Volume("v").Disk == "fast"
	})

	c.remake(late)
	c.inSync(3)
	kept := awaitFiles(t, 1, late.fast(), datadir.Kept, "v-*")
	r, err := late.api().SaveVolume(c.context(), "v", api.SaveOptions{KeptDir: filepath.Base(kept[0])})
	if err != nil {
		t.Fatal(err)
	}
	archive, err := io.ReadAll(r)
	if err := errors.Join(err, r.Close()); err != nil {
		t.Fatal(err)
	}

	c.mustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "v"}})
	for _, n := range c.nodes {
		awaitFiles(t, 0, n.fast(), datadir.Volumes, "*")
		awaitFiles(t, 0, n.fast(), datadir.Trash, "*")
	}
	admin := client.Local(a.dir)
	defer admin.Close()
	if _, err := admin.Restore(c.context(), c.spec(), api.RestoreOptions{}, bytes.NewReader(archive)); err != nil {
		t.Fatal(err)
	}
	c.inSync(3)
	c.mustRead(c.mount("4.1", "/data"), "f", content)
	awaitFiles(t, 1, a.fast(), datadir.Volumes, "v-*")
	awaitFiles(t, 0, a.dir, datadir.Volumes, "*")
}

// unsyncedStore fails its syncs when told to.
type unsyncedStore struct {
	store.Store
	fails func() bool
}

func (s unsyncedStore) SyncObjects(ctx context.Context) error {
	if s.fails() {
		return syscall.EIO
	}
	return s.Store.SyncObjects(ctx)
}

// TestFailedDisk fails a sync on the leader's named disk. Both volumes on that disk stop there, the
// volume in the data directory continues, and a restart brings the disk back.
func TestFailedDisk(t *testing.T) {
	long(t)
	var broken atomic.Value
	tune := testTuning
	tune.store = func(dir string, st store.Store) store.Store {
		return unsyncedStore{st, func() bool { return broken.CompareAndSwap(dir, "") }}
	}
	c := newFastCluster(t, clusterOptions{fast: []string{"a", "b", "c"}, tuning: tune})
	c.inSync(3)
	bad, cl, first := c.leader(), c.mount("4.1", "/data"), c.addr
	idle, home := c.spec(), c.spec()
	idle.Name, idle.Listen = "idle", c.network+".101:2049"
	home.Name, home.Listen, home.Disk, home.Copies, home.Nodes = "home", c.network+".102:2049", "", 1, []string{bad.name}
	c.mustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: idle}})
	c.mustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: home}})
	c.addr = home.Listen
	other := c.mount("4.1", "/data")
	c.addr = first

	broken.Store(bad.fast())
	content := []byte(text(256 << 10))
	await(t, testTimeout, func() bool {
		c.mustWrite(cl, "f", content)
		return broken.Load() == ""
	}, func() string { return "there is no checkpoint" })
	c.awaitFailedDisk("disk fast of node " + bad.name)
	c.mustWrite(cl, "g", content)
	c.mustWrite(other, "g", content)
	s := c.awaitStatus(bad, func(s *api.Status) bool {
		moved := func(v *api.VolumeStatus) bool { return v.Serving && v.Leader != bad.name && v.Safety == api.SafetyNone }
		return moved(s.Volume("v")) && moved(s.Volume("idle")) && s.Volume("home").Serving
	})
	if !s.NodeNamed(bad.name).Disk("fast").Failed || strings.Contains(strings.Join(s.Warnings, "\n"), "--repair") {
		t.Errorf("disks %+v, warnings %q", s.NodeNamed(bad.name).Disks, s.Warnings)
	}

	// The files of a volume that is deleted meanwhile are removed when the disk is back.
	c.mustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "idle"}})
	c.mustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "home"}})
	awaitFiles(t, 0, bad.dir, datadir.Volumes, "*")
	awaitFiles(t, 2, bad.fast(), datadir.Volumes, "*")
	c.mustStop(bad)
	c.start(bad)
	awaitFiles(t, 1, bad.fast(), datadir.Volumes, "*")
	c.inSync(3)
	c.equal()
}

// TestUnmountedDisk replaces a disk with an empty directory. The node writes nothing there until an
// administrator declares it a new disk, and then rejects the old one.
func TestUnmountedDisk(t *testing.T) {
	long(t)
	c := newFastCluster(t, clusterOptions{fast: []string{"a", "b", "c"}})
	c.inSync(3)
	cl, n := c.mount("4.1", "/data"), c.nodes[2]
	c.mustWrite(cl, "f", []byte("before"))
	c.inSync(3)
	old := n.fast() + ".old"
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	must(os.Remove(filepath.Join(n.fast(), datadir.DiskMark)))
	c.awaitFailedDisk("no longer mounted")
	c.mustStop(n)
	mark, err := os.ReadFile(filepath.Join(n.dir, "disk.fast.id"))
	must(err, os.WriteFile(filepath.Join(n.fast(), datadir.DiskMark), mark, 0o600), os.Rename(n.fast(), old), os.Mkdir(n.fast(), 0o700))
	c.start(n)
	c.awaitFailedDisk("probably not mounted")
	c.mustWrite(cl, "f", []byte("meanwhile"))
	c.mustStop(n)
	awaitFiles(t, 0, n.fast(), "*")

	must(os.WriteFile(filepath.Join(n.fast(), datadir.NewDisk), nil, 0o600))
	c.start(n)
	c.inSync(3)
	c.equal()
	awaitFiles(t, 0, n.fast(), datadir.NewDisk)

	c.mustStop(n)
	must(os.RemoveAll(n.fast()), os.Rename(old, n.fast()))
	c.start(n)
	c.awaitFailedDisk("a disk that was replaced")
}
