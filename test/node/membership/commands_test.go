package membership

import (
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
)

// addToken returns a command that is refused if it is executed twice.
func addToken(id string) cluster.Command {
	return cluster.Command{
		AddToken: &cluster.Token{ID: id, Hash: []byte(id), Role: cluster.RoleData, Expires: time.Now().Add(time.Hour)},
	}
}

// clusterLeader waits until so many nodes vote, and returns the leader of the cluster's Raft group.
func clusterLeader(c *nodetest.Cluster, voters int) *nodetest.Node {
	c.T.Helper()
	status := c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool {
		return s.ClusterLeader != "" && len(s.Quorum.Voters) == voters && !s.Quorum.Changing
	})
	leader := slices.IndexFunc(c.Nodes, func(n *nodetest.Node) bool { return n.Name == status.ClusterLeader })
	return c.Nodes[leader]
}

// TestCommandSurvivesItsLeader kills the leader at each step of a forwarded command, including the
// one between replicating it and answering.
func TestCommandSurvivesItsLeader(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{})
		for step := range 6 {
			leader := clusterLeader(c, 3)
			follower := c.Nodes[(slices.Index(c.Nodes, leader)+1)%3]
			do := func(id string) error {
				_, err := follower.API().Do(c.Context(), addToken(fmt.Sprint(id, step)))
				return err
			}
			c.Must(do("connect"))

			var sending errgroup.Group
			sending.Go(func() error { return do("once") })
			time.Sleep(time.Duration(step)*platformtest.Normal.Delay + time.Microsecond)
			c.Kill(leader)
			c.Must(sending.Wait())

			c.Start(leader)
			time.Sleep(time.Second)
		}
	})
}

func TestIsolatedLeaderDecidesNothing(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{})
		old := clusterLeader(c, 3)
		time.Sleep(time.Second) // until the followers know that they vote

		reconnect := c.Isolate(old)
		for _, id := range []string{"lost", "refused"} {
			_, err := old.API().Do(c.Context(), addToken(id))
			if apiserver.StatusOf(err) != http.StatusServiceUnavailable {
				t.Errorf("command %q without a majority: got %v, want status 503", id, err)
			}
		}

		_, keptErr := c.Other(old).API().Do(c.Context(), addToken("kept"))
		reconnect()
		_, laterErr := old.API().Do(c.Context(), addToken("later"))

		state, err := old.API().State(c.Context())
		c.Must(keptErr, laterErr, err)
		if len(state.Tokens) != 2 || state.Token("kept") == nil || state.Token("later") == nil {
			t.Errorf("the tokens are %+v, want only \"kept\" and \"later\"", state.Tokens)
		}
	})
}

func TestAbsentNodeBlocksNoOther(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Roles: nodetest.OneDataNode})
		absent := c.NewNode("b")
		c.Admit(absent, cluster.RoleData, "")

		c.Join(c.NewNode("c"), cluster.RoleData, "")
		clusterLeader(c, 2)
		c.MustDo(addToken("both")) // so the absent node is not the second voter

		c.Start(absent)
		clusterLeader(c, 3)
	})
}
