package node_test

import (
	"errors"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/node"
	"holdfast/test/nodetest"
)

// TestOnLeader sends a leader-only request right after the old leader is lost. The caller must not
// need to retry.
func TestOnLeader(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		leader := c.Leader()
		asked := c.Other(leader)
		c.MustStop(leader)
		r, err := asked.API().Explain(c.Context(), "v")
		if err != nil || r.Leader == leader.Name {
			t.Errorf("%+v, %v", r, err)
		}
		// If there is no leader, the request fails after a while.
		for _, n := range c.Nodes {
			if n != asked && n.Running() {
				c.MustStop(n)
			}
		}
		nodetest.Await(t, func() bool {
			_, v, err := c.View(asked)
			return err == nil && v.Leader == ""
		}, func() string { return "it knows of a leader" })
		var e *api.Error
		if _, err := asked.API().Explain(c.Context(), "v"); !errors.As(err, &e) || e.Status != node.StatusNotLeader || !strings.Contains(e.Message, "has no leader") {
			t.Errorf("without a leader: %v", err)
		}
	})
}
