package node_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// TestRemoteNodePort mounts a volume at the node port of a node that holds no replica of it. The
// node forwards to the current leader, even as replicas move to and from it.
func TestRemoteNodePort(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Extra: "    node_port: 2050\n    nodes: [a, b]\n"})
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
		c.InSync(2)
		a := c.Nodes[0]
		b := c.Nodes[1]
		visited := c.Nodes[2]
		mount := func(n *nodetest.Node) nfsclient.Client {
			t.Helper()
			cl, err := c.TryMount(c.Context(), nfsclient.Config{Address: strings.Replace(n.Peer, ":7420", ":2050", 1), Export: "/data"})
			if err != nil {
				t.Fatalf("mount at node %s: %v", n.Name, err)
			}
			return cl
		}
		cl := mount(visited)
		round := 0
		works := func() {
			t.Helper()
			round++
			content := []byte(fmt.Sprint("round ", round))
			c.MustWrite(cl, "f", content)
			c.MustRead(c.Mount("4.1", "/data"), "f", content)
		}
		works()
		c.Transfer(b)
		works()
		c.Transfer(a)
		works()
		// The leader is lost and comes back. With only two replicas, the volume waits for it.
		c.MustStop(a)
		c.Start(a)
		works()
		// Move a replica from b to this node.
		spec := c.Spec()
		spec.Nodes = []string{"a", "c"}
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		moved := func(members ...string) {
			t.Helper()
			nodetest.Await(t, func() bool {
				_, v, err := c.View(c.Leader())
				return err == nil && !v.Changing && slices.Equal(v.Members, members) && len(v.Replicas) == len(members)
			}, func() string { return "the copies do not move" })
		}
		moved("a", "c")
		works()
		at := mount(b)
		c.MustRead(at, "f", []byte(fmt.Sprint("round ", round)))
		c.Transfer(visited)
		works()
		c.MustRead(at, "f", []byte(fmt.Sprint("round ", round)))
		// Move it back.
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: c.Spec()}})
		moved("a", "b")
		works()
		// Without a node port, nothing listens.
		spec = c.Spec()
		spec.NodePort = 0
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		nodetest.Await(t, func() bool {
			nc, err := platform.Dial(c.Context(), "tcp", strings.Replace(visited.Peer, ":7420", ":2050", 1))
			if err == nil {
				nc.Close()
			}
			return err != nil
		}, func() string { return "the node port is open" })
	})
}

// TestPortsTaken gives a volume node ports that the nodes already use themselves.
func TestPortsTaken(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{OneMachine: true, Roles: []cluster.Role{cluster.RoleData}, Extra: "    copies: 1\n"}).startAll()
		v := c.Spec()
		v.NodePort = 7420
		if msg := mustRefuse(c, cluster.Command{SetVolume: &cluster.SetVolume{Spec: v}}); !strings.Contains(msg, "port 7420 is used by node a") {
			t.Errorf("the nodes' own port: %s", msg)
		}
		if msg := mustRefuse(c, cluster.Command{ApplySpec: &cluster.ApplySpec{Spec: config.Spec{Volumes: []config.VolumeSpec{v}}}}); !strings.Contains(msg, "port 7420 is used by node a") {
			t.Errorf("the nodes' own port, in a file: %s", msg)
		}
		other := c.Spec()
		other.Name, other.Listen, other.NodePort = "w", strings.Replace(c.Nodes[0].Peer, ":7420", ":2051", 1), 2049
		if msg := mustRefuse(c, cluster.Command{AddVolume: &cluster.AddVolume{Spec: other}}); !strings.Contains(msg, "volumes[v].listen") {
			t.Errorf("another volume's port: %s", msg)
		}
	})
}
