package node_test

import (
	"bytes"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

func (c *testCluster) keepOn(nodes ...string) {
	spec := c.Spec()
	spec.Nodes = nodes
	spec.Copies = len(nodes)
	c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
}

func (c *testCluster) replicaNodes() int {
	s, err := c.Leader().API().State(c.Context())
	c.Must(err)
	return len(s.Volume("v").ReplicaNodes())
}

func (c *testCluster) awaitReplicaNodes(count int) {
	c.T.Helper()
	c.awaitVolume("the removal of copies", func(*api.VolumeStatus) bool { return c.replicaNodes() == count })
	time.Sleep(5 * time.Second) // the nodes delete their files
}

// TestLastGoodCopyLeaves removes the only copy that has a block intact, which no node knows.
func TestLastGoodCopyLeaves(t *testing.T) {
	for _, how := range []string{"a", "a b", "remove", "replace", "move", "down"} {
		nodetest.Subtest(t, how, func(t *testing.T) {
			c := newCluster(t, nodetest.Options{}).startAll()
			cl := c.Mount("3", "/data")
			data := seed.Bytes(t, 64<<10)
			c.MustWrite(cl, "f", data)
			c.InSync(3)
			rot(t, c.Nodes[0], data, 8192)
			rot(t, c.Nodes[1], data, 8192)
			switch how {
			case "remove":
				_, err := c.Nodes[0].API().RemoveNode(c.Context(), "c", api.RemoveNodeOptions{Force: true})
				c.Must(err)
				_ = c.Stop(c.Nodes[2]) // it may have noticed its removal
			case "replace", "move":
				// The new copy comes from a snapshot, not from the log, which has the block intact.
				c.outrunLog(cl)
				if how == "replace" {
					c.Join(c.NewNode("d"), cluster.RoleData, "c")
				} else {
					c.Join(c.NewNode("d"), cluster.RoleData, "")
					c.keepOn("a", "b", "d")
				}
				c.awaitVolume("a copy on d", func(v *api.VolumeStatus) bool { return replicaOf(v, c.Nodes[3]).InSync })
				c.awaitReplicaNodes(3)
				_ = c.Stop(c.Nodes[2]) // it may have noticed its removal
			case "down":
				c.MustStop(c.Nodes[2])
				c.keepOn("a", "b")
				early := c.awaitVolume("a reason", func(v *api.VolumeStatus) bool { return strings.Contains(v.Check, "node c may have data") })
				if strings.Contains(early.Check, "--force") {
					t.Errorf("a node that may be restarting is to be given up: %s", early.Check)
				}

				time.Sleep(time.Minute)
				c.awaitVolume("a way out", func(v *api.VolumeStatus) bool {
					return strings.Contains(v.Check, "node remove c --force")
				})
				c.Start(c.Nodes[2])
				c.awaitReplicaNodes(2)
			default:
				c.keepOn(strings.Fields(how)...)
				c.awaitReplicaNodes(len(strings.Fields(how)))
			}
			c.MustRead(cl, "f", data)
			res, err := c.Leader().API().Check(c.Context(), "v")
			if err != nil || !res.Equal || slices.ContainsFunc(res.Replicas, func(r api.ReplicaDigest) bool { return r.RepairedBytes > 0 }) {
				t.Errorf("the remaining copies: %+v, %v", res, err)
			}
		})
	}
}

// TestIncompleteCopyRemains keeps a complete copy until the remaining follower has all file data.
func TestIncompleteCopyRemains(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Extra: "    rebuild_rate: 1MiB\n"}).startAll()
		cl, b := c.mountLarge("3"), c.Nodes[1]
		c.MustStop(b)
		c.MustWrite(cl, "f", seed.Bytes(t, 16<<20))
		c.outrunLog(cl)
		c.Start(b)
		c.awaitVolume("an incomplete voter", func(v *api.VolumeStatus) bool { return replicaOf(v, b).MissingBytes > 0 })
		c.keepOn("a", "b")
		if v := c.awaitVolume("two copies", func(*api.VolumeStatus) bool { return c.replicaNodes() == 2 }); replicaOf(&v, b).MissingBytes > 0 {
			t.Errorf("a complete copy was given up for %+v", replicaOf(&v, b))
		}
	})
}

// TestDamagedCopyRemains asks for a single copy on a node whose metadata has unnoticed damage.
func TestDamagedCopyRemains(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{})
		r := newDamagedCluster(c, "3", func(r *damagedCluster) string { return r.content[r.victim] }, func(*damagedCluster) {})
		c.keepOn(r.bad.Name)
		c.awaitVolume("a reason", func(v *api.VolumeStatus) bool { return strings.Contains(v.Check, "which would remain, is damaged") })
		c.MustRead(r.cl, r.victim, []byte(r.content[r.victim]))
		if c.replicaNodes() != 3 {
			t.Error("an intact copy was removed")
		}
		c.keepOn(c.Other(r.bad).Name)
		c.awaitReplicaNodes(1)
		c.MustRead(r.cl, r.victim, []byte(r.content[r.victim]))
	})
}

// alterMetadata changes a text in a node's records, so that its copy differs without being damaged.
func (c *testCluster) alterMetadata(n *nodetest.Node, from, to string) {
	c.MustStop(n)
	dirs, err := filepath.Glob(filepath.Join(n.Dir, datadir.Volumes, "v-*", storeDir, "meta", "db-*"))
	c.Must(err)
	db, err := pebble.Open(dirs[0], &pebble.Options{DisableWAL: true, Logger: quietLogger{}})
	c.Must(err)
	records, err := db.NewIter(nil)
	c.Must(err)
	for records.First(); records.Valid(); records.Next() {
		c.Must(db.Set(records.Key(), bytes.ReplaceAll(records.Value(), []byte(from), []byte(to)), pebble.NoSync))
	}
	c.Must(errors.Join(records.Close(), db.Flush(), db.Close()))
	c.Start(n)
	c.InSync(3)
}

// TestWrongMajority discards two wrong copies, which can only be named one at a time.
func TestWrongMajority(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		c.MustWrite(c.Mount("3", "/data"), "f", []byte("right content"))
		c.InSync(3)
		for _, n := range c.Nodes[1:] {
			c.alterMetadata(n, "right content", "wrong content")
		}
		c.Transfer(c.Nodes[0])
		for _, wrong := range []string{"b", "c"} {
			res, err := c.Nodes[0].API().Repair(c.Context(), "v", api.RepairRequest{Wrong: wrong, Discard: true})
			if err != nil || res.Check.Equal != (wrong == "c") {
				t.Fatalf("discarding the copy on %s: %+v, %v", wrong, res, err)
			}
		}
		c.MustRead(c.Mount("3", "/data"), "f", []byte("right content"))
	})
}

// TestWrongSourceOfMove moves a volume so that all remaining copies would come from a wrong one.
func TestWrongSourceOfMove(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		cl, a := c.Mount("3", "/data"), c.Nodes[0]
		c.MustWrite(cl, "f", []byte("right content"))
		c.outrunLog(cl)
		c.alterMetadata(a, "right content", "wrong content")
		c.Transfer(a)
		c.Join(c.NewNode("d"), cluster.RoleData, "")
		c.keepOn("a", "d")
		c.awaitVolume("a reason", func(v *api.VolumeStatus) bool { return strings.Contains(v.Check, "differ: undo the change") })
		c.keepOn("a", "b", "c")
		c.InSync(3)
		_, err := a.API().Repair(c.Context(), "v", api.RepairRequest{Wrong: "a"})
		c.Must(err)
		c.keepOn("a", "d")
		c.awaitReplicaNodes(2)
		c.MustRead(cl, "f", []byte("right content"))
	})
}

// TestHungCopyLeaves removes a copy whose node responds, but whose disk does not.
func TestHungCopyLeaves(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		d := &disks{hung: map[string]hang{}}
		tuned := nodetest.SmallLogs
		tuned.Store = func(dir string, st store.Store) store.Store { return diskStore{st, d, dir} }
		c := newCluster(t, nodetest.Options{Tuning: tuned}).startAll()
		c.Transfer(c.Nodes[0])
		cl := c.Mount("3", "/data")
		defer d.hang(c.Nodes[2], false, true)()
		c.MustWrite(cl, "f", seed.Bytes(t, 64<<10))
		c.keepOn("a", "b")
		time.Sleep(time.Minute)
		c.awaitReplicaNodes(2)
	})
}
