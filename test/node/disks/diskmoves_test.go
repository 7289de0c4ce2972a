package disks

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/storage/vfs"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// newMovingCluster starts a cluster whose volume is in the data directories, and whose nodes also
// have the disk named "fast".
func newMovingCluster(t *testing.T, options nodetest.Options) *nodetest.Cluster {
	t.Helper()
	options.Prepare = func(n *nodetest.Node) { addFastDisk(t, n) }
	return nodetest.NewWithVolume(t, options)
}

func setDisk(c *nodetest.Cluster, name string, force bool) error {
	spec := c.Spec()
	spec.Disk = name
	request := api.VolumeRequest{Spec: spec, Force: force}
	_, err := api.OpUpdateVolume.CallNamed(c.Context(), c.Nodes[0].API().Conn, "v", request)
	return err
}

// awaitMoved waits until all copies are on the named disk, and nothing is left of them elsewhere.
func awaitMoved(c *nodetest.Cluster, t *testing.T, name string) {
	t.Helper()
	c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool {
		v := s.Volume("v")
		return v != nil && v.Disk == name && len(v.MovingFrom) == 0
	})

	for _, n := range c.Nodes {
		from, to := n.Dir, fast(n)
		if name == "" || n.Role == cluster.RoleWitness {
			from, to = to, from
		}
		nodetest.AwaitFiles(t, 1, to, datadir.Volumes, "*")
		nodetest.AwaitFiles(t, 0, to, datadir.Kept, "*")
		nodetest.AwaitFiles(t, 0, to, datadir.Restored, "*")
		nodetest.AwaitFiles(t, 0, from, datadir.Volumes, "*")
		nodetest.AwaitFiles(t, 0, from, datadir.Trash, "*")
	}
}

// expectNoDamage fails the test if a node has needed another's data, which would hide a bad move.
func expectNoDamage(c *nodetest.Cluster) {
	c.T.Helper()
	c.ExpectEqualReplicas()
	check, err := api.OpCheck.CallNamed(c.Context(), c.Leader().API().Conn, "v", api.None{})
	c.Must(err)
	status, err := c.Leader().API().Status(c.Context(), false /* local */)
	c.Must(err)
	for _, scrub := range status.Volume("v").Scrubs {
		if scrub.RepairedBytes > 0 || !check.Equal {
			c.T.Errorf("got %+v and %+v, want equal copies that needed no repair", scrub, check)
		}
	}
}

func TestMoveToAnotherDisk(t *testing.T) {
	for name, options := range map[string]nodetest.Options{
		"three copies": {},
		"witness":      {Roles: nodetest.TwoAndWitness},
		"one copy":     {Roles: nodetest.OneDataNode},
		"fast part":    {Roles: nodetest.OneDataNode, Fast: true},
	} {
		nodetest.Subtest(t, name, func(t *testing.T) {
			c := newMovingCluster(t, options)
			mounted := c.Mount("4.1", "/data")
			files := map[string][]byte{}
			for _, size := range []int{100, 20 << 10, 3 << 20} {
				files[fmt.Sprint(size)] = seed.Bytes(t, size)
			}
			for name, content := range files {
				c.MustWrite(mounted, name, content)
			}

			waited := c.LongestWait(func() {
				c.Must(setDisk(c, "fast", false /* force */))
				awaitMoved(c, t, "fast")
			})
			if waited > nodetest.FailoverLimit {
				t.Errorf("the longest wait: got %v, want at most %v", waited, nodetest.FailoverLimit)
			}

			c.Kill(c.Nodes...)
			c.Start(c.Nodes...)
			c.AwaitInSync(len(c.Nodes))
			c.Must(setDisk(c, "", false /* force */))
			awaitMoved(c, t, "")
			for name, content := range files {
				c.MustRead(mounted, name, content)
			}
			expectNoDamage(c)
		})
	}
}

// TestCrashDuringDiskMove recreates what a crash leaves at each step. The directory that does not
// count lacks the last write.
func TestCrashDuringDiskMove(t *testing.T) {
	for _, step := range []string{"while copying", "before the switch", "after the switch"} {
		nodetest.Subtest(t, step, func(t *testing.T) {
			c := newMovingCluster(t, nodetest.Options{Roles: nodetest.OneDataNode})
			only := c.Nodes[0]
			mounted := c.Mount("4.1", "/data")
			source := filepath.Join(only.Dir, datadir.Volumes, "v-1")
			target := filepath.Join(fast(only), datadir.Volumes, "v-1")
			stale := filepath.Join(fast(only), "stale")

			c.MustStop(only)
			c.Must(nodetest.CopyDir(source, stale))
			c.Start(only)
			content := seed.Bytes(t, 100<<10)
			c.MustWrite(mounted, "last", content)
			c.Must(setDisk(c, "fast", false /* force */))
			c.Kill(only)

			groups, err := ledger.Load(vfs.OS(), only.Dir)
			c.Must(err)
			disk := &datadir.Dir{Path: fast(only)}
			switch step {
			case "while copying":
				c.Must(disk.MoveInto(stale, disk.Join(datadir.Restored, "v-1.x"+datadir.Unfinished)))
			case "before the switch":
				c.Must(disk.MoveInto(stale, target))
				c.Must(groups.Edit(1, func(entry *ledger.Entry) { entry.Leftover = new("fast") }))
			case "after the switch":
				c.Must(disk.MoveInto(source, target))
				c.Must(os.Rename(stale, source))
				c.Must(groups.Edit(1, func(entry *ledger.Entry) {
					entry.Disk = "fast"
					entry.Leftover = new("")
				}))
			}

			c.Start(only)
			awaitMoved(c, t, "fast")
			c.MustRead(mounted, "last", content)
		})
	}
}

// A move that does not fit is refused. If it is forced, the first node says why it waits, and the
// others wait for their turn.
func TestDiskMoveNeedsRoom(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const reserve = 64 << 20 // as in Spec
		var roomy atomic.Bool
		c := newMovingCluster(t, nodetest.Options{Tuning: nodetest.WithSpace(func(dir string) (uint64, uint64, error) {
			if strings.HasSuffix(dir, "a-fast") && !roomy.Load() {
				return reserve + 1<<20, 1 << 40, nil // enough only for an empty volume
			}
			return 1 << 40, 1 << 40, nil
		})})
		c.MustWrite(c.Mount("3", "/data"), "f", seed.Bytes(t, 2<<20))

		for disk, want := range map[string]string{"fast": "does not fit", "typo": "node disk add typo"} {
			if err := setDisk(c, disk, false /* force */); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("a move to %s: got %v, want an error with %q", disk, err, want)
			}
		}

		c.Must(setDisk(c, "fast", true /* force */))
		awaitAlertText(c, "not-in-effect", "do not fit")
		c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool {
			move := s.NodeNamed("c").MoveOf("v")
			return move != nil && strings.Contains(move.Progress(), "node a has moved")
		})
		roomy.Store(true)
		awaitMoved(c, t, "fast")
	})
}

// A copy whose disk is too full for it to open can still leave that disk.
func TestDiskMoveOfClosedCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var full atomic.Bool
		tuning := nodetest.WithSpace(func(dir string) (uint64, uint64, error) {
			if strings.HasSuffix(dir, "-fast") && full.Load() {
				return 0, 1 << 40, nil
			}
			return 1 << 40, 1 << 40, nil
		})
		c := newFastCluster(t, nodetest.Options{Roles: nodetest.OneDataNode, Tuning: tuning}, "a")
		mounted := c.Mount("3", "/data")
		content := seed.Bytes(t, 2<<20)
		c.MustWrite(mounted, "f", content)

		c.Kill(c.Nodes...)
		c.Must(os.RemoveAll(filepath.Join(c.Nodes[0].Dir+"-fast", "ballast")))
		full.Store(true)
		c.Start(c.Nodes...)
		c.AwaitLogged(c.Nodes[0], "failed to open this node's replica")

		c.Must(setDisk(c, "", false /* force */))
		awaitMoved(c, t, "")
		c.MustRead(mounted, "f", content)
	})
}
