package nodetest

import (
	"errors"
	"fmt"
	"net"
	"slices"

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
	if host, _, _ := net.SplitHostPort(addr); !c.Options.OneMachine {
		address = "{kind: ip, ip: " + host + "/24}"
	}
	s, err := config.ParseSpec("test", fmt.Appendf(nil, "volumes:\n  - name: %s\n    address: %s\n    listen: %s\n    reserve: 64MiB\n%s    exports:%s\n",
		name, address, addr, c.Options.Extra, c.Options.Exports))
	c.Must(err)
	return s.Volumes[0]
}

// AddVolume creates the volume, and waits until all nodes are members of it.
func (c *Cluster) AddVolume() {
	c.T.Helper()
	c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
	c.InSync(len(c.Nodes))
}

// View returns a running node's view of the first volume.
func (c *Cluster) View(n *Node) (api.Status, api.VolumeStatus, error) {
	s, err := n.API().Status(c.Context(), true)
	if err != nil {
		return s, api.VolumeStatus{}, err
	}
	if len(s.Volumes) == 0 {
		return s, api.VolumeStatus{}, errors.New("no volume")
	}
	return s, s.Volumes[0], nil
}

// Alerts returns the cluster-wide alerts with the given code from a running node's status.
func (c *Cluster) Alerts(n *Node, code string) []api.Alert {
	s, err := n.API().Status(c.Context(), false)
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(s.Alerts, func(a api.Alert) bool { return a.Code != code })
}

// Leader waits until a node serves, and returns it.
func (c *Cluster) Leader() *Node {
	c.T.Helper()
	var found *Node
	Await(c.T, func() bool {
		for _, n := range c.Nodes {
			if !n.Running() {
				continue
			}
			c.Must(n.failure())
			if _, v, err := c.View(n); err == nil && v.Serving && v.Role == "leader" {
				found = n
				return true
			}
		}
		return false
	}, func() string { return "no node serves" })
	return found
}

// InSync waits until the leader sees count replicas in sync.
func (c *Cluster) InSync(count int) {
	c.T.Helper()
	var last api.VolumeStatus
	Await(c.T, func() bool {
		_, v, err := c.View(c.Leader())
		if err != nil {
			return false
		}
		last = v
		n := 0
		for _, r := range v.Replicas {
			if r.InSync && r.Match >= v.Raft.Commit && !r.Learner {
				n++
			}
		}
		return n >= count && !v.Changing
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

// Equal waits until all replicas are up, and compares them.
func (c *Cluster) Equal() {
	c.T.Helper()
	want := slices.DeleteFunc(slices.Clone(c.Options.Roles), func(r cluster.Role) bool { return r == cluster.RoleWitness })
	c.InSync(len(c.Options.Roles))
	res, err := c.Leader().API().Check(c.Context(), "v")
	if err != nil {
		c.T.Fatal(err)
	}
	if !res.Equal || len(res.Replicas) != len(want) || len(res.Missing) != 0 {
		c.T.Errorf("replicas: %+v", res)
	}
	for _, r := range res.Replicas {
		if r.Digest == "" || r.Index != res.Replicas[0].Index {
			c.T.Errorf("replica %+v", r)
		}
	}
}
