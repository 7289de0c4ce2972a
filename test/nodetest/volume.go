package nodetest

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// Spec returns the volume's configuration.
func (c *Cluster) Spec() config.VolumeSpec { return c.SpecAt("v", c.Addr) }

// SpecAt is like Spec for a volume with another name, address and port.
func (c *Cluster) SpecAt(name, addr string) config.VolumeSpec {
	c.T.Helper()
	address := "{kind: listen}"
	if !c.Options.OneMachine {
		host, _, _ := net.SplitHostPort(addr)
		address = "{kind: ip, ip: " + host + "/24}"
	}

	const format = "volumes:\n  - name: %s\n    address: %s\n    listen: %s\n    reserve: 64MiB\n%s    exports:%s\n"
	text := fmt.Appendf(nil, format, name, address, addr, c.Options.Extra, c.Options.Exports)
	spec, err := config.ParseSpec("test", text)
	c.Must(err)
	return spec.Volumes[0]
}

// AddVolume creates the volume, and waits until all nodes are members of it.
func (c *Cluster) AddVolume() {
	c.T.Helper()
	c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
	c.AwaitInSync(len(c.Nodes))
}

// View returns a running node's view of the first volume.
func (c *Cluster) View(member *Node) (api.Status, api.VolumeStatus, error) {
	status, err := member.API().StatusWith(c.Context(), api.StatusOptions{Local: true})
	if err != nil {
		return status, api.VolumeStatus{}, err
	}
	if len(status.Volumes) == 0 {
		return status, api.VolumeStatus{}, errors.New("no volume")
	}
	return status, status.Volumes[0], nil
}

// Alerts returns the cluster-wide alerts with the given code from a running node's status.
func (c *Cluster) Alerts(member *Node, code string) []api.Alert {
	status, err := member.API().Status(c.Context(), false /* local */)
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(status.Alerts, func(a api.Alert) bool { return a.Code != code })
}

// Leader waits until a node serves, and returns it.
func (c *Cluster) Leader() *Node {
	c.T.Helper()
	var found *Node
	Await(c.T, func() bool {
		for _, member := range c.Nodes {
			if !member.Running() || member.paused() {
				continue
			}

			c.Must(member.failure())
			if _, volume, err := c.View(member); err == nil && volume.Serving && volume.Role == "leader" {
				found = member
				return true
			}
		}
		return false
	}, func() string { return "no node serves" })
	return found
}

// AwaitInSync waits until the leader sees at least count voting members that are in sync and have
// every committed entry, and the volume's membership is not changing.
func (c *Cluster) AwaitInSync(count int) {
	c.T.Helper()
	var last api.VolumeStatus
	Await(c.T, func() bool {
		_, volume, err := c.View(c.Leader())
		if err != nil {
			return false
		}
		last = volume

		inSync := 0
		for _, replica := range volume.Replicas {
			if replica.InSync && replica.Match >= volume.Raft.Commit && !replica.Learner {
				inSync++
			}
		}
		return inSync >= count && !volume.Changing
	}, func() string { return fmt.Sprintf("replicas are not in sync: %+v", last.Replicas) })
}

// Transfer moves leadership to a node. It waits until the node is fit to lead.
func (c *Cluster) Transfer(to *Node) {
	c.T.Helper()
	var err error
	Await(c.T, func() bool {
		from := c.Leader()
		if from != to {
			_, err = from.API().MoveVolume(c.Context(), "v", to.Name)
		}
		return c.Leader() == to
	}, func() string { return fmt.Sprintf("leadership did not move to node %s: %v", to.Name, err) })
}

// ExpectEqualReplicas waits until all replicas are in sync, and fails the test unless their
// contents are equal.
func (c *Cluster) ExpectEqualReplicas() {
	c.T.Helper()
	dataNodes := 0
	for _, role := range c.Options.Roles {
		if role != cluster.RoleWitness {
			dataNodes++
		}
	}

	c.AwaitInSync(len(c.Options.Roles))
	result, err := c.Leader().API().Check(c.Context(), "v")
	if err != nil {
		c.T.Fatal(err)
	}

	if !result.Equal || len(result.Replicas) != dataNodes || len(result.Missing) != 0 {
		c.T.Errorf("the check found %+v, want %d equal replicas and none missing", result, dataNodes)
	}
	for _, replica := range result.Replicas {
		if replica.Digest == "" || replica.Index != result.Replicas[0].Index {
			c.T.Errorf("the check found the replica %+v, want a digest at index %d", replica, result.Replicas[0].Index)
		}
	}
}

// AwaitAutomaticRebuild waits until the cluster has replaced a replica and all are in sync.
func (c *Cluster) AwaitAutomaticRebuild(bad *Node) {
	c.T.Helper()
	Await(c.T, func() bool {
		state, err := c.Other(bad).API().State(c.Context())
		if err != nil {
			return false
		}
		v := state.Volume("v")
		moving := len(v.Rebuild) > 0 || len(v.Former) > 0
		return len(v.Rebuilt) == 1 && !moving && len(v.Members) == 3
	}, func() string { return "the copy is not rebuilt" })

	c.AwaitInSync(3)
	c.AwaitEvent("rebuilding its copy on node " + bad.Name + ": its metadata or log is damaged")
	c.ExpectEqualReplicas()
}

// NewWithVolume is like New followed by AddVolume.
func NewWithVolume(t testing.TB, options Options) *Cluster {
	t.Helper()
	c := New(t, options)
	c.AddVolume()
	return c
}

// RebuildCopy rebuilds a replica and waits until it is rebuilt or replaced. It returns the
// resulting state.
func (c *Cluster) RebuildCopy(bad *Node) (state *cluster.State) {
	c.T.Helper()
	via := c.Other(bad).API()
	before, err := via.State(c.Context())
	if err != nil {
		c.T.Fatal(err)
	}

	c.MustDo(cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: bad.Name, Why: "it is wrong"}})
	Await(c.T, func() bool {
		if state, err = via.State(c.Context()); err != nil {
			return false
		}
		v := state.Volume("v")
		changed := v.Changes > before.Volume("v").Changes
		moving := len(v.Rebuild) > 0 || len(v.Former) > 0
		return changed && !moving && len(v.Members) == 3
	}, func() string { return "the copy is not rebuilt" })
	return state
}

// MustRecover runs a recovery on a node, as soon as the missing nodes count as lost, and returns
// the result.
func (c *Cluster) MustRecover(n *Node, request api.RecoverRequest) api.Recovery {
	c.T.Helper()
	var plan api.Recovery
	var err error
	Await(c.T, func() bool {
		plan, err = n.API().Recover(c.Context(), request)
		outcome := fmt.Sprint(err, plan.Objections)
		tooEarly := strings.Contains(outcome, "may only be restarting") && !request.Force
		return !tooEarly && !strings.Contains(outcome, "no node is running")
	}, func() string { return fmt.Sprint(err, plan.Objections) })
	if err != nil {
		c.T.Fatal(err)
	}
	return plan
}

// ChangeVolume changes the configuration of the volume v.
func (c *Cluster) ChangeVolume(change func(*config.VolumeSpec)) {
	c.T.Helper()
	state, err := c.Leader().API().State(c.Context())
	if err != nil {
		c.T.Fatal(err)
	}

	spec := state.Volume("v").Spec.Clone()
	change(&spec)
	c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
}
