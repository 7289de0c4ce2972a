package damage

import (
	"bytes"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// keepOn configures the volume to have its copies on exactly the given nodes.
func keepOn(c *nodetest.Cluster, nodes ...string) {
	spec := c.Spec()
	spec.Nodes = nodes
	spec.Copies = len(nodes)
	c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
}

func replicaNodes(c *nodetest.Cluster) int {
	state, err := c.Leader().API().State(c.Context())
	c.Must(err)
	return len(state.Volume("v").ReplicaNodes())
}

func awaitReplicaNodes(c *nodetest.Cluster, count int) {
	c.T.Helper()
	c.AwaitVolume("the removal of copies", func(*api.VolumeStatus) bool { return replicaNodes(c) == count })
	time.Sleep(5 * time.Second) // the nodes delete their files
}

// TestLastGoodCopyLeaves removes the only copy that has a block intact, which no node knows.
func TestLastGoodCopyLeaves(t *testing.T) {
	for _, how := range []string{"a", "a b", "remove", "replace", "move", "down"} {
		nodetest.Subtest(t, how, func(t *testing.T) {
			c := nodetest.NewWithVolume(t, nodetest.Options{})
			client := c.Mount("3", "/data")
			data := seed.Bytes(t, 64<<10)
			c.MustWrite(client, "f", data)
			c.AwaitInSync(3)
			rot(t, c.Nodes[0], data, 8192)
			rot(t, c.Nodes[1], data, 8192)

			switch how {
			case "remove":
				_, err := c.Nodes[0].API().RemoveNode(c.Context(), "c", api.RemoveNodeOptions{Force: true})
				c.Must(err)
				_ = c.Stop(c.Nodes[2]) // it may have noticed its removal
			case "replace", "move":
				// The new copy comes from a snapshot, not from the log, which has the block intact.
				outrunLog(c, client)
				if how == "replace" {
					c.Join(c.NewNode("d"), cluster.RoleData, "c")
				} else {
					c.Join(c.NewNode("d"), cluster.RoleData, "")
					keepOn(c, "a", "b", "d")
				}
				c.AwaitVolume("a copy on d", func(v *api.VolumeStatus) bool { return replicaOf(v, c.Nodes[3]).InSync })
				awaitReplicaNodes(c, 3)
				_ = c.Stop(c.Nodes[2]) // it may have noticed its removal
			case "down":
				c.MustStop(c.Nodes[2])
				keepOn(c, "a", "b")
				early := c.AwaitVolume("a reason", func(v *api.VolumeStatus) bool {
					return strings.Contains(v.Check, "node c may have data")
				})
				if strings.Contains(early.Check, "--force") {
					t.Errorf("the status says %q, want no advice to --force while the node may be restarting",
						early.Check)
				}

				time.Sleep(time.Minute)
				c.AwaitVolume("a way out", func(v *api.VolumeStatus) bool {
					return strings.Contains(v.Check, "node remove c --force")
				})
				c.Start(c.Nodes[2])
				awaitReplicaNodes(c, 2)
			default:
				keepOn(c, strings.Fields(how)...)
				awaitReplicaNodes(c, len(strings.Fields(how)))
			}

			c.MustRead(client, "f", data)
			result, err := c.Leader().API().Check(c.Context(), "v")
			repaired := slices.ContainsFunc(result.Replicas, func(r api.ReplicaDigest) bool {
				return r.RepairedBytes > 0
			})
			if err != nil || !result.Equal || repaired {
				t.Errorf("Check: got %+v, %v, want equal copies with nothing left to repair", result, err)
			}
		})
	}
}

// TestIncompleteCopyRemains keeps a complete copy until the remaining follower has all file data.
func TestIncompleteCopyRemains(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Extra: "    rebuild_rate: 1MiB\n"})
		client := mountLarge(c, "3")
		b := c.Nodes[1]
		c.MustStop(b)
		c.MustWrite(client, "f", seed.Bytes(t, 16<<20))
		outrunLog(c, client)

		c.Start(b)
		c.AwaitVolume("an incomplete voter", func(v *api.VolumeStatus) bool { return replicaOf(v, b).MissingBytes > 0 })

		keepOn(c, "a", "b")
		volume := c.AwaitVolume("two copies", func(*api.VolumeStatus) bool { return replicaNodes(c) == 2 })
		if replica := replicaOf(&volume, b); replica.MissingBytes > 0 {
			t.Errorf("a complete copy was given up for %+v, want no missing bytes", replica)
		}
	})
}

// TestDamagedCopyRemains asks for a single copy on a node whose metadata has unnoticed damage.
func TestDamagedCopyRemains(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{})
		damaged := newDamagedCluster(c, "3", theContent, func(*damagedCluster) {})

		keepOn(c, damaged.bad.Name)
		c.AwaitVolume("a reason", func(v *api.VolumeStatus) bool {
			return strings.Contains(v.Check, "which would remain, is damaged")
		})
		c.MustRead(damaged.client, damaged.victim, []byte(damaged.content[damaged.victim]))
		if got := replicaNodes(c); got != 3 {
			t.Errorf("an intact copy was removed: %d remain, want 3", got)
		}

		keepOn(c, c.Other(damaged.bad).Name)
		awaitReplicaNodes(c, 1)
		c.MustRead(damaged.client, damaged.victim, []byte(damaged.content[damaged.victim]))
	})
}

// alterMetadata changes a text in a node's records, so that its copy differs without being damaged.
func alterMetadata(c *nodetest.Cluster, target *nodetest.Node, from, to string) {
	c.MustStop(target)
	dirs, err := filepath.Glob(filepath.Join(target.Dir, datadir.Volumes, "v-*", nodetest.StoreDir, "meta", "db-*"))
	c.Must(err)
	db, err := pebble.Open(dirs[0], &pebble.Options{DisableWAL: true, Logger: quietLogger{}})
	c.Must(err)

	records, err := db.NewIter(nil)
	c.Must(err)
	for records.First(); records.Valid(); records.Next() {
		altered := bytes.ReplaceAll(records.Value(), []byte(from), []byte(to))
		c.Must(db.Set(records.Key(), altered, pebble.NoSync))
	}

	c.Must(records.Close())
	c.Must(db.Flush())
	c.Must(db.Close())
	c.Start(target)
	c.AwaitInSync(3)
}

// TestWrongMajority discards two wrong copies, which can only be named one at a time.
func TestWrongMajority(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		c.MustWrite(c.Mount("3", "/data"), "f", []byte("right content"))
		c.AwaitInSync(3)
		for _, n := range c.Nodes[1:] {
			alterMetadata(c, n, "right content", "wrong content")
		}
		c.Transfer(c.Nodes[0])

		for _, wrong := range []string{"b", "c"} {
			res, err := c.Nodes[0].API().Repair(c.Context(), "v", api.RepairRequest{Wrong: wrong, Discard: true})
			wantEqual := wrong == "c"
			if err != nil || res.Check.Equal != wantEqual {
				t.Fatalf("discarding the copy on %s: got %+v, %v, want Equal = %t", wrong, res, err, wantEqual)
			}
		}
		c.MustRead(c.Mount("3", "/data"), "f", []byte("right content"))
	})
}

// TestWrongSourceOfMove moves a volume so that all remaining copies would come from a wrong one.
func TestWrongSourceOfMove(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("3", "/data")
		a := c.Nodes[0]
		c.MustWrite(client, "f", []byte("right content"))
		outrunLog(c, client)
		alterMetadata(c, a, "right content", "wrong content")
		c.Transfer(a)

		c.Join(c.NewNode("d"), cluster.RoleData, "")
		keepOn(c, "a", "d")
		c.AwaitVolume("a reason", func(v *api.VolumeStatus) bool {
			return strings.Contains(v.Check, "differ: undo the change")
		})

		keepOn(c, "a", "b", "c")
		c.AwaitInSync(3)
		_, err := a.API().Repair(c.Context(), "v", api.RepairRequest{Wrong: "a"})
		c.Must(err)

		keepOn(c, "a", "d")
		awaitReplicaNodes(c, 2)
		c.MustRead(client, "f", []byte("right content"))
	})
}

// TestHungCopyLeaves removes a copy whose node responds, but whose disk does not.
func TestHungCopyLeaves(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, hanging := nodetest.NewClusterOnHangingDisks(t, nil)
		c.Transfer(c.Nodes[0])
		client := c.Mount("3", "/data")

		release := hanging.Hang(c.Nodes[2], false /* reads */, true /* writes */)
		defer release()
		c.MustWrite(client, "f", seed.Bytes(t, 64<<10))
		keepOn(c, "a", "b")
		time.Sleep(time.Minute)
		awaitReplicaNodes(c, 2)
	})
}
