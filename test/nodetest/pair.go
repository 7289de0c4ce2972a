package nodetest

import (
	"sync"
	"testing"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/failoverapi"
	"holdfast/internal/failover/pair"
)

// FakeFence simulates a node's fencing device in a test that powers machines off itself. It returns
// the requests that the device receives. A device that hangs never confirms.
func FakeFence(t testing.TB, n *Node, hangs bool) <-chan string {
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

// NewPair returns two nodes with a volume, and the requests that each node sends to its fencing
// device.
func NewPair(t *testing.T, devicesHang bool) (*Cluster, map[*Node]<-chan string) {
	c := NewWithVolume(t, Options{Roles: []cluster.Role{cluster.RoleData, cluster.RoleData}})
	return c, c.FormPair(devicesHang)
}

// FormPair gives both nodes a fencing device, and returns the requests that each node sends to it.
func (c *Cluster) FormPair(devicesHang bool) map[*Node]<-chan string {
	orders := map[*Node]<-chan string{}
	for _, n := range c.Nodes {
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: n.Name, Fence: &config.Fence{Agent: "fence_test"}}})
		orders[n] = FakeFence(c.T, n, devicesHang)
	}
	return orders
}
