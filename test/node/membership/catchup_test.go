package membership

import (
	"fmt"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
)

// Each command takes time in proportion to the state, so replaying a long history would take
// minutes. Virtual time cannot show that, but it can show that there is no replay.
func TestLongHistoryIsNotReplayed(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		tuning := nodetest.SmallLogs
		tuning.ClusterSegmentBytes = 4 << 20 // as outside the tests
		c := nodetest.New(t, nodetest.Options{Tuning: tuning})
		c.AwaitAllRespond()
		first, away := c.Nodes[0], c.Nodes[2]
		c.MustStop(away)

		for i := range 600 {
			zone := fmt.Sprint("zone", i)
			_, err := first.API().SetNode(c.Context(), first.Name, api.NodeSettings{Zone: &zone})
			c.Must(err)
		}

		c.Start(away)
		newcomer := c.NewNode("d")
		c.Join(newcomer, cluster.RoleData, "" /* replaces */)
		for _, n := range []*nodetest.Node{away, newcomer} {
			c.AwaitLogged(n, `"installed a full copy"`)
		}
	})
}
