package node

import (
	"testing"

	"holdfast/internal/api"
	"holdfast/internal/cluster"
)

// A node comes back, and the cluster is led by one that has joined meanwhile.
func TestLeaderJoinedMeanwhile(t *testing.T) {
	c := newCluster(t, clusterOptions{}).startAll()
	away := c.nodes[2]
	c.inSync(3)
	c.mustStop(away)
	d := c.newNode("d")
	c.join(d, cluster.RoleData, "")
	c.says(d, func(s *api.Status) bool { return len(s.Group.Voters) == 4 })
	for leader := ""; leader != d.name; {
		for _, n := range c.nodes {
			if n.name == leader {
				c.mustStop(n)
				c.start(n)
			}
		}
		c.says(d, func(s *api.Status) bool {
			leader = s.ClusterLeader
			return leader != ""
		})
	}
	c.start(away)
	c.says(away, func(s *api.Status) bool { return len(s.Nodes) == 4 })
}
