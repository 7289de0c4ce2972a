package damage

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// TestDamagedLeaderWithoutSuccessor has one follower with the log but no state, and one with an old
// state but no log. Together they have everything that the leader cannot send.
func TestDamagedLeaderWithoutSuccessor(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("4.1", "/data")
		outrunLog(c, client)
		c.AwaitInSync(3)

		// A leader keeps a longer log for an absent member than a follower does.
		stateless := c.Leader()
		behind := c.Other(stateless)
		c.MustStop(behind)
		damaged := c.Other(stateless)
		_, before, err := c.View(damaged)
		if err != nil {
			t.Fatal(err)
		}

		content := nodetest.RandomText(t, 300)
		c.MustWrite(client, "victim", []byte(content))
		nodetest.Await(t, func() bool {
			c.MustWrite(client, "filler", make([]byte, 64<<10))
			_, v, err := c.View(damaged)
			return err == nil && v.Raft.First > before.Raft.Last+2
		}, func() string { return "the log is not truncated" })
		c.AwaitInSync(2)

		c.Kill(stateless)
		if err := os.RemoveAll(filepath.Join(nodetest.VolumeDir(t, stateless), nodetest.StoreDir)); err != nil {
			t.Fatal(err)
		}
		c.MustStop(damaged)
		damageMetadata(t, damaged, content)

		c.Start(damaged)
		c.Start(stateless)
		if leader := c.Leader(); leader != damaged {
			t.Fatalf("node %s serves without a state, want node %s", leader.Name, damaged.Name)
		}

		c.Start(behind)
		c.AwaitAutomaticRebuild(damaged)
		c.MustRead(client, "victim", []byte(content))
	})
}

// TestFaultDuringRebuild harms the new replica while it is fetching its data.
func TestFaultDuringRebuild(t *testing.T) {
	faults := map[string]func(t *testing.T, c *nodetest.Cluster, n *nodetest.Node){
		"damaged": func(t *testing.T, c *nodetest.Cluster, n *nodetest.Node) {
			garble(t, n, "log/*", 12)
			c.Start(n)
			c.AwaitAutomaticRebuild(n)
		},
		"lost": func(t *testing.T, c *nodetest.Cluster, n *nodetest.Node) {
			if err := os.RemoveAll(nodetest.VolumeDir(t, n)); err != nil {
				t.Fatal(err)
			}
			c.Start(n)
			c.AwaitVolume("a new voter", func(v *api.VolumeStatus) bool {
				replica := replicaOf(v, n)
				return replica.InSync && !replica.Learner
			})
		},
		"rolled back": func(t *testing.T, c *nodetest.Cluster, n *nodetest.Node) {
			image := filepath.Join(c.Dir, "image")
			nodetest.MustCopyDir(t, n.Dir, image)
			c.Start(n)
			c.AwaitInSync(3)
			time.Sleep(time.Second)

			c.MustStop(n)
			nodetest.MustCopyDir(t, image, n.Dir)
			c.Start(n)
		},
	}

	for name, fault := range faults {
		nodetest.Subtest(t, name, func(t *testing.T) {
			c := nodetest.NewWithVolume(t, nodetest.Options{Extra: "    rebuild_rate: 1MiB\n"})
			client := mountLarge(c, "4.1")
			c.MustWrite(client, "f", seed.Bytes(t, 12<<20))
			outrunLog(c, client)
			c.AwaitInSync(3)

			n := c.Other(c.Leader())
			c.MustDo(cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: n.Name}})
			c.AwaitVolume("a rebuild", func(v *api.VolumeStatus) bool {
				replica := replicaOf(v, n)
				return replica.Learner && replica.MissingBytes > 0
			})
			c.MustWrite(client, "g", seed.Bytes(t, 20<<10))
			c.MustStop(n)
			fault(t, c, n)

			c.AwaitInSync(3)
			c.AwaitVolume("three copies", func(v *api.VolumeStatus) bool { return v.Safety == api.SafetyFull })
			c.ExpectEqualReplicas()
		})
	}
}
