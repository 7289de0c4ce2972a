package serving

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
		c := nodetest.New(t, nodetest.Options{Extra: "    node_port: 2050\n    nodes: [a, b]\n"})
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
		c.AwaitInSync(2)
		nodeA := c.Nodes[0]
		nodeB := c.Nodes[1]
		visited := c.Nodes[2]

		mount := func(n *nodetest.Node) nfsclient.Client {
			t.Helper()
			addr := strings.Replace(n.Peer, ":7420", ":2050", 1)
			client, err := c.TryMount(c.Context(), nfsclient.Config{Address: addr, Export: "/data"})
			if err != nil {
				t.Fatalf("mount at node %s: %v", n.Name, err)
			}
			return client
		}
		client := mount(visited)

		round := 0
		works := func() {
			t.Helper()
			round++
			content := []byte(fmt.Sprint("round ", round))
			c.MustWrite(client, "f", content)
			c.MustRead(c.Mount("4.1", "/data"), "f", content)
		}

		works()
		c.Transfer(nodeB)
		works()
		c.Transfer(nodeA)
		works()

		// The leader is lost and comes back. With only two replicas, the volume waits for it.
		c.MustStop(nodeA)
		c.Start(nodeA)
		works()

		// Move a replica from node b to the visited node.
		spec := c.Spec()
		spec.Nodes = []string{"a", "c"}
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		moved := func(members ...string) {
			t.Helper()
			nodetest.Await(t, func() bool {
				_, v, err := c.View(c.Leader())
				settled := err == nil && !v.Changing
				return settled && slices.Equal(v.Members, members) && len(v.Replicas) == len(members)
			}, func() string { return fmt.Sprintf("the copies do not move to %q", members) })
		}
		moved("a", "c")
		works()

		viaB := mount(nodeB)
		c.MustRead(viaB, "f", []byte(fmt.Sprint("round ", round)))
		c.Transfer(visited)
		works()
		c.MustRead(viaB, "f", []byte(fmt.Sprint("round ", round)))

		// Move it back.
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: c.Spec()}})
		moved("a", "b")
		works()

		// Without a node port, nothing listens.
		spec = c.Spec()
		spec.NodePort = 0
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		nodetest.Await(t, func() bool {
			conn, err := platform.Dial(c.Context(), "tcp", strings.Replace(visited.Peer, ":7420", ":2050", 1))
			if err == nil {
				conn.Close()
			}
			return err != nil
		}, func() string { return "the node port is open" })
	})
}

// TestPortsTaken gives a volume node ports that the nodes already use themselves.
func TestPortsTaken(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{
			OneMachine: true,
			Roles:      nodetest.OneDataNode,
			Extra:      "    copies: 1\n",
		})
		refused := func(what string, cmd cluster.Command, want string) {
			t.Helper()
			if reason := c.MustRefuse(cmd); !strings.Contains(reason, want) {
				t.Errorf("%s: got %q, want a refusal with %q", what, reason, want)
			}
		}

		spec := c.Spec()
		spec.NodePort = 7420
		set := cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}}
		refused("the nodes' own port", set, "port 7420 is used by node a")
		apply := cluster.Command{ApplySpec: &cluster.ApplySpec{Spec: config.Spec{Volumes: []config.VolumeSpec{spec}}}}
		refused("the nodes' own port, in a file", apply, "port 7420 is used by node a")

		other := c.Spec()
		other.Name = "w"
		other.Listen = strings.Replace(c.Nodes[0].Peer, ":7420", ":2051", 1)
		other.NodePort = 2049
		add := cluster.Command{AddVolume: &cluster.AddVolume{Spec: other}}
		refused("another volume's port", add, "volumes[v].listen")
	})
}
