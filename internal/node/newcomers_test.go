package node

import (
	"testing"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
)

// A node comes back to a cluster whose leader joined while it was down.
func TestLeaderJoinedMeanwhile(t *testing.T) {
	c := newCluster(t, clusterOptions{}).startAll()
	away := c.nodes[2]
	c.inSync(3)
	c.mustStop(away)
	d := c.newNode("d")
	c.join(d, cluster.RoleData, "")
	c.awaitReport(d, func(s *api.Status) bool { return len(s.Quorum.Voters) == 4 })
	c.restartUntilLeads(d)
	c.start(away)
	c.awaitReport(away, func(s *api.Status) bool { return len(s.Nodes) == 4 })
}

// A third node joins a pair while one node is down. That node comes back while its partner is off.
func TestPairGrewMeanwhile(t *testing.T) {
	c, _ := newPair(t, false)
	a, b := c.nodes[0], c.nodes[1]
	c.awaitReport(a, noRisk)
	c.kill(b)
	c.awaitReport(a, warning("is running without"))
	c.leader()
	c.mustWrite(c.mount("4.1", "/data"), "alone", []byte("kept"))
	third := c.newNode("c")
	c.join(third, cluster.RoleData, "")
	c.awaitReport(third, func(s *api.Status) bool { return len(s.Quorum.Voters) == 2 })
	c.kill(a)
	c.start(b)
	c.awaitReport(b, warning("may have newer data"))
	c.kill(b) // otherwise it would learn of the third node from a, if a won the election
	c.start(a)
	c.restartUntilLeads(third)
	c.start(b)
	c.awaitReport(b, func(s *api.Status) bool {
		return len(s.Nodes) == 3 && len(s.Quorum.Voters) == 3 && !s.Quorum.Changing && noRisk(s)
	})
	c.inSync(3)
	c.kill(a)
	c.leader()
	c.mustRead(c.mount("4.1", "/data"), "alone", []byte("kept"))
}

// restartUntilLeads restarts the cluster leader repeatedly until want is the leader.
func (c *testCluster) restartUntilLeads(want *testNode) {
	for leader := ""; leader != want.name; {
		for _, n := range c.nodes {
			if n.name == leader {
				c.mustStop(n)
				c.start(n)
			}
		}
		c.awaitReport(want, func(s *api.Status) bool {
			leader = s.ClusterLeader
			return leader != "" && s.Quorum.Serving
		})
	}
}
