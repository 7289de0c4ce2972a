package disks

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store"
	"holdfast/test/nodetest"
)

// fast returns the directory of the node's disk named "fast".
func fast(n *nodetest.Node) string { return n.Dir + "-fast" }

// addFastDisk gives a node a disk named "fast" from its next start.
func addFastDisk(t *testing.T, n *nodetest.Node) {
	t.Helper()
	n.Configure("disks: {fast: " + fast(n) + "}")
	if err := os.Mkdir(fast(n), 0o700); err != nil {
		t.Fatal(err)
	}
}

// newFastCluster starts a cluster whose volume is on the disk named "fast".
func newFastCluster(t *testing.T, options nodetest.Options, nodesWithDisk ...string) *nodetest.Cluster {
	t.Helper()
	options.Prepare = func(n *nodetest.Node) {
		if slices.Contains(nodesWithDisk, n.Name) {
			addFastDisk(t, n)
		}
	}
	options.Extra += "    disk: fast\n"
	c := nodetest.New(t, options)

	nodetest.Await(t, func() bool {
		state, err := c.Nodes[0].API().State(c.Context())
		lacksDisk := func(name string) bool {
			member := state.NodeNamed(name)
			return member == nil || !member.HasDisk("fast")
		}
		return err == nil && !slices.ContainsFunc(nodesWithDisk, lacksDisk)
	}, func() string { return "the nodes do not report their disks" })

	c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
	return c
}

// awaitFailedDisk waits for the alert about a failed disk to contain text.
func awaitFailedDisk(c *nodetest.Cluster, text string) {
	c.T.Helper()
	awaitAlertText(c, "disk-failed", text)
}

// awaitAlertText waits for an alert with the given code to contain text.
func awaitAlertText(c *nodetest.Cluster, code, text string) {
	c.T.Helper()
	c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool {
		return slices.ContainsFunc(s.Alerts, func(a api.Alert) bool {
			return a.Code == code && strings.Contains(a.Text+a.Detail, text)
		})
	})
}

// TestNamedDisk follows a volume on a named disk through placement, a rebuild, a backup of the kept
// copy, deletion and a restore.
func TestNamedDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newFastCluster(t, nodetest.Options{}, "a", "b")
		first, late := c.Nodes[0], c.Nodes[2]
		c.AwaitInSync(2)
		c.AwaitAlertAndVerdict("not-in-effect", "no working disk named fast on c")

		c.MustStop(late)
		addFastDisk(t, late)
		c.Start(late)
		c.AwaitInSync(3)

		content := []byte(nodetest.RandomText(t, 20<<10))
		c.MustWrite(c.Mount("4.1", "/data"), "f", content)
		c.AwaitInSync(3)
		for _, n := range c.Nodes {
			nodetest.AwaitFiles(t, 1, fast(n), datadir.Volumes, "v-*")
			nodetest.AwaitFiles(t, 1, fast(n), "ballast")
			nodetest.AwaitFiles(t, 0, n.Dir, datadir.Volumes, "*")
		}
		c.AwaitStatus(first, func(s *api.Status) bool {
			disk := s.NodeNamed("c").Disk("fast")
			reported := disk != nil && disk.Path == fast(late) && disk.FreeBytes > 0
			return reported && s.Volume("v").Disk == "fast"
		})

		c.RebuildCopy(late)
		c.AwaitInSync(3)
		kept := nodetest.AwaitFiles(t, 1, fast(late), datadir.Kept, "v-*")
		repository, _ := c.BackUpCopy(late, "v", api.CopyBackupRequest{Kept: filepath.Base(kept[0])})

		c.MustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "v"}})
		for _, n := range c.Nodes {
			nodetest.AwaitFiles(t, 0, fast(n), datadir.Volumes, "*")
			nodetest.AwaitFiles(t, 0, fast(n), datadir.Trash, "*")
		}

		admin := client.Local(first.Dir)
		defer admin.Close()
		if _, err := admin.TakeOver(c.Context(), "v", api.TakeOverRequest{Repository: repository}); err != nil {
			t.Fatal(err)
		}

		c.AwaitInSync(3)
		c.MustRead(c.Mount("4.1", "/data"), "f", content)
		nodetest.AwaitFiles(t, 1, fast(first), datadir.Volumes, "v-*")
		nodetest.AwaitFiles(t, 0, first.Dir, datadir.Volumes, "*")
	})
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
	nodetest.Run(t, func(t *testing.T) {
		var broken atomic.Value // the directory whose next sync fails
		tune := nodetest.SmallLogs
		tune.Store = func(dir, _ string, st store.Store) store.Store {
			return unsyncedStore{st, func() bool { return broken.CompareAndSwap(dir, "") }}
		}
		c := newFastCluster(t, nodetest.Options{Tuning: tune}, "a", "b", "c")
		c.AwaitInSync(3)
		bad := c.Leader()
		onFast := c.Mount("4.1", "/data")

		first := c.Addr
		idle := c.SpecAt("idle", c.Network+".101:2049")
		home := c.SpecAt("home", c.Network+".102:2049")
		home.Disk = ""
		home.Copies = 1
		home.Nodes = []string{bad.Name}
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: idle}})
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: home}})
		c.Addr = home.Listen
		onHome := c.Mount("4.1", "/data")
		c.Addr = first

		broken.Store(fast(bad))
		content := []byte(nodetest.RandomText(t, 256<<10))
		nodetest.Await(t, func() bool {
			c.MustWrite(onFast, "f", content)
			return broken.Load() == ""
		}, func() string { return "there is no checkpoint" })

		awaitFailedDisk(c, "disk fast of node "+bad.Name)
		c.MustWrite(onFast, "g", content)
		c.MustWrite(onHome, "g", content)
		status := c.AwaitStatus(bad, func(s *api.Status) bool {
			moved := func(v *api.VolumeStatus) bool {
				return v.Serving && v.Leader != bad.Name && v.Safety == api.SafetyNone
			}
			return moved(s.Volume("v")) && moved(s.Volume("idle")) && s.Volume("home").Serving
		})
		warnings := strings.Join(status.Warnings(), "\n")
		if !status.NodeNamed(bad.Name).Disk("fast").Failed || strings.Contains(warnings, "--repair") {
			t.Errorf("got disks %+v and warnings %q, want disk fast failed and no advice to --repair",
				status.NodeNamed(bad.Name).Disks, warnings)
		}

		// The files of a volume that is deleted meanwhile are removed when the disk is back.
		c.MustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "idle"}})
		c.MustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "home"}})
		nodetest.AwaitFiles(t, 0, bad.Dir, datadir.Volumes, "*")
		nodetest.AwaitFiles(t, 2, fast(bad), datadir.Volumes, "*")

		c.MustStop(bad)
		c.Start(bad)
		nodetest.AwaitFiles(t, 1, fast(bad), datadir.Volumes, "*")
		c.AwaitInSync(3)
		c.ExpectEqualReplicas()
	})
}

// TestUnmountedDisk replaces a disk with an empty directory. The node writes nothing there until an
// administrator declares it a new disk, and then rejects the old one.
func TestUnmountedDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newFastCluster(t, nodetest.Options{}, "a", "b", "c")
		c.AwaitInSync(3)
		mounted := c.Mount("4.1", "/data")
		affected := c.Nodes[2]
		c.MustWrite(mounted, "f", []byte("before"))
		c.AwaitInSync(3)

		old := fast(affected) + ".old"
		c.Must(os.Remove(filepath.Join(fast(affected), datadir.DiskMark)))
		awaitFailedDisk(c, "no longer mounted")
		c.ExpectAlert(c.Nodes[0], "disk-failed")

		c.MustStop(affected)
		mark, err := os.ReadFile(filepath.Join(affected.Dir, "disk.fast.id"))
		c.Must(err)
		c.Must(os.WriteFile(filepath.Join(fast(affected), datadir.DiskMark), mark, 0o600))
		c.Must(os.Rename(fast(affected), old))
		c.Must(os.Mkdir(fast(affected), 0o700))
		c.Start(affected)
		awaitFailedDisk(c, "probably not mounted")
		c.MustWrite(mounted, "f", []byte("meanwhile"))
		c.MustStop(affected)
		nodetest.AwaitFiles(t, 0, fast(affected), "*")

		c.Must(os.WriteFile(filepath.Join(fast(affected), datadir.NewDisk), nil, 0o600))
		c.Start(affected)
		c.AwaitInSync(3)
		c.ExpectEqualReplicas()
		nodetest.AwaitFiles(t, 0, fast(affected), datadir.NewDisk)

		c.MustStop(affected)
		c.Must(os.RemoveAll(fast(affected)))
		c.Must(os.Rename(old, fast(affected)))
		c.Start(affected)
		awaitFailedDisk(c, "a disk that was replaced")
	})
}

// TestFailedDiskInPair takes a named disk from one node of a pair. That node still responds, so the
// other cannot wait for its fencing.
func TestFailedDiskInPair(t *testing.T) {
	unmount := func(c *nodetest.Cluster, n *nodetest.Node) {
		c.Must(os.Remove(filepath.Join(fast(n), datadir.DiskMark)))
	}
	for name, lose := range map[string]func(*nodetest.Cluster) *nodetest.Node{
		"of the leader": func(c *nodetest.Cluster) *nodetest.Node {
			leader := c.Leader()
			unmount(c, leader)
			return leader
		},
		"during a quick restart": func(c *nodetest.Cluster) *nodetest.Node {
			follower := c.Other(c.Leader())
			c.Kill(follower)
			unmount(c, follower)
			c.Start(follower)
			return follower
		},
	} {
		nodetest.Subtest(t, name, func(t *testing.T) {
			options := nodetest.Options{Roles: []cluster.Role{cluster.RoleData, cluster.RoleData}}
			c := newFastCluster(t, options, "a", "b")
			orders := c.FormPair(false /* devicesHang */)
			mounted := c.Mount("4.1", "/data")
			c.MustWrite(mounted, "before", []byte("kept"))
			c.AwaitStatus(c.Nodes[0], nodetest.NoRisk)

			affected := lose(c)
			awaitFailedDisk(c, "mounted")
			c.MustWrite(mounted, "after", []byte("kept"))
			c.AwaitEvent("is continuing alone with volume v")
			status := c.AwaitStatus(affected, func(s *api.Status) bool { return s.Volumes[0].Serving })
			if nodetest.NoRisk(&status) {
				t.Error("the status sees no risk, although the volume has one copy")
			}

			c.MustStop(affected)
			c.Must(os.RemoveAll(fast(affected)))
			c.Must(os.Mkdir(fast(affected), 0o700))
			c.Must(os.WriteFile(filepath.Join(fast(affected), datadir.NewDisk), nil, 0o600))
			c.Start(affected)
			c.AwaitStatus(affected, nodetest.NoRisk)
			c.ExpectEqualReplicas()
			if fenced := len(orders[c.Nodes[0]]) + len(orders[c.Nodes[1]]); fenced > 0 {
				t.Errorf("the nodes have fenced %d times, want never", fenced)
			}

			c.Kill(c.Other(affected))
			c.MustRead(mounted, "before", []byte("kept"))
			c.MustRead(mounted, "after", []byte("kept"))
		})
	}
}

// TestPairStartsWithoutDisk has both nodes of a pair lose power, and a disk stay away. The other
// copy may be outdated, for all that its node knows.
func TestPairStartsWithoutDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		options := nodetest.Options{Roles: []cluster.Role{cluster.RoleData, cluster.RoleData}}
		c := newFastCluster(t, options, "a", "b")
		c.FormPair(false /* devicesHang */)
		c.MustWrite(c.Mount("4.1", "/data"), "f", []byte("kept"))
		c.AwaitStatus(c.Nodes[0], nodetest.NoRisk)

		for _, n := range c.Nodes {
			c.Kill(n)
		}
		c.Must(os.Remove(filepath.Join(fast(c.Nodes[1]), datadir.DiskMark)))
		for _, n := range c.Nodes {
			c.Start(n)
		}

		status := c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool {
			return strings.Contains(strings.Join(s.Warnings(), "\n"), "cannot tell whether its copy of volume v")
		})
		t.Log(strings.Join(status.Warnings(), "\n"))
		if status.Volumes[0].Serving {
			t.Error("the volume is served from a copy that may be outdated")
		}
	})
}

// TestPairSurvivorRestarts has a node restart by itself after it was alone with one volume.
func TestPairSurvivorRestarts(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		options := nodetest.Options{Roles: []cluster.Role{cluster.RoleData, cluster.RoleData}}
		c := newFastCluster(t, options, "a", "b")
		c.FormPair(false /* devicesHang */)
		survivor, other := c.Nodes[0], c.Nodes[1]
		mounted := c.Mount("4.1", "/data")
		c.AwaitStatus(survivor, nodetest.NoRisk)

		c.Must(os.Remove(filepath.Join(fast(other), datadir.DiskMark)))
		c.AwaitEvent("is continuing alone with volume v")
		c.MustWrite(mounted, "f", []byte("kept"))

		c.Kill(survivor)
		c.Kill(other)
		c.Start(survivor)
		awaitAlertText(c, "pair-behind", "")

		c.Start(other)
		c.MustRead(mounted, "f", []byte("kept"))
	})
}

// A copy that was in sync a moment before it lost its files must not pass for slightly behind.
func TestEmptiedCopyDoesNotCount(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newFastCluster(t, nodetest.Options{}, "a", "b", "c")
		c.AwaitInSync(3)
		leader, emptied := c.Nodes[0], c.Nodes[2]
		c.Transfer(leader)
		mounted := c.Mount("4.1", "/data")
		c.AwaitStatus(leader, func(s *api.Status) bool { return len(s.Alerts) == 0 })

		c.Kill(emptied)
		c.MustWrite(mounted, "f", []byte("meanwhile"))
		c.Must(os.RemoveAll(fast(emptied)))
		c.Must(os.Mkdir(fast(emptied), 0o700))
		c.Must(os.WriteFile(filepath.Join(fast(emptied), datadir.NewDisk), nil, 0o600))
		c.Start(emptied)

		status := c.AwaitStatus(leader, func(s *api.Status) bool { return s.Volume("v").Safety == api.SafetyFull })
		for _, replica := range status.Volume("v").Replicas {
			if !replica.InSync {
				t.Errorf("the volume counts as safe with the copy %+v", replica)
			}
		}
	})
}
