package node_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/failoverapi"
	"holdfast/internal/failover/pair"
	"holdfast/test/nodetest"
)

// fakeFence simulates a node's fencing device in a test that powers machines off itself. It returns
// the requests that the device receives. A device that hangs never confirms.
func fakeFence(t *testing.T, n *nodetest.Node, hangs bool) <-chan string {
	orders := make(chan string, 16)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)

	ctx := n.Machine.Context(t.Context())
	wg.Go(func() {
		client := n.API()
		var report pair.Report
		for ctx.Err() == nil {
			order, err := failoverapi.OpFence.Call(ctx, client.Conn, report)
			if err == nil && order.Fence != "" && !hangs {
				report = pair.Report{Order: order.Fence, Done: true}
				orders <- order.Fence
			}
			wait.Pause(ctx, 100*time.Millisecond)
		}
	})
	return orders
}

// newPair returns two nodes with a volume, and the requests that each node sends to its fencing
// device.
func newPair(t *testing.T, devicesHang bool) (*testCluster, map[*nodetest.Node]<-chan string) {
	c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData, cluster.RoleData}}).startAll()
	orders := map[*nodetest.Node]<-chan string{}
	for _, n := range c.Nodes {
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: n.Name, Fence: &config.Fence{Agent: "fence_test"}}})
		orders[n] = fakeFence(t, n, devicesHang)
	}
	return c, orders
}

// awaitReport waits until a node's status satisfies a condition.
func (c *testCluster) awaitReport(n *nodetest.Node, ok func(s *api.Status) bool) {
	c.T.Helper()
	var status api.Status
	nodetest.Await(c.T, func() bool {
		var err error
		status, err = n.API().Status(c.Context(), false)
		return err == nil && ok(&status)
	}, func() string { return fmt.Sprintf("node %s says %v: %q", n.Name, status.Verdict, status.Warnings()) })
}

func noRisk(s *api.Status) bool {
	return s.Verdict.Severity == api.SeverityOK || s.Verdict.Severity == api.SeverityAttention
}

func warning(text string) func(s *api.Status) bool {
	return func(s *api.Status) bool { return strings.Contains(strings.Join(s.Warnings(), "\n"), text) }
}

// TestPairReplaces gives a lone node a new partner.
func TestPairReplaces(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, _ := newPair(t, false /* devicesHang */)
		a, b := c.Nodes[0], c.Nodes[1]
		c.awaitReport(a, noRisk)

		c.MustStop(b)
		c.awaitReport(a, warning("is running without"))
		c.MustWrite(c.Mount("4.1", "/data"), "alone", []byte("kept"))

		c.Forget(b)
		next := c.NewNode("c")
		c.Join(next, cluster.RoleData, b.Name)
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: next.Name, Fence: &config.Fence{Agent: "fence_test"}}})
		fakeFence(t, next, false /* hangs */)
		c.awaitReport(next, func(s *api.Status) bool { return s.Quorum.Pair && noRisk(s) })

		c.MustStop(a)
		c.awaitReport(next, warning("is running without"))
		c.Leader()
		c.MustRead(c.Mount("4.1", "/data"), "alone", []byte("kept"))
	})
}

// TestPair takes two nodes through the loss of a node, a restart of the survivor, and a graceful
// stop.
func TestPair(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, orders := newPair(t, false /* devicesHang */)
		workload := c.Workload()
		c.AwaitOps(workload, 50)
		lost := c.Leader()
		left := c.Other(lost)
		c.awaitReport(left, noRisk)
		if _, err := left.API().ConfirmOff(c.Context(), lost.Name); err == nil {
			t.Fatal("ConfirmOff of a node that answers succeeded, want a refusal")
		}

		c.Kill(lost)
		c.awaitReport(left, warning("is running without"))
		c.awaitReport(left, warning("on only one disk"))
		c.AwaitOps(workload, 50)

		c.reported(left, func(f api.Failover) bool {
			tookOver := f.From == lost.Name && f.To == left.Name
			return tookOver && !f.Planned && !f.AtLeast
		})

		t.Log("the node that is behind starts alone")
		c.Kill(left)
		c.Start(lost)
		c.awaitReport(lost, warning("may have newer data"))
		if _, err := lost.API().ConfirmOff(c.Context(), left.Name); err == nil {
			t.Fatal("ConfirmOff succeeded on the node that lacks acknowledged writes, want a refusal")
		}
		c.Kill(lost)

		t.Log("the node that was alone starts alone")
		c.Start(left)
		c.awaitReport(left, warning("confirm-off "+lost.Name))
		c.awaitReport(left, func(s *api.Status) bool {
			if s.Volumes[0].Serving {
				t.Fatal("the restarted node serves, want it to wait for ConfirmOff")
			}
			_, err := left.API().ConfirmOff(c.Context(), lost.Name)
			return err == nil
		})
		c.AwaitOps(workload, 50)
		c.Start(lost)
		c.awaitReport(left, noRisk)

		t.Log("a node is stopped")
		c.MustStop(left)
		c.awaitReport(lost, warning("is running without"))
		c.AwaitOps(workload, 50)
		c.Start(left)
		c.awaitReport(left, noRisk)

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
		c, _ := newPair(t, false /* devicesHang */)
		alone, behind := c.Nodes[0], c.Nodes[1]
		c.awaitReport(alone, noRisk)
		c.MustWrite(c.Mount("4.1", "/data"), "both", []byte("kept"))

		// A node that is locked out by a disk reservation keeps running, and cannot know what the
		// other node has done since.
		copies, err := peerapi.OpCopies.Call(c.Context(), behind.API().Conn, api.None{})
		if err != nil || copies[0].Complete {
			t.Errorf("the copies on a node of a pair: got %+v, %v, want Complete unset", copies, err)
		}

		c.MustStop(behind)
		c.awaitReport(alone, warning("is running without"))
		c.Leader()
		c.MustWrite(c.Mount("4.1", "/data"), "alone", []byte("lost"))

		c.Kill(alone)
		c.Start(alone)
		c.awaitReport(alone, warning("confirm-off "+behind.Name))
		_, err = alone.API().Recover(c.Context(), api.RecoverRequest{Do: true})
		wantRefusal(t, "Recover on the node that has everything", err, "confirm-off "+behind.Name)
		c.Kill(alone)

		c.Start(behind)
		c.awaitReport(behind, warning("holdfast recover"))
		plan := c.mustRecover(behind, api.RecoverRequest{Do: true})
		if plan.Survivor != behind.Name || len(plan.Volumes) != 1 || plan.Volumes[0].Complete {
			t.Errorf("the plan is %+v, want node b to survive with one incomplete volume", plan)
		}

		c.Forget(alone)
		c.Leader()
		next := c.NewNode("c")
		c.Join(next, cluster.RoleData, "")
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: next.Name, Fence: &config.Fence{Agent: "fence_test"}}})
		fakeFence(t, next, false /* hangs */)
		c.awaitReport(next, func(s *api.Status) bool { return s.Quorum.Pair && noRisk(s) })
		c.MustRead(c.Mount("4.1", "/data"), "both", []byte("kept"))
	})
}

// TestPairDeviceHangs checks that the status reports what the node is waiting for and what an
// administrator can do.
func TestPairDeviceHangs(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, _ := newPair(t, true /* devicesHang */)
		a, b := c.Nodes[0], c.Nodes[1]
		c.awaitReport(a, noRisk)

		c.Kill(b)
		c.awaitReport(a, func(s *api.Status) bool {
			fencing := strings.Contains(s.Verdict.Text, "is fencing node "+b.Name)
			return fencing && warning("confirm-off "+b.Name)(s) && !warning("may still be serving")(s)
		})

		if _, err := a.API().ConfirmOff(c.Context(), b.Name); err != nil {
			t.Fatal(err)
		}
		c.awaitReport(a, warning("is running without"))
	})
}
