package node

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/failoverapi"
	"holdfast/internal/failover/pair"
)

// fakeFence simulates a node's fencing device in a test that powers machines off itself. It returns
// the requests that the device receives. A device that hangs never confirms.
func fakeFence(t *testing.T, n *testNode, hangs bool) <-chan string {
	orders := make(chan string, 16)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		c := failoverapi.Client{Client: n.api()}
		defer c.Close()
		var r pair.Report
		for ctx := t.Context(); ctx.Err() == nil; wait.Pause(ctx, 100*time.Millisecond) {
			if o, err := c.PairTurn(ctx, r); err == nil && o.Fence != "" && !hangs {
				r = pair.Report{Order: o.Fence, Done: true}
				orders <- o.Fence
			}
		}
	})
	return orders
}

// newPair returns two nodes with a volume, and the requests that each node sends to its fencing
// device.
func newPair(t *testing.T, devicesHang bool) (*testCluster, map[*testNode]<-chan string) {
	long(t)
	t.Parallel()
	c := newCluster(t, clusterOptions{processes: true, roles: []cluster.Role{cluster.RoleData, cluster.RoleData}}).startAll()
	orders := map[*testNode]<-chan string{}
	for _, n := range c.nodes {
		c.mustDo(cluster.Command{SetNode: &cluster.SetNode{Name: n.name, Fence: &config.Fence{Agent: "fence_test"}}})
		orders[n] = fakeFence(t, n, devicesHang)
	}
	return c, orders
}

// awaitReport waits until a node's status satisfies a condition.
func (c *testCluster) awaitReport(n *testNode, is func(s *api.Status) bool) {
	c.t.Helper()
	var s api.Status
	await(c.t, testTimeout, func() bool {
		var err error
		s, err = n.api().Status(context.Background(), false)
		return err == nil && is(&s)
	}, func() string { return fmt.Sprintf("node %s says %v: %q", n.name, s.Verdict, s.Warnings) })
}

func noRisk(s *api.Status) bool {
	return s.Verdict.Severity == api.SeverityOK || s.Verdict.Severity == api.SeverityAttention
}

func warning(text string) func(s *api.Status) bool {
	return func(s *api.Status) bool { return strings.Contains(strings.Join(s.Warnings, "\n"), text) }
}

// TestPairReplaces gives a lone node a new partner.
func TestPairReplaces(t *testing.T) {
	c, _ := newPair(t, false)
	a, b := c.nodes[0], c.nodes[1]
	c.awaitReport(a, noRisk)
	c.mustStop(b)
	c.awaitReport(a, warning("is running without"))
	c.mustWrite(c.mount("4.1", "/data"), "alone", []byte("kept"))
	c.forget(b)
	next := c.newNode("c")
	c.join(next, cluster.RoleData, b.name)
	c.mustDo(cluster.Command{SetNode: &cluster.SetNode{Name: next.name, Fence: &config.Fence{Agent: "fence_test"}}})
	fakeFence(t, next, false)
	c.awaitReport(next, func(s *api.Status) bool { return s.Quorum.Pair && noRisk(s) })
	c.mustStop(a)
	c.awaitReport(next, warning("is running without"))
	c.leader()
	c.mustRead(c.mount("4.1", "/data"), "alone", []byte("kept"))
}

// TestPair takes two nodes through the loss of a node, a restart of the survivor, and a graceful
// stop.
func TestPair(t *testing.T) {
	c, orders := newPair(t, false)
	w := c.workload()
	c.busy(w, 50)
	lost := c.leader()
	left := c.other(lost)
	c.awaitReport(left, noRisk)
	if _, err := left.api().ConfirmOff(c.context(), lost.name); err == nil {
		t.Fatal("a node that answers is taken for off")
	}

	c.kill(lost)
	c.awaitReport(left, warning("is running without"))
	c.awaitReport(left, warning("on only one disk"))
	c.busy(w, 50)

	c.reported(left, func(f api.Failover) bool { return f.From == lost.name && f.To == left.name && !f.Planned && !f.AtLeast })

	t.Log("the node that is behind starts alone")
	c.kill(left)
	c.start(lost)
	c.awaitReport(lost, warning("may have newer data"))
	if _, err := lost.api().ConfirmOff(c.context(), left.name); err == nil {
		t.Fatal("it goes on, without what the other has acknowledged")
	}
	c.kill(lost)

	t.Log("the node that was alone starts alone")
	c.start(left)
	c.awaitReport(left, warning("confirm-off "+lost.name))
	c.awaitReport(left, func(s *api.Status) bool {
		if s.Volumes[0].Serving {
			t.Fatal("it serves")
		}
		_, err := left.api().ConfirmOff(c.context(), lost.name)
		return err == nil
	})
	c.busy(w, 50)
	c.start(lost)
	c.awaitReport(left, noRisk)

	t.Log("a node is stopped")
	c.mustStop(left)
	c.awaitReport(lost, warning("is running without"))
	c.busy(w, 50)
	c.start(left)
	c.awaitReport(left, noRisk)
	c.verify(w)
	c.equal()
	if len(orders[left]) != 1 || len(orders[lost]) != 0 {
		t.Errorf("the nodes have fenced %d and %d times, want once and never", len(orders[left]), len(orders[lost]))
	}
}

// TestPairRecover loses the node that continued alone, and recovers with the node that is behind.
func TestPairRecover(t *testing.T) {
	c, _ := newPair(t, false)
	a, b := c.nodes[0], c.nodes[1]
	c.awaitReport(a, noRisk)
	c.mustWrite(c.mount("4.1", "/data"), "both", []byte("kept"))
	// A node that is locked out by a disk reservation keeps running, and cannot know what the other
	// node has done since.
	if copies, err := b.api().Copies(c.context()); err != nil || copies[0].Complete {
		t.Errorf("a node of a pair is sure to have everything: %+v, %v", copies, err)
	}
	c.mustStop(b)
	c.awaitReport(a, warning("is running without"))
	c.leader()
	c.mustWrite(c.mount("4.1", "/data"), "alone", []byte("lost"))
	c.kill(a)
	c.start(a)
	c.awaitReport(a, warning("confirm-off "+b.name))
	if _, err := a.api().Recover(c.context(), api.RecoverRequest{Do: true}); err == nil || !strings.Contains(err.Error(), "confirm-off "+b.name) {
		t.Errorf("where nothing need be given up: %v", err)
	}
	c.kill(a)

	c.start(b)
	c.awaitReport(b, warning("holdfast recover"))
	if plan := c.mustRecover(b, api.RecoverRequest{Do: true}); plan.Survivor != b.name || len(plan.Volumes) != 1 || plan.Volumes[0].Complete {
		t.Errorf("the plan is %+v", plan)
	}
	c.forget(a)
	c.leader()
	next := c.newNode("c")
	c.join(next, cluster.RoleData, "")
	c.mustDo(cluster.Command{SetNode: &cluster.SetNode{Name: next.name, Fence: &config.Fence{Agent: "fence_test"}}})
	fakeFence(t, next, false)
	c.awaitReport(next, func(s *api.Status) bool { return s.Quorum.Pair && noRisk(s) })
	c.mustRead(c.mount("4.1", "/data"), "both", []byte("kept"))
}

// TestPairDeviceHangs checks that the status reports what the node is waiting for and what an
// administrator can do.
func TestPairDeviceHangs(t *testing.T) {
	c, _ := newPair(t, true)
	a, b := c.nodes[0], c.nodes[1]
	c.awaitReport(a, noRisk)
	c.kill(b)
	c.awaitReport(a, func(s *api.Status) bool {
		return strings.Contains(s.Verdict.Text, "is fencing node "+b.name) && warning("confirm-off "+b.name)(s) && !warning("may still be serving")(s)
	})
	if _, err := a.api().ConfirmOff(c.context(), b.name); err != nil {
		t.Fatal(err)
	}
	c.awaitReport(a, warning("is running without"))
}
