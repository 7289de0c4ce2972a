package failover

import (
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
)

func warning(text string) func(s *api.Status) bool {
	return func(s *api.Status) bool { return strings.Contains(strings.Join(s.Warnings(), "\n"), text) }
}

// TestPairReplaces gives a lone node a new partner.
func TestPairReplaces(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, _ := nodetest.NewPair(t, false /* devicesHang */)
		a, b := c.Nodes[0], c.Nodes[1]
		c.AwaitStatus(a, nodetest.NoRisk)

		c.MustStop(b)
		c.AwaitStatus(a, warning("is running without"))
		c.MustWrite(c.Mount("4.1", "/data"), "alone", []byte("kept"))

		c.Forget(b)
		next := c.NewNode("c")
		c.Join(next, cluster.RoleData, b.Name)
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: next.Name, Fence: &config.Fence{Agent: "fence_test"}}})
		nodetest.FakeFence(t, next, false /* hangs */)
		c.AwaitStatus(next, func(s *api.Status) bool { return s.Quorum.Pair && nodetest.NoRisk(s) })

		c.MustStop(a)
		c.AwaitStatus(next, warning("is running without"))
		c.Leader()
		c.MustRead(c.Mount("4.1", "/data"), "alone", []byte("kept"))
	})
}

// TestPair takes two nodes through the loss of a node, a restart of the survivor, and a graceful
// stop.
func TestPair(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, orders := nodetest.NewPair(t, false /* devicesHang */)
		workload := c.Workload()
		c.AwaitOps(workload, 50)
		lost := c.Leader()
		left := c.Other(lost)
		c.AwaitStatus(left, nodetest.NoRisk)
		if _, err := left.API().ConfirmOff(c.Context(), lost.Name); err == nil {
			t.Fatal("ConfirmOff of a node that answers succeeded, want a refusal")
		}

		c.Kill(lost)
		c.AwaitStatus(left, warning("is running without"))
		c.AwaitStatus(left, warning("on only one disk"))
		c.AwaitOps(workload, 50)

		c.AwaitFailover(left, func(f api.Failover) bool {
			tookOver := f.From == lost.Name && f.To == left.Name
			return tookOver && !f.Planned && !f.AtLeast
		})

		t.Log("the node that is behind starts alone")
		c.Kill(left)
		c.Start(lost)
		c.AwaitStatus(lost, warning("may have newer data"))
		if _, err := lost.API().ConfirmOff(c.Context(), left.Name); err == nil {
			t.Fatal("ConfirmOff succeeded on the node that lacks acknowledged writes, want a refusal")
		}
		c.Kill(lost)

		t.Log("the node that was alone starts alone")
		c.Start(left)
		c.AwaitStatus(left, warning("confirm-off "+lost.Name))
		c.AwaitStatus(left, func(s *api.Status) bool {
			if s.Volumes[0].Serving {
				t.Fatal("the restarted node serves, want it to wait for ConfirmOff")
			}
			_, err := left.API().ConfirmOff(c.Context(), lost.Name)
			return err == nil
		})
		c.AwaitOps(workload, 50)
		c.Start(lost)
		c.AwaitStatus(left, nodetest.NoRisk)

		t.Log("a node is stopped")
		c.MustStop(left)
		c.AwaitStatus(lost, warning("is running without"))
		c.AwaitOps(workload, 50)
		c.Start(left)
		c.AwaitStatus(left, nodetest.NoRisk)

		c.Verify(workload)
		c.ExpectEqualReplicas()
		if len(orders[left]) != 1 || len(orders[lost]) != 0 {
			t.Errorf("the nodes have fenced %d and %d times, want once and never", len(orders[left]), len(orders[lost]))
		}
	})
}

// TestPairRecover loses the node that continued alone, and recovers with the node that is behind.
func TestPairRecover(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, _ := nodetest.NewPair(t, false /* devicesHang */)
		alone, behind := c.Nodes[0], c.Nodes[1]
		c.AwaitStatus(alone, nodetest.NoRisk)
		c.MustWrite(c.Mount("4.1", "/data"), "both", []byte("kept"))

		// A node that is locked out by a disk reservation keeps running, and cannot know what the
		// other node has done since.
		copies, err := peerapi.OpCopies.Call(c.Context(), behind.API().Conn, api.None{})
		if err != nil || copies[0].Complete {
			t.Errorf("the copies on a node of a pair: got %+v, %v, want Complete unset", copies, err)
		}

		c.MustStop(behind)
		c.AwaitStatus(alone, warning("is running without"))
		c.Leader()
		c.MustWrite(c.Mount("4.1", "/data"), "alone", []byte("lost"))

		c.Kill(alone)
		c.Start(alone)
		c.AwaitStatus(alone, warning("confirm-off "+behind.Name))
		_, err = alone.API().Recover(c.Context(), api.RecoverRequest{Do: true})
		nodetest.WantRefusal(t, "Recover on the node that has everything", err, "confirm-off "+behind.Name)
		c.Kill(alone)

		c.Start(behind)
		c.AwaitStatus(behind, warning("holdfast recover"))
		plan := c.MustRecover(behind, api.RecoverRequest{Do: true})
		if plan.Survivor != behind.Name || len(plan.Volumes) != 1 || plan.Volumes[0].Complete {
			t.Errorf("the plan is %+v, want node b to survive with one incomplete volume", plan)
		}

		c.Forget(alone)
		c.Leader()
		next := c.NewNode("c")
		c.Join(next, cluster.RoleData, "")
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: next.Name, Fence: &config.Fence{Agent: "fence_test"}}})
		nodetest.FakeFence(t, next, false /* hangs */)
		c.AwaitStatus(next, func(s *api.Status) bool { return s.Quorum.Pair && nodetest.NoRisk(s) })
		c.MustRead(c.Mount("4.1", "/data"), "both", []byte("kept"))
	})
}

// TestPairDeviceHangs checks that the status reports what the node is waiting for and what an
// administrator can do.
func TestPairDeviceHangs(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, _ := nodetest.NewPair(t, true /* devicesHang */)
		a, b := c.Nodes[0], c.Nodes[1]
		c.AwaitStatus(a, nodetest.NoRisk)

		c.Kill(b)
		c.AwaitStatus(a, func(s *api.Status) bool {
			fencing := strings.Contains(s.Verdict.Text, "is fencing node "+b.Name)
			return fencing && warning("confirm-off "+b.Name)(s) && !warning("may still be serving")(s)
		})

		if _, err := a.API().ConfirmOff(c.Context(), b.Name); err != nil {
			t.Fatal(err)
		}
		c.AwaitStatus(a, warning("is running without"))
	})
}
