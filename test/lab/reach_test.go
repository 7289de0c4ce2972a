//go:build faults

package lab

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/wire/nfsclient"
)

// TestClientsReachLeader breaks only the network between a node and the clients. If the node is the
// leader, another node takes over, although a client on its own machine is still served. If it is a
// follower, nothing moves.
func TestClientsReachLeader(t *testing.T) {
	t.Parallel()
	for _, roles := range []struct {
		name    string
		options ClusterOptions
	}{
		{"three", ClusterOptions{Roles: DataNodes(3), TwoNetworks: true}},
		{"two and a witness", ClusterOptions{Roles: TwoPlusWitness(), TwoNetworks: true}},
	} {
		t.Run(roles.name, func(t *testing.T) {
			lab := ForTest(t)
			cluster := formCluster(t, lab, roles.options)
			writer, err := lab.StartWriter(t.Context(), cluster.Export())
			if err != nil {
				t.Fatal(err)
			}

			for _, fault := range []struct {
				name       string
				begin, end func(port string) error
			}{
				{"no carrier", lab.Net.LinkDown, lab.Net.LinkUp},
				{"silent cut", lab.Net.Cut, lab.Net.Reconnect},
			} {
				t.Run("leader, "+fault.name, func(t *testing.T) {
					leader := awaitHealthy(t, cluster)
					useFromNode(t, leader)
					begun := time.Now()
					if err := fault.begin(leader.Name); err != nil {
						t.Fatal(err)
					}
					awaitWrites(t, writer, begun)
					if err := fault.end(leader.Name); err != nil {
						t.Fatal(err)
					}
				})

				t.Run("follower, "+fault.name, func(t *testing.T) {
					leader := awaitHealthy(t, cluster)
					next := other(t, cluster, leader)
					if err := fault.begin(next.Name); err != nil {
						t.Fatal(err)
					}

					begun := time.Now()
					time.Sleep(10 * time.Second) // nothing must happen during this time
					now, err := cluster.AwaitLeader(t.Context(), nil)
					if err != nil {
						t.Errorf("got no leader (%v), want node %s to stay the leader", err, leader.Name)
					} else if now != leader {
						t.Errorf("leadership moved to node %s, want it to stay on node %s", now.Name, leader.Name)
					}
					awaitWrites(t, writer, begun)

					if err := fault.end(next.Name); err != nil {
						t.Fatal(err)
					}
				})
			}
		})
	}
}

// useFromNode keeps a client busy on a node's machine until the test ends.
func useFromNode(t *testing.T, node *Node) {
	t.Helper()
	ctx := dialingFrom(t.Context(), node.netns)
	client, err := nfsclient.Mount(ctx, nfsclient.Config{Address: clusterNFSAddr, Export: "/data"})
	mustAll(t, err)

	var busy sync.WaitGroup
	t.Cleanup(busy.Wait)
	busy.Go(func() {
		defer client.Close(ctx)
		for wait.Pause(ctx, 100*time.Millisecond) {
			_, _ = client.GetAttr(ctx, client.Root()) // the machine may be cut off
		}
	})
}

// TestLookFirst runs commands that would leave clients unserved. They must be refused with a
// message that names the obstacle.
func TestLookFirst(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	cluster := formCluster(t, lab, ClusterOptions{Roles: DataNodes(3), TwoNetworks: true})
	noFault := func(context.Context, *scene) (func() error, error) { return done, nil }
	heal, err := takePort(noFault)(t.Context(), setScene(t, cluster))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = heal() }()

	leader := awaitHealthy(t, cluster)
	reportsTakenPort := func(all []api.VolumeStatus, _ []error) *Node {
		for i := range all {
			if strings.Contains(fmt.Sprint(all[i].Faults), "lab.test on node") {
				return cluster.Nodes[i]
			}
		}
		return nil
	}
	next, err := cluster.await(t.Context(), "a node that says which program has its port", reportsTakenPort)
	if err != nil {
		t.Fatal(err)
	}
	if next == leader {
		t.Fatalf("the leader, node %s, reports the taken port, want a follower to report it", leader.Name)
	}

	_, err = lab.Net.AddNode("outsider", "10.94.0.77")
	if err != nil {
		t.Fatal(err)
	}

	for _, step := range []struct {
		want string // "" if the command succeeds
		args []string
	}{
		{"on node " + next.Name + " is using port 2049", []string{"move", clusterVolume, "--to", next.Name}},
		{
			"no interface has an address in 10.77.0.0/24",
			[]string{"volume", "set", clusterVolume, "--address", "10.77.0.5/24", "--device", ""},
		},
		{"in use by another machine", []string{"volume", "set", clusterVolume, "--address", "10.94.0.77/24"}},
		{
			"in use by another machine",
			[]string{"volume", "create", "more", "--address", "10.94.0.77/24", "--device", "eth0"},
		},
		{"", []string{"volume", "create", "more", "--address", "10.94.0.78/24", "--device", "eth0"}},
		{"", []string{"volume", "set", "more", "--address", "10.94.0.79/24"}},
	} {
		begun := time.Now()
		out, err := cluster.Nodes[0].Holdfast(t.Context(), step.args...)
		t.Logf("%v took %v: %s %v", step.args, time.Since(begun), out, err)

		if step.want == "" {
			if err != nil {
				t.Errorf("%v: got %v, want success", step.args, err)
			}
		} else if err == nil || !strings.Contains(err.Error(), step.want) {
			t.Errorf("%v: got %v, want an error with %q", step.args, err, step.want)
		}
	}

	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	if conn, err := lab.Net.Dial(ctx, "10.94.0.79:2049"); err != nil {
		t.Errorf("dial the volume's new address: got %v, want a connection", err)
	} else {
		conn.Close()
	}
}
