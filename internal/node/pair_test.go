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
	"holdfast/internal/failover/pair"
)

// obey stands for the fencing device of a node, in a test that turns machines off itself. It
// returns the orders. One that hangs never confirms.
func obey(t *testing.T, n *testNode, hangs bool) <-chan string {
	orders := make(chan string, 16)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		c := n.api()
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

// newPair returns two nodes with a volume, and the orders that each gives to its fencing device.
func newPair(t *testing.T, devicesHang bool) (*testCluster, map[*testNode]<-chan string) {
	long(t)
	t.Parallel()
	c := newCluster(t, clusterOptions{processes: true, roles: []cluster.Role{cluster.RoleData, cluster.RoleData}}).startAll()
	orders := map[*testNode]<-chan string{}
	for _, n := range c.nodes {
		c.mustDo(cluster.Command{SetNode: &cluster.SetNode{Name: n.name, Fence: &config.Fence{Agent: "fence_test"}}})
		orders[n] = obey(t, n, devicesHang)
	}
	return c, orders
}

// says waits for a status at a node.
func (c *testCluster) says(n *testNode, is func(s *api.Status) bool) {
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

// TestPairReplaces gives a node that is alone a new partner.
func TestPairReplaces(t *testing.T) {
	c, _ := newPair(t, false)
	a, b := c.nodes[0], c.nodes[1]
	c.says(a, noRisk)
	c.mustStop(b)
	c.says(a, warning("goes on without"))
	c.mustWrite(c.mount("4.1", "/data"), "alone", []byte("kept"))
	c.forget(b)
	next := c.newNode("c")
	c.join(next, cluster.RoleData, b.name)
	c.mustDo(cluster.Command{SetNode: &cluster.SetNode{Name: next.name, Fence: &config.Fence{Agent: "fence_test"}}})
	obey(t, next, false)
	c.says(next, func(s *api.Status) bool { return s.Group.Pair && noRisk(s) })
	c.mustStop(a)
	c.says(next, warning("goes on without"))
	c.leader()
	c.mustRead(c.mount("4.1", "/data"), "alone", []byte("kept"))
}

// TestPair takes two nodes through a loss, a restart of the one that is left, and an orderly stop.
func TestPair(t *testing.T) {
	c, orders := newPair(t, false)
	w := c.workload()
	c.busy(w, 50)
	lost := c.leader()
	left := c.other(lost)
	c.says(left, noRisk)
	if _, err := left.api().ConfirmOff(c.context(), lost.name); err == nil {
		t.Fatal("a node that answers is taken for off")
	}

	c.kill(lost)
	c.says(left, warning("goes on without"))
	c.says(left, warning("ONE DISK ONLY"))
	c.busy(w, 50)

	t.Log("the node that is behind starts alone")
	c.kill(left)
	c.start(lost)
	c.says(lost, warning("may have newer data"))
	if _, err := lost.api().ConfirmOff(c.context(), left.name); err == nil {
		t.Fatal("it goes on, without what the other has acknowledged")
	}
	c.kill(lost)

	t.Log("the node that was alone starts alone")
	c.start(left)
	c.says(left, warning("confirm-off "+lost.name))
	c.says(left, func(s *api.Status) bool {
		if s.Volumes[0].Serving {
			t.Fatal("it serves")
		}
		_, err := left.api().ConfirmOff(c.context(), lost.name)
		return err == nil
	})
	c.busy(w, 50)
	c.start(lost)
	c.says(left, noRisk)

	t.Log("a node is stopped")
	c.mustStop(left)
	c.says(lost, warning("goes on without"))
	c.busy(w, 50)
	c.start(left)
	c.says(left, noRisk)
	c.verify(w)
	c.equal()
	if len(orders[left]) != 1 || len(orders[lost]) != 0 {
		t.Errorf("the nodes have fenced %d and %d times, want once and never", len(orders[left]), len(orders[lost]))
	}
}

// TestPairRecover loses the node that has gone on alone, and goes on with the one that is behind.
func TestPairRecover(t *testing.T) {
	c, _ := newPair(t, false)
	a, b := c.nodes[0], c.nodes[1]
	c.says(a, noRisk)
	c.mustWrite(c.mount("4.1", "/data"), "both", []byte("kept"))
	// One that a disk has locked out runs on, and cannot know what the other has done since.
	if copies, err := b.api().Copies(c.context()); err != nil || copies[0].Whole {
		t.Errorf("a node of a pair is sure to have everything: %+v, %v", copies, err)
	}
	c.mustStop(b)
	c.says(a, warning("goes on without"))
	c.leader()
	c.mustWrite(c.mount("4.1", "/data"), "alone", []byte("lost"))
	c.kill(a)
	c.start(a)
	c.says(a, warning("confirm-off "+b.name))
	if _, err := a.api().Recover(c.context(), api.RecoverRequest{Do: true}); err == nil || !strings.Contains(err.Error(), "confirm-off "+b.name) {
		t.Errorf("where nothing need be given up: %v", err)
	}
	c.kill(a)

	c.start(b)
	c.says(b, warning("holdfast recover"))
	if plan := c.mustRecover(b, api.RecoverRequest{Do: true}); plan.Alone != b.name || len(plan.Volumes) != 1 || plan.Volumes[0].Whole {
		t.Errorf("the plan is %+v", plan)
	}
	c.forget(a)
	c.leader()
	next := c.newNode("c")
	c.join(next, cluster.RoleData, "")
	c.mustDo(cluster.Command{SetNode: &cluster.SetNode{Name: next.name, Fence: &config.Fence{Agent: "fence_test"}}})
	obey(t, next, false)
	c.says(next, func(s *api.Status) bool { return s.Group.Pair && noRisk(s) })
	c.mustRead(c.mount("4.1", "/data"), "both", []byte("kept"))
}

// TestPairDeviceHangs has status say what the node waits for, and what a person can do.
func TestPairDeviceHangs(t *testing.T) {
	c, _ := newPair(t, true)
	a, b := c.nodes[0], c.nodes[1]
	c.says(a, noRisk)
	c.kill(b)
	c.says(a, func(s *api.Status) bool {
		return strings.Contains(s.Verdict.Text, "is fencing node "+b.name) && warning("confirm-off "+b.name)(s) && !warning("may serve")(s)
	})
	if _, err := a.api().ConfirmOff(c.context(), b.name); err != nil {
		t.Fatal(err)
	}
	c.says(a, warning("goes on without"))
}
