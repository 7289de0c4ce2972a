package alerts

import (
	"fmt"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

func TestAlertsOnLostMajorityOfCopies(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Extra: "    copies: 2\n    nodes: [a, b]\n"})
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
		c.AwaitInSync(2)
		leader := c.Leader()
		follower := c.Other(leader)

		// Until an election has had its time, this looks like any other failover.
		c.Kill(leader)
		c.ExpectAlert(follower, "volume-takeover")
		c.ExpectAlert(follower, "volume-down")
	})
}

func TestAlertsOnLostNewestCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.TwoAndWitness})
		newest, older := c.Nodes[0], c.Nodes[1]

		c.MustStop(older)
		c.MustWrite(c.Mount("3", "/data"), "f", []byte("on one disk"))
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: newest.Name, Zone: new("rack")}})
		c.MustStop(newest)

		c.Start(older)
		c.ExpectAlert(older, "newest-data-away")
		c.ExpectAlert(older, "no-quorum")
	})
}

func TestAlertsOnMissingFiles(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		// The copies of a volume that has had other members do not recover by themselves.
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode})
		c.Join(c.NewNode("b"), cluster.RoleData, "")
		c.Join(c.NewNode("c"), cluster.RoleData, "")
		c.AwaitInSync(3)
		loseFiles := func(n *nodetest.Node) {
			c.MustStop(n)
			nodetest.TakeFiles(t, n)
			c.Start(n)
		}

		loseFiles(c.Nodes[0])
		c.ExpectAlert(c.Nodes[2], "replica-files-gone")

		loseFiles(c.Nodes[1])
		c.ExpectAlert(c.Nodes[2], "files-gone")
	})
}

// TestAlertsOnRolledBackMajority restores images of two nodes, which then continue without the
// writes that the third still has.
func TestAlertsOnRolledBackMajority(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		ahead, restored := c.Nodes[0], c.Nodes[1:]
		c.Kill(c.Nodes...)
		for _, n := range restored {
			nodetest.MustCopyDir(t, n.Dir, n.Dir+".image")
		}

		c.Start(c.Nodes...)
		c.AwaitInSync(3)
		client := c.Mount("3", "/data")
		for i := range 50 {
			c.MustWrite(client, fmt.Sprint(i), []byte("acknowledged"))
		}
		c.AwaitInSync(3)
		time.Sleep(time.Second) // followers apply entries lazily
		c.Kill(restored...)
		c.MustStop(ahead)

		// Two histories can be told apart only by their terms, so the new one gets more elections.
		for _, n := range restored {
			nodetest.MustCopyDir(t, n.Dir+".image", n.Dir)
		}
		for range 4 {
			c.Kill(restored...)
			c.Start(restored...)
			c.AwaitInSync(2)
			c.AwaitStatus(restored[0], func(s *api.Status) bool { return s.Quorum.Serving })
		}

		c.Start(ahead)
		c.ExpectAlert(ahead, "replica-ahead", "holdfast backup run v", "--as-is")
	})
}

func TestAlertsOnHangingWrites(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, hanging := nodetest.NewClusterOnHangingDisks(t, nil)
		client := c.Mount("3", "/data")
		leader := c.Leader()

		release := hanging.Hang(c.Other(leader), false /* reads */, true /* writes */)
		defer release()
		c.MustWrite(client, "f", []byte("on two disks"))
		c.ExpectAlert(leader, "disk-hangs")
	})
}

// TestAlertsOnHangingReads uses a single node, so that no other can take over.
func TestAlertsOnHangingReads(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, hanging := nodetest.NewClusterOnHangingDisks(t, nodetest.OneDataNode)
		ctx := c.Context()
		client := c.Mount("3", "/data")
		c.MustWrite(client, "f", seed.Bytes(t, 300<<10))
		file, err := client.Open(ctx, client.Root(), "f", nfsclient.OpenOptions{Read: true})
		c.Must(err)

		release := hanging.Hang(c.Nodes[0], true /* reads */, false /* writes */)
		defer release()
		read := make(chan error, 1)
		go func() {
			_, _, err := file.Read(ctx, make([]byte, 300<<10), 0)
			read <- err
		}()
		c.ExpectAlert(c.Nodes[0], "requests-wait")

		release()
		c.Must(<-read)
	})
}
