package failover

import (
	"fmt"
	"testing"
	"time"

	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
	"holdfast/test/tier"
)

// TestPromisedWaits measures how long clients wait at a floating address, in virtual time.
func TestPromisedWaits(t *testing.T) {
	for _, tt := range []struct {
		name  string
		limit time.Duration
		moves bool
		event func(c *nodetest.Cluster, leader *nodetest.Node)
	}{
		{"leader killed", nodetest.FailoverLimit, true, func(c *nodetest.Cluster, n *nodetest.Node) { c.Kill(n) }},
		{"leader powered off", nodetest.FailoverLimit, true, func(c *nodetest.Cluster, n *nodetest.Node) {
			c.PowerOff(n)
		}},
		{"leader cut off", nodetest.FailoverLimit, true, func(c *nodetest.Cluster, n *nodetest.Node) { c.Isolate(n) }},
		{"leader cut off from the nodes", nodetest.FailoverLimit, true, func(c *nodetest.Cluster, n *nodetest.Node) {
			n.Machine.SetLink(platformtest.Cut, c.Nodes[0].Machine, c.Nodes[1].Machine, c.Nodes[2].Machine)
		}},
		{"leader loses large packets", nodetest.FailoverLimit, false, func(c *nodetest.Cluster, n *nodetest.Node) {
			tunnel := platformtest.Link{Delay: platformtest.Normal.Delay, MTU: 1400}
			n.Machine.SetLink(tunnel, c.Nodes[0].Machine, c.Nodes[1].Machine, c.Nodes[2].Machine)
		}},
		{"follower powered off", nodetest.FailoverLimit, false, func(c *nodetest.Cluster, n *nodetest.Node) {
			c.PowerOff(c.Other(n))
		}},
		{"move", nodetest.TransferLimit, true, func(c *nodetest.Cluster, n *nodetest.Node) { c.Transfer(c.Other(n)) }},
		{"leader stopped", nodetest.TransferLimit, true, func(c *nodetest.Cluster, n *nodetest.Node) { c.MustStop(n) }},
		{"standby", nodetest.TransferLimit, true, func(c *nodetest.Cluster, n *nodetest.Node) {
			c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: n.Name, Standby: new(true)}})
		}},
	} {
		for _, third := range []cluster.Role{cluster.RoleData, cluster.RoleWitness} {
			for round := range tier.Size(1, 10) {
				nodetest.Subtest(t, fmt.Sprintf("%s/%s/%d", tt.name, third, round), func(t *testing.T) {
					roles := []cluster.Role{cluster.RoleData, cluster.RoleData, third}
					c := nodetest.NewWithVolume(t, nodetest.Options{Roles: roles})
					leader := c.Leader()

					waited := c.LongestWait(func() { tt.event(c, leader) })
					t.Logf("a client waited %v", waited)
					if waited > tt.limit {
						t.Errorf("a client waited %v, want at most %v", waited, tt.limit)
					}
					if now := c.Leader(); (now != leader) != tt.moves {
						t.Errorf("node %s leads after node %s, want moved = %t", now.Name, leader.Name, tt.moves)
					}
				})
			}
		}
	}
}

// TestBadLinks runs a workload while the links between the nodes are slow and lose packets.
func TestBadLinks(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		workload := c.Workload()

		for _, link := range []platformtest.Link{
			{Delay: 20 * time.Millisecond}, {Delay: time.Millisecond, Loss: 0.2}, platformtest.Normal,
		} {
			for i, n := range c.Nodes {
				n.Machine.SetLink(link, c.Nodes[(i+1)%3].Machine)
			}
			c.AwaitOps(workload, 300)
			if link.Loss > 0 {
				c.ExpectAlert(c.Nodes[0], "packets-lost")
			}
		}

		c.Verify(workload)
		c.ExpectEqualReplicas()
	})
}
