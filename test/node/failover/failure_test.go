package failover

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
	"holdfast/test/tier"
)

// TestRebuild replaces a node's disk with an empty disk while clients write.
func TestRebuild(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		workload := c.Workload()
		c.AwaitOps(workload, 200)

		for _, lost := range []*nodetest.Node{c.Other(c.Leader()), c.Leader()} {
			c.AwaitInSync(3)
			c.Kill(lost)
			if err := os.RemoveAll(lost.Dir); err != nil {
				t.Fatal(err)
			}
			c.AwaitOps(workload, 500)

			c.Join(lost, cluster.RoleData, lost.Name)
			c.AwaitInSync(3)
			c.AwaitOps(workload, 100)
			c.Transfer(lost) // it is a full member again
		}

		c.Verify(workload)
		c.ExpectEqualReplicas()
	})
}

// TestMinority stops two of three nodes. Nothing is served, the status explains why, and requests
// wait until one of the two nodes is back.
func TestMinority(t *testing.T) {
	for _, version := range []string{"4.1", "3"} {
		nodetest.Subtest(t, version, func(t *testing.T) {
			c := nodetest.NewWithVolume(t, nodetest.Options{})
			client := c.Mount(version, "/data")
			c.MustWrite(client, "f", []byte("before"))
			c.AwaitInSync(3)

			leader := c.Leader()
			away := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *nodetest.Node) bool { return n == leader })
			c.Kill(away...)
			written := make(chan error, 1)
			go func() { written <- c.Write(client, "f", []byte("within")) }()
			nodetest.Await(t, func() bool {
				_, v, err := c.View(leader)
				leaderless := err == nil && !v.Serving && v.Leader == ""
				return leaderless && len(c.Alerts(leader, "node-alone")) == 1
			}, func() string { return "status does not say that there is no leader" })

			ctx, cancel := context.WithTimeout(c.Context(), time.Second)
			defer cancel()
			if attr, err := client.GetAttr(ctx, client.Root()); err == nil {
				t.Errorf("GETATTR in a minority: got %+v, want no answer", attr)
			}
			select {
			case err := <-written:
				t.Fatalf("a write in a minority returned %v, want it to wait", err)
			default:
			}

			c.Start(away[0])
			if err := <-written; err != nil {
				t.Errorf("the write that waited: %v", err)
			}
			c.MustRead(client, "f", []byte("within"))
			c.Start(away[1])
			c.ExpectEqualReplicas()
		})
	}
}

// TestKillLoop kills or cuts off one node at a time at random moments under load, and finally kills
// all nodes simultaneously. No acknowledged write may be lost.
func TestKillLoop(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		rng := seed.Rand(t)
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		workload := c.Workload()
		c.AwaitOps(workload, 100)

		for range tier.Size(10, 60) {
			victim := c.Nodes[rng.IntN(3)]
			if rng.IntN(2) == 0 {
				victim = c.Leader()
			}

			if rng.IntN(4) == 0 {
				c.IsolateFor(victim, time.Duration(rng.IntN(700))*time.Millisecond)
			} else {
				c.Kill(victim)
				if rng.IntN(3) > 0 {
					c.AwaitOps(workload, uint64(rng.IntN(300)))
				}
				c.Start(victim)
			}

			// Wait until this node is in sync before killing the next, because two of three nodes
			// must have all data.
			c.AwaitInSync(3)
			c.AwaitOps(workload, uint64(1+rng.IntN(100)))
		}

		c.Kill(c.Nodes...)
		c.Start(c.Nodes...)
		c.Leader()
		c.AwaitOps(workload, 100)
		c.Verify(workload)
		c.ExpectEqualReplicas()
	})
}

// TestUnauthenticatedPeers tries to join with invalid tokens and connects with another cluster's
// certificate. Each attempt is rejected with a reason.
func TestUnauthenticatedPeers(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{})
		other := nodetest.New(t, nodetest.Options{Beside: c, Roles: []cluster.Role{cluster.RoleData}})
		ctx := c.Context()
		token := func(c *nodetest.Cluster, lifetime time.Duration) string {
			var result api.TokenResult
			var err error
			nodetest.Await(t, func() bool {
				result, err = c.Nodes[0].API().CreateToken(ctx, api.TokenRequest{Role: "data", Lifetime: lifetime})
				return err == nil
			}, func() string { return fmt.Sprint(err) })
			return result.Token
		}

		good := token(c, time.Hour)
		used := token(c, time.Hour)
		short := token(c, 2*time.Second)
		expiry := time.Now().Add(3 * time.Second)
		try := func(token string) error {
			options := join.Options{Data: t.TempDir(), Name: "z", Peer: c.Network + ".200:7420"}
			_, err := join.Join(ctx, c.Nodes[1].Peer, token, options)
			return err
		}

		if err := try(used); err != nil {
			t.Fatal(err)
		}
		for _, tt := range []struct{ name, token, want string }{
			{"used", used, "it was already used"},
			{"of another cluster", token(other, time.Hour), "not in the cluster that issued the token"},
			{"cut off", good[:len(good)-2], "token"},
			{"nonsense", "hello", "token"},
		} {
			t.Log(tt.name)
			if err := try(tt.token); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("error %v, want one with %q", err, tt.want)
			}
		}

		time.Sleep(time.Until(expiry))
		err := try(short)
		reason := fmt.Sprint(err)
		if !strings.Contains(reason, "expired") && !strings.Contains(reason, "unknown token") {
			t.Errorf("joining with an expired token: got %v, want \"expired\" or \"unknown token\"", err)
		}

		id, err := identity.Load(identity.Dir(other.Nodes[0].Dir))
		if err != nil {
			t.Fatal(err)
		}
		if err := statusAs(ctx, id, c.Nodes[0].Peer); err == nil {
			t.Error("a node of another cluster was let in")
		}

		// A removed node is no longer admitted.
		id, err = identity.Load(identity.Dir(c.Nodes[2].Dir))
		if err != nil {
			t.Fatal(err)
		}
		if err := statusAs(ctx, id, c.Nodes[0].Peer); err != nil {
			t.Errorf("a node was not let in: %v", err)
		}

		c.MustDo(cluster.Command{RemoveNode: &cluster.RemoveNode{Name: "z", Force: true}})
		c.MustDo(cluster.Command{RemoveNode: &cluster.RemoveNode{Name: "c", Force: true}})
		nodetest.Await(t, func() bool {
			s, err := c.Nodes[0].API().State(ctx)
			return err == nil && s.NodeNamed("c") == nil
		}, func() string { return "the node is not removed" })
		if err := statusAs(ctx, id, c.Nodes[0].Peer); err == nil || !errors.Is(err, identity.ErrRefused) {
			t.Errorf("a request by a removed node: got %v, want ErrRefused", err)
		}
	})
}

// statusAs requests a node's status using the given identity.
func statusAs(ctx context.Context, id *identity.Identity, addr string) error {
	creds, err := id.Credentials()
	if err != nil {
		return err
	}

	dialer := link.Dialer{Creds: creds}
	client := peerapi.NewRemoteClient(addr, "", func(ctx context.Context) (net.Conn, error) {
		return dialer.Dial(ctx, addr, 0, link.ProtoAPI)
	})
	defer client.Close()
	_, err = client.Status(ctx, true)
	return err
}

// TestStartErrors starts nodes that cannot work, and checks that each error explains what to do.
func TestStartErrors(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		first := c.Nodes[0]
		copied := filepath.Join(t.TempDir(), "copy")
		whole := filepath.Join(t.TempDir(), "whole")
		for _, dir := range []string{
			filepath.Join(copied, "identity"),
			filepath.Join(whole, "identity"),
			filepath.Join(whole, "cluster"),
		} {
			if err := os.CopyFS(dir, os.DirFS(filepath.Join(first.Dir, filepath.Base(dir)))); err != nil {
				t.Fatal(err)
			}
		}

		groups, err := os.ReadFile(filepath.Join(first.Dir, "groups.json"))
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(whole, "groups.json"), groups, 0o600); err != nil {
			t.Fatal(err)
		}

		for i, tt := range []struct {
			name, data, listen, want string
		}{
			{"directory in use", first.Dir, c.Network + ".8:7420", "is in use by another holdfast process"},
			{"no identity", t.TempDir(), c.Network + ".8:7420", "run holdfast init or holdfast join"},
			{"port in use", whole, first.Peer, "`listen` in the node's configuration file"},
			{"half a directory", copied, c.Network + ".8:7420", "the data directory is incomplete"},
		} {
			t.Log(tt.name)
			n := c.NewNode(fmt.Sprint("x", i))
			n.Dir = tt.data
			n.Peer = tt.listen
			n.Machine = first.Machine
			n.Configure()

			c.Start(n)
			err := c.AwaitExit(n)
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("error %v, want one with %q", err, tt.want)
			}
		}
	})
}

// TestListenAddressInUse lets another program hold the volume's address. The leader reports this
// and serves once the address is free.
func TestListenAddressInUse(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{OneMachine: true})
		free := c.Occupy(c.Nodes[0], c.Addr)
		c.AddVolume()
		c.AwaitLogged(c.Leader(), "cannot listen yet")

		free()
		c.MustWrite(c.Mount("4.1", "/data"), "f", []byte("x"))
	})
}
