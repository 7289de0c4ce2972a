//go:build faults

package lab

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
)

// TestClientsReachLeader breaks only the network between a node and the clients. If the node is the
// leader, another node takes over. If it is a follower, nothing moves.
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
			l := ForTest(t)
			c := formCluster(t, l, roles.options)
			w, err := l.StartWriter(t.Context(), c.Export())
			if err != nil {
				t.Fatal(err)
			}
			for _, fault := range []struct {
				name       string
				begin, end func(port string) error
			}{
				{"no carrier", l.Net.LinkDown, l.Net.LinkUp},
				{"silent cut", l.Net.Cut, l.Net.Reconnect},
			} {
				t.Run("leader, "+fault.name, func(t *testing.T) {
					leader := awaitHealthy(t, c)
					begun := time.Now()
					if err := fault.begin(leader.Name); err != nil {
						t.Fatal(err)
					}
					awaitWrites(t, w, begun)
					if err := fault.end(leader.Name); err != nil {
						t.Fatal(err)
					}
				})
				t.Run("follower, "+fault.name, func(t *testing.T) {
					leader := awaitHealthy(t, c)
					next := other(t, c, leader)
					if err := fault.begin(next.Name); err != nil {
						t.Fatal(err)
					}
					begun := time.Now()
					time.Sleep(10 * time.Second) // nothing must happen during this time
					if now, err := c.AwaitLeader(t.Context(), nil); err != nil || now != leader {
						t.Errorf("leadership moved from %s to %s: %v", leader.Name, now.Name, err)
					}
					awaitWrites(t, w, begun)
					if err := fault.end(next.Name); err != nil {
						t.Fatal(err)
					}
				})
			}
		})
	}
}

// TestLookFirst runs commands that would leave clients unserved. They must be refused with a
// message that names the obstacle.
func TestLookFirst(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c := formCluster(t, l, ClusterOptions{Roles: DataNodes(3), TwoNetworks: true})
	heal, err := takePort(func(context.Context, *scene) (func() error, error) { return done, nil })(t.Context(), setScene(t, c))
	if err != nil {
		t.Fatal(err)
	}
	defer heal()
	leader := awaitHealthy(t, c)
	next, err := c.await(t.Context(), "a node that says which program has its port", func(all []api.VolumeStatus, _ []error) *Node {
		for i := range all {
			if strings.Contains(fmt.Sprint(all[i].Faults), "lab.test on node") {
				return c.Nodes[i]
			}
		}
		return nil
	})
	if err != nil || next == leader {
		t.Fatal(leader.Name, err)
	}
	_, err = l.Net.AddNode("outsider", "10.94.0.77")
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range []struct {
		want string // "" if the command succeeds
		args []string
	}{
		{"on node " + next.Name + " is using port 2049", []string{"move", clusterVolume, "--to", next.Name}},
		{"no interface has an address in 10.77.0.0/24", []string{"volume", "set", clusterVolume, "--address", "10.77.0.5/24", "--device", ""}},
		{"in use by another machine", []string{"volume", "set", clusterVolume, "--address", "10.94.0.77/24"}},
		{"in use by another machine", []string{"volume", "create", "more", "--address", "10.94.0.77/24", "--device", "eth0"}},
		{"", []string{"volume", "create", "more", "--address", "10.94.0.78/24", "--device", "eth0"}},
		{"", []string{"volume", "set", "more", "--address", "10.94.0.79/24"}},
	} {
		begun := time.Now()
		out, err := c.Nodes[0].Holdfast(t.Context(), s.args...)
		t.Logf("%v took %v: %s %v", s.args, time.Since(begun), out, err)
		if (err == nil) != (s.want == "") || (err != nil && !strings.Contains(err.Error(), s.want)) {
			t.Errorf("%v: %v, want %q", s.args, err, s.want)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	if conn, err := l.Net.Dial(ctx, "10.94.0.79:2049"); err != nil {
		t.Error("said to be served: ", err)
	} else {
		conn.Close()
	}
}
