package disks

import (
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/test/nodetest"
)

// TestDiskMoveAwaitsHungCopy hangs the disk of one of three copies while its node keeps running.
// The volume then needs both other copies, so neither may stop, for a standby or for a move.
func TestDiskMoveAwaitsHungCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, disks := nodetest.NewClusterOnHangingDisks(t, nil /* roles */)
		for _, n := range c.Nodes {
			c.MustStop(n)
			addFastDisk(t, n)
			c.Start(n)
		}
		c.AwaitInSync(3)
		mounted := c.Mount("4.1", "/data")
		first, second, hung := c.Nodes[0], c.Nodes[1], c.Nodes[2]

		release := disks.Hang(hung, true /* reads */, true /* writes */)
		defer release()
		c.MustWrite(mounted, "f", []byte("data"))
		time.Sleep(10 * time.Second)

		_, err := api.OpStandby.CallNamed(c.Context(), first.API().Conn, first.Name, api.StandbyRequest{})
		if err == nil || !strings.Contains(err.Error(), "no node could serve v") {
			t.Fatalf("standby: got %v, want a refusal", err)
		}

		c.Must(setDisk(c, "fast", false /* force */))
		time.Sleep(time.Minute)
		status, err := first.API().Status(c.Context(), false /* local */)
		c.Must(err)
		for _, n := range []*nodetest.Node{first, second} {
			if status.Volume("v").DiskOn(n.Name) != "" {
				t.Fatalf("the copy on node %s has moved, want it to wait for node %s", n.Name, hung.Name)
			}
			nodetest.AwaitFiles(t, 1, n.Dir, datadir.Volumes, "*")
		}
		if move := status.NodeNamed(first.Name).MoveOf("v"); move == nil || !strings.Contains(move.Problem, "node c") {
			t.Errorf("got the move %+v, want it to name node c", move)
		}

		release()
		awaitMoved(c, t, "fast")
		c.MustRead(mounted, "f", []byte("data"))
	})
}

// TestDiskMoveInPair moves two healthy copies, neither of which is a majority by itself.
func TestDiskMoveInPair(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newMovingCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData, cluster.RoleData}})
		c.FormPair(false /* devicesHang */)
		c.AwaitStatus(c.Nodes[0], nodetest.NoRisk)
		mounted := c.Mount("4.1", "/data")
		c.MustWrite(mounted, "f", []byte("data"))

		c.Must(setDisk(c, "fast", false /* force */))
		awaitMoved(c, t, "fast")
		c.MustRead(mounted, "f", []byte("data"))
	})
}
