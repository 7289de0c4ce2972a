package node

import (
	"errors"
	"strings"
	"testing"

	"holdfast/internal/admin/api"
)

// TestOnLeader sends a leader-only request right after the old leader is lost. The caller must not
// need to retry.
func TestOnLeader(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	leader := c.leader()
	asked := c.other(leader)
	c.mustStop(leader)
	r, err := asked.api().Explain(c.context(), "v")
	if err != nil || r.Leader == leader.name {
		t.Errorf("%+v, %v", r, err)
	}
	// If there is no leader, the request fails after a while.
	for _, n := range c.nodes {
		if n != asked && n.running() {
			c.mustStop(n)
		}
	}
	await(t, testTimeout, func() bool {
		_, v, err := c.view(asked)
		return err == nil && v.Leader == ""
	}, func() string { return "it knows of a leader" })
	var e *api.Error
	if _, err := asked.api().Explain(c.context(), "v"); !errors.As(err, &e) || e.Status != statusNotLeader || !strings.Contains(e.Message, "has no leader") {
		t.Errorf("without a leader: %v", err)
	}
}
