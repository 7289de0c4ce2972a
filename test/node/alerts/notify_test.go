package alerts

import (
	"slices"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
)

// TestNotifications kills the cluster's leader and then a second node, and restarts both.
func TestNotifications(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		var first *nodetest.Node
		c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool {
			for _, n := range c.Nodes {
				if n.Name == s.ClusterLeader {
					first = n
				}
			}
			return first != nil && len(s.Quorum.Voters) == 3 && !s.Quorum.Changing
		})
		c.Transfer(first)

		mailbox := c.NewInbox()
		failedOver := func(m *api.Notification) bool {
			return slices.ContainsFunc(m.Failovers, func(f api.Failover) bool { return f.From == first.Name })
		}

		c.Kill(first)
		mailbox.Expect("node-silent", first.Name, 1, 0)

		// A sender that dies before the cluster has recorded its message causes a duplicate.
		for _, n := range c.Nodes {
			nodetest.Await(t, func() bool {
				state, err := n.API().State(c.Context())
				if n == first {
					return true
				}
				if err != nil {
					return false
				}

				channel := state.Channels[0]
				recorded := len(channel.Open) > 0 && channel.Failover == state.NextReport
				return recorded && mailbox.Count(failedOver) > 0
			}, func() string { return "the failover was not sent and recorded" })
		}

		second := c.Other(first)
		c.Kill(second)
		survivor := c.Other(first)
		mailbox.Expect("node-alone", survivor.Name, 1, 0)

		c.Start(first)
		c.Start(second)
		mailbox.Expect("node-alone", survivor.Name, 1, 1)
		mailbox.Expect("node-silent", first.Name, 1, 1)
		if n := mailbox.Count(failedOver); n != 1 {
			t.Errorf("the failover was sent %d times, want 1", n)
		}
	})
}

// TestNotificationsOfPair has the survivor of a pair report that it cannot continue.
func TestNotificationsOfPair(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, _ := nodetest.NewPair(t, true /* devicesHang */)
		a, b := c.Nodes[0], c.Nodes[1]
		c.AwaitStatus(b, nodetest.NoRisk)
		mailbox := c.NewInbox()

		c.Kill(a)
		mailbox.Expect("node-alone", b.Name, 1, 0)

		c.Start(a)
		mailbox.Expect("node-alone", b.Name, 1, 1)
	})
}

// TestNotificationsOfOneNode restarts a cluster's only node while an alert is open.
func TestNotificationsOfOneNode(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		mailbox := c.NewInbox()
		mailbox.Expect("single-copy", "a", 1, 0)
		c.AwaitLogged(c.Nodes[0], "sent a notification")

		c.MustStop(c.Nodes[0])
		c.Start(c.Nodes[0])
		spec := c.Spec()
		spec.Copies = 1
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		mailbox.Expect("single-copy", "a", 1, 1)
	})
}
