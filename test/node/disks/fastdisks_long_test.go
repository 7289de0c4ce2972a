//go:build long

package disks

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/wal"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// TestFastPartLost takes a fast part away in several ways, and follows the advice of the status.
func TestFastPartLost(t *testing.T) {
	// Each case begins with the node stopped, an empty directory at Node.Fast, the real fast part
	// next to it with the suffix ".away", and an earlier state of it with the suffix ".old".
	mount := func(c *nodetest.Cluster, n *nodetest.Node, suffix string) {
		c.Must(os.RemoveAll(n.Fast))
		c.Must(os.Rename(n.Fast+suffix, n.Fast))
	}
	for name, lose := range map[string]func(*testing.T, *nodetest.Cluster, *nodetest.Node){
		"unmounted, then another node's": func(t *testing.T, c *nodetest.Cluster, n *nodetest.Node) {
			c.Start(n)
			awaitFailedDisk(c, "the fast part "+n.Fast+" of node c")
			c.MustStop(n)
			nodetest.AwaitFiles(t, 0, n.Fast, "*")

			c.Must(os.Link(filepath.Join(c.Nodes[0].Fast, datadir.DiskMark), filepath.Join(n.Fast, datadir.DiskMark)))
			c.Start(n)
			awaitFailedDisk(c, "belongs to another node")
			c.MustStop(n)
			mount(c, n, ".away")
			c.Start(n)
			nodetest.AwaitFiles(t, 0, n.Dir, datadir.Kept, "*")
		},
		"mounted elsewhere": func(_ *testing.T, c *nodetest.Cluster, n *nodetest.Node) {
			n.Fast += ".away"
			n.Configure()
			c.Start(n)
		},
		"replaced": func(_ *testing.T, c *nodetest.Cluster, n *nodetest.Node) {
			c.Must(os.WriteFile(filepath.Join(n.Fast, datadir.NewDisk), nil, 0o600))
			c.Start(n)
			c.AwaitAutomaticRebuild(n)
		},
		"rolled back": func(_ *testing.T, c *nodetest.Cluster, n *nodetest.Node) {
			mount(c, n, ".old")
			c.Start(n)
			c.AwaitLogged(n, "its two parts do not match")
			c.AwaitAutomaticRebuild(n)
			awaitAlertText(c, "copies-kept", filepath.Join(n.Fast, datadir.FastParts))
		},
		"given up": func(t *testing.T, c *nodetest.Cluster, n *nodetest.Node) {
			n.Fast = ""
			n.Configure()
			c.Start(n)
			awaitAlertText(c, "replica-damaged", "mount that disk")
			copies, err := peerapi.OpCopies.Call(c.Context(), n.API().Conn, api.None{})
			if err != nil || len(copies) != 1 || !copies[0].Unopened {
				t.Errorf("a recovery would learn of the copies %+v (%v), want one that is unopened", copies, err)
			}

			c.RebuildCopy(n)
			c.AwaitEvent("It cannot be read without its fast part")
		},
		"the large part instead": func(_ *testing.T, c *nodetest.Cluster, n *nodetest.Node) {
			mount(c, n, ".away")
			c.Must(os.RemoveAll(filepath.Join(n.Dir, datadir.Volumes)))
			c.Start(n)
			awaitAlertText(c, "copies-kept", filepath.Join(n.Fast, datadir.FastParts))
		},
	} {
		t.Run(name, func(t *testing.T) {
			nodetest.Run(t, func(t *testing.T) {
				c := nodetest.NewWithVolume(t, nodetest.Options{Fast: true})
				affected := c.Nodes[2]
				c.AwaitInSync(3)
				synctest.Wait()
				c.Must(nodetest.CopyDir(affected.Fast, affected.Fast+".old"))
				c.MustWrite(c.Mount("4.1", "/data"), "f", []byte(nodetest.RandomText(t, 20<<10)))

				c.MustStop(affected)
				c.Must(os.Rename(affected.Fast, affected.Fast+".away"))
				c.Must(os.Mkdir(affected.Fast, 0o700))
				lose(t, c, affected)
				c.AwaitInSync(3)
				c.ExpectEqualReplicas()
			})
		})
	}
}

// unflushedStore fails to flush its metadata when told to.
type unflushedStore struct {
	store.Store
	failure func() error
}

func (s unflushedStore) FlushMeta(ctx context.Context) error {
	if err := s.failure(); err != nil {
		return err
	}
	return s.Store.FlushMeta(ctx)
}

// TestFastPartFails fails a sync on the leader's fast part. Its data directory stays in use.
func TestFastPartFails(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var broken atomic.Value // the data directory whose fast part fails its next sync
		tune := nodetest.SmallLogs
		tune.Store = func(dir, _ string, st store.Store) store.Store {
			return unflushedStore{st, func() error {
				if !broken.CompareAndSwap(dir, "") {
					return nil
				}
				return &os.PathError{
					Op:   "sync",
					Path: filepath.Join(dir+"-ssd", datadir.FastParts, "x"),
					Err:  syscall.EIO,
				}
			}}
		}
		c := nodetest.NewWithVolume(t, nodetest.Options{Fast: true, Tuning: tune})
		bad := c.Leader()
		mounted := c.Mount("4.1", "/data")

		broken.Store(bad.Dir)
		content := []byte(nodetest.RandomText(t, 256<<10))
		nodetest.Await(t, func() bool {
			c.MustWrite(mounted, "f", content)
			return broken.Load() == ""
		}, func() string { return "there is no checkpoint" })
		awaitFailedDisk(c, "the fast part "+bad.Fast)

		// A new copy does without the fast part until that is back.
		c.RebuildCopy(bad)
		c.AwaitInSync(3)
		nodetest.AwaitFiles(t, 1, bad.Dir, datadir.Volumes, "*", fastpart.LogDir)
		restartWithFast(c, bad, bad.Fast)
		nodetest.AwaitFiles(t, 0, bad.Dir, datadir.Volumes, "*", fastpart.LogDir)
		c.AwaitInSync(3)
		c.ExpectEqualReplicas()
	})
}

// TestFastPartInPair moves a copy of a pair without any fencing, and then replaces its SSD.
func TestFastPartInPair(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, orders := nodetest.NewPair(t, false /* devicesHang */)
		a, b := c.Nodes[0], c.Nodes[1]
		c.AwaitStatus(a, nodetest.NoRisk)
		restartWithFast(c, b, b.Dir+"-ssd")
		nodetest.AwaitFastPart(t, b)
		c.AwaitStatus(a, nodetest.NoRisk)
		if len(orders[a])+len(orders[b]) > 0 {
			t.Error("a node was fenced during the move, want none")
		}

		c.Must(os.Remove(filepath.Join(b.Fast, datadir.DiskMark)))
		awaitFailedDisk(c, "the fast part "+b.Fast)
		c.MustWrite(c.Mount("4.1", "/data"), "alone", []byte("kept"))
		c.MustStop(b)

		c.Must(os.RemoveAll(filepath.Join(b.Fast, datadir.FastParts)))
		c.Must(os.WriteFile(filepath.Join(b.Fast, datadir.NewDisk), nil, 0o600))
		c.Start(b)
		nodetest.AwaitFiles(t, 1, b.Dir, datadir.Kept, "*")
		c.AwaitInSync(2)
		c.ExpectEqualReplicas()
	})
}

// queueingLog takes so long to append, while slow is set, that further entries queue up.
type queueingLog struct {
	durable.Log
	slow *atomic.Bool
}

func (l queueingLog) Append(batch wal.Batch) error {
	if l.slow.Load() {
		time.Sleep(300 * time.Millisecond)
	}
	return l.Log.Append(batch)
}

// TestFastPartCatchesUp sends a follower more committed entries than one write holds, while its log
// is over its limit.
func TestFastPartCatchesUp(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var slow atomic.Bool
		var full atomic.Value // a directory
		tune := nodetest.SmallLogs
		tune.RetainBytes = 128 << 20
		tune.RetainMaxBytes = 128 << 20
		tune.Log = func(_ string, log durable.Log) durable.Log { return queueingLog{log, &slow} }
		tune.Space = func(dir string) (free, total uint64, err error) {
			if full.Load() == dir {
				return 48 << 20, 1 << 40, nil
			}
			return 1 << 40, 1 << 40, nil
		}
		c := nodetest.NewWithVolume(t, nodetest.Options{Fast: true, Tuning: tune})
		c.AwaitInSync(3)
		behind := c.Nodes[2]

		c.MustStop(behind)
		c.MustWrite(c.Mount("4.1", "/data"), "f", seed.Bytes(t, 48<<20))
		full.Store(behind.Dir)
		slow.Store(true)
		c.Start(behind)
		c.AwaitInSync(3)
		slow.Store(false)
	})
}

// TestFastPartAwaitsFencing keeps the survivor of a pair from restarting its copy for a move.
func TestFastPartAwaitsFencing(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, _ := nodetest.NewPair(t, true /* devicesHang */)
		a, b := c.Nodes[0], c.Nodes[1]
		c.AwaitStatus(a, nodetest.NoRisk)
		restartWithFast(c, b, b.Dir+"-ssd")
		c.AwaitStatus(b, nodetest.NoRisk)
		time.Sleep(time.Second)

		c.Kill(a)
		c.AwaitStatus(b, func(s *api.Status) bool {
			moves := s.NodeNamed(b.Name).Disks[0].Moves
			return len(moves) == 1 && moves[0].Problem == "waiting until the volume's other nodes are back"
		})
		time.Sleep(30 * time.Second)
		nodetest.AwaitFiles(t, 0, b.Dir, datadir.Volumes, "*", fastpart.Pointer)

		c.Start(a)
		nodetest.AwaitFastPart(t, b)
	})
}

// TestFastPartAwaitsMajority keeps a copy from restarting for a move while the volume needs it.
func TestFastPartAwaitsMajority(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		moving, absent := c.Nodes[0], c.Nodes[2]
		c.AwaitInSync(3)
		restartWithFast(c, moving, moving.Dir+"-ssd")

		c.MustStop(absent)
		c.AwaitStatus(moving, func(s *api.Status) bool {
			moves := s.NodeNamed(moving.Name).Disks[0].Moves
			return len(moves) == 1 && strings.Contains(moves[0].Problem, "node c is not responding")
		})
		nodetest.AwaitFiles(t, 0, moving.Dir, datadir.Volumes, "*", fastpart.Pointer)

		c.Start(absent)
		nodetest.AwaitFastPart(t, moving)
	})
}
