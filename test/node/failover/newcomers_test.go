package failover

import (
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
)

// A node comes back to a cluster whose leader joined while it was down.
func TestLeaderJoinedMeanwhile(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		away := c.Nodes[2]
		c.AwaitInSync(3)
		c.MustStop(away)

		newcomer := c.NewNode("d")
		c.Join(newcomer, cluster.RoleData, "")
		c.AwaitStatus(newcomer, func(s *api.Status) bool { return len(s.Quorum.Voters) == 4 })
		restartUntilLeads(c, newcomer)

		c.Start(away)
		c.AwaitStatus(away, func(s *api.Status) bool { return len(s.Nodes) == 4 })
	})
}

// A third node joins a pair while one node is down. That node comes back while its partner is off.
func TestPairGrewMeanwhile(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, _ := nodetest.NewPair(t, false /* devicesHang */)
		a, b := c.Nodes[0], c.Nodes[1]
		c.AwaitStatus(a, nodetest.NoRisk)

		c.Kill(b)
		c.AwaitStatus(a, warning("is running without"))
		c.Leader()
		c.MustWrite(c.Mount("4.1", "/data"), "alone", []byte("kept"))

		third := c.NewNode("c")
		c.Join(third, cluster.RoleData, "")
		c.AwaitStatus(third, func(s *api.Status) bool { return len(s.Quorum.Voters) == 2 })

		c.Kill(a)
		c.Start(b)
		c.AwaitStatus(b, warning("may have newer data"))

		c.Kill(b) // otherwise it would learn of the third node from a, if a won the election
		c.Start(a)
		restartUntilLeads(c, third)
		c.Start(b)
		c.AwaitStatus(b, func(s *api.Status) bool {
			allVote := len(s.Nodes) == 3 && len(s.Quorum.Voters) == 3 && !s.Quorum.Changing
			return allVote && nodetest.NoRisk(s)
		})
		c.AwaitInSync(3)

		c.Kill(a)
		c.Leader()
		c.MustRead(c.Mount("4.1", "/data"), "alone", []byte("kept"))
	})
}

// restartUntilLeads restarts the cluster leader repeatedly until want is the leader.
func restartUntilLeads(c *nodetest.Cluster, want *nodetest.Node) {
	leader := ""
	for restarts := 0; leader != want.Name; restarts++ {
		if restarts == 200 {
			c.T.Fatalf("node %s has won none of %d elections", want.Name, restarts)
		}

		for _, n := range c.Nodes {
			if n.Name == leader {
				c.PowerOff(n) // a node that stops may choose the same successor every time
				c.Start(n)
			}
		}
		c.AwaitStatus(want, func(s *api.Status) bool {
			leader = s.ClusterLeader
			return leader != "" && s.Quorum.Serving
		})
	}
}
