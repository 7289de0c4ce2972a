//go:build faults

package lab

import (
	"testing"
)

// TestDrillOnNodes runs a failover drill from every node when clients and nodes are on separate
// networks and the export allows only the client network.
func TestDrillOnNodes(t *testing.T) {
	t.Parallel()
	c := formCluster(t, ForTest(t), ClusterOptions{Roles: DataNodes(3), TwoNetworks: true})
	awaitHealthy(t, c)

	for _, n := range c.Nodes {
		if out, err := n.Holdfast(t.Context(), "drill", clusterVolume, "--calm", "300ms"); err != nil {
			t.Errorf("on node %s: %v\n%s", n.Name, err, out)
		}
	}
}
