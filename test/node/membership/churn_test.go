package membership

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
	"holdfast/test/tier"
)

// TestChurn changes a volume's membership in every possible way while nodes are killed and cut off
// and a client works. It rebuilds replicas, replaces nodes, puts nodes into standby, and moves
// leadership. No node may exit on its own, and no acknowledged write may be lost.
func TestChurn(t *testing.T) {
	three := []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleData}
	for _, roles := range [][]cluster.Role{three, nodetest.TwoAndWitness} {
		nodetest.Subtest(t, string(roles[2]), func(t *testing.T) {
			churn(t, roles)
		})
	}
}

func churn(t *testing.T, roles []cluster.Role) {
	rng := seed.Rand(t)
	c := nodetest.NewWithVolume(t, nodetest.Options{Roles: roles})
	workload := c.Workload()
	c.AwaitOps(workload, 100)

	done := map[string]int{}
	for _, step := range rng.Perm(tier.Size(12, 60)) {
		rebuilt(c, len(roles))
		c.AwaitInSync(len(roles))
		commitKnown(c)

		target := c.Nodes[rng.IntN(len(c.Nodes))]
		action := []string{"rebuild", "replace", "kill", "isolate", "move", "standby"}[step%6]
		if target.Role == cluster.RoleWitness && (action == "rebuild" || action == "standby") {
			continue
		}

		done[action]++
		switch action {
		case "rebuild":
			rebuild(c, rng, target)
		case "replace":
			c.Kill(target)
			fresh := c.NewNode(fmt.Sprintf("n%d", step))
			c.Join(fresh, target.Role, target.Name)
			c.Forget(target)
			// Until the old node is removed, losing another node would be a second concurrent
			// failure.
			gone(c, target.Name)
		case "kill":
			c.Kill(target)
			c.AwaitOps(workload, uint64(rng.IntN(100)))
			c.Start(target)
		case "isolate":
			c.IsolateFor(target, time.Duration(rng.IntN(500))*time.Millisecond)
		case "move":
			// The result does not matter, because the leader may be changing.
			_, _ = c.Leader().API().MoveVolume(c.Context(), "v", "")
		case "standby":
			for _, on := range []bool{true, false} {
				c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: target.Name, Standby: &on}})
				c.AwaitOps(workload, 50)
			}
		}
	}

	c.AwaitInSync(len(roles))
	t.Logf("%v: %v", roles, done)
	c.Verify(workload)
	c.ExpectEqualReplicas()
}

// rebuild rebuilds a replica, and may kill a node in the process.
func rebuild(c *nodetest.Cluster, rng *rand.Rand, n *nodetest.Node) {
	c.T.Helper()
	c.MustDo(cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: n.Name}})
	if rng.IntN(2) == 0 {
		time.Sleep(time.Duration(rng.IntN(300)) * time.Millisecond)
		victim := c.Nodes[rng.IntN(len(c.Nodes))]
		c.Kill(victim)
		c.Start(victim)
	}
	rebuilt(c, 3)
}

// commitKnown waits until all nodes know of what the leader has committed so far. A replica's
// promotion protects against the loss of the leader only then, which is up to a tick after the
// leader has reported it.
func commitKnown(c *nodetest.Cluster) {
	c.T.Helper()
	_, leaders, err := c.View(c.Leader())
	if err != nil {
		c.T.Fatal(err)
	}

	for _, n := range c.Nodes {
		nodetest.Await(c.T, func() bool {
			_, own, err := c.View(n)
			return err == nil && own.Raft.Applied >= leaders.Raft.Commit
		}, func() string { return "node " + n.Name + " has not applied the leader's log" })
	}
}

// gone waits until a node is no longer a member.
func gone(c *nodetest.Cluster, name string) {
	c.T.Helper()
	nodetest.Await(c.T, func() bool {
		state, err := c.Nodes[0].API().State(c.Context())
		return err == nil && state.NodeNamed(name) == nil
	}, func() string { return "node " + name + " is still a member" })
}

// rebuilt waits until the volume has all its members and no replicas are moving.
func rebuilt(c *nodetest.Cluster, members int) {
	c.T.Helper()
	nodetest.Await(c.T, func() bool {
		// One node's answer is not enough, because that node may not have heard of the change yet.
		for _, n := range c.Nodes {
			if !n.Running() {
				continue
			}
			state, err := n.API().State(c.Context())
			if err != nil || state.Volume("v") == nil {
				return false
			}

			v := state.Volume("v")
			if len(v.Members) != members || len(v.Rebuild) > 0 || len(v.Former) > 0 {
				return false
			}
		}
		return true
	}, func() string { return "the copies of the volume are still moving" })
}
