package node

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
)

// TestRebuild replaces a node's disk with an empty disk while clients write.
func TestRebuild(t *testing.T) {
	long(t)
	c := newCluster(t, clusterOptions{processes: true}).startAll()
	w := c.workload()
	c.busy(w, 200)
	for _, lost := range []*testNode{c.other(c.leader()), c.leader()} {
		c.inSync(3)
		c.kill(lost)
		if err := os.RemoveAll(lost.dir); err != nil {
			t.Fatal(err)
		}
		c.busy(w, 500)
		c.join(lost, cluster.RoleData, lost.name)
		c.inSync(3)
		c.busy(w, 100)
		c.transfer(lost) // it is a full member again
	}
	c.verify(w)
	c.equal()
}

// TestMinority stops two of three nodes. Nothing is served, the status explains why, and requests
// wait until one of the two nodes is back.
func TestMinority(t *testing.T) {
	long(t)
	for _, version := range []string{"4.1", "3"} {
		t.Run(version, func(t *testing.T) {
			c := newCluster(t, clusterOptions{processes: true}).startAll()
			cl := c.mount(version, "/data")
			c.mustWrite(cl, "f", []byte("before"))
			c.inSync(3)
			leader := c.leader()
			away := slices.DeleteFunc(slices.Clone(c.nodes), func(n *testNode) bool { return n == leader })
			for _, n := range away {
				c.kill(n)
			}
			written := make(chan error, 1)
			go func() { written <- c.write(cl, "f", []byte("within")) }()
			await(t, testTimeout, func() bool {
				_, v, err := c.view(leader)
				return err == nil && !v.Serving && v.Leader == "" && len(c.alerts(leader, "node-alone")) == 1
			}, func() string { return "status does not say that there is no leader" })
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			if a, err := cl.GetAttr(ctx, cl.Root()); err == nil {
				t.Errorf("a minority answers: %+v", a)
			}
			select {
			case err := <-written:
				t.Fatalf("a minority answered a write: %v", err)
			default:
			}
			c.start(away[0])
			if err := <-written; err != nil {
				t.Errorf("the write that waited: %v", err)
			}
			c.mustRead(cl, "f", []byte("within"))
			c.start(away[1])
			c.equal()
		})
	}
}

// killTime is how long TestKillLoop keeps killing nodes.
const killTime = 12 * time.Second

// TestKillLoop kills or pauses one node at a time at random moments under load, and finally kills
// all nodes simultaneously. No acknowledged write may be lost.
func TestKillLoop(t *testing.T) {
	limit := killTime
	if testing.Short() {
		limit = 4 * time.Second
	}
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 1))
	c := newCluster(t, clusterOptions{processes: true}).startAll()
	w := c.workload()
	c.busy(w, 100)
	kills := 0
	for end := time.Now().Add(limit); time.Now().Before(end); kills++ {
		victim := c.nodes[rng.IntN(3)]
		if rng.IntN(2) == 0 {
			victim = c.leader()
		}
		if rng.IntN(4) == 0 {
			// A paused leader keeps the listener's address, and therefore the clients, until it
			// notices that it has lost leadership.
			c.signal(victim, syscall.SIGSTOP)
			time.Sleep(time.Duration(rng.IntN(700)) * time.Millisecond)
			c.signal(victim, syscall.SIGCONT)
		} else {
			c.kill(victim)
			if rng.IntN(3) > 0 {
				c.busy(w, uint64(rng.IntN(300)))
			}
			c.start(victim)
		}
		// Wait until this node is in sync before killing the next, because two of three nodes must
		// have all data.
		c.inSync(3)
		c.busy(w, uint64(1+rng.IntN(100)))
	}
	for _, n := range c.nodes {
		c.signal(n, syscall.SIGKILL) // kill all nodes before waiting for any
	}
	for _, n := range c.nodes {
		c.kill(n)
	}
	for _, n := range c.nodes {
		c.start(n)
	}
	c.leader()
	c.busy(w, 100)
	t.Logf("%d kills and stops, and all at once", kills)
	c.verify(w)
	c.equal()
}

// TestUnauthenticatedPeers tries to join with invalid tokens and connects with another cluster's
// certificate. Each attempt is rejected with a reason.
func TestUnauthenticatedPeers(t *testing.T) {
	checkGoroutines(t)
	c, other := newCluster(t, clusterOptions{}), newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData}})
	ctx := c.context()
	token := func(c *testCluster, lifetime time.Duration) string {
		var r api.TokenResult
		var err error
		await(t, testTimeout, func() bool {
			r, err = c.nodes[0].api().CreateToken(ctx, api.TokenRequest{Role: "data", Lifetime: lifetime})
			return err == nil
		}, func() string { return fmt.Sprint(err) })
		return r.Token
	}
	good := token(c, time.Hour)
	used := token(c, time.Hour)
	short := token(c, 2*time.Second)
	expiry := time.Now().Add(3 * time.Second)
	try := func(token string) error {
		_, err := join.Join(ctx, c.nodes[1].peer, token, join.Options{Data: t.TempDir(), Name: "z", Peer: c.network + ".9:7420"})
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
		t.Run(tt.name, func(t *testing.T) {
			if err := try(tt.token); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("error %v, want one with %q", err, tt.want)
			}
		})
	}
	await(t, testTimeout, func() bool { return time.Now().After(expiry) }, func() string { return "the clock stands still" })
	if err := try(short); err == nil || !strings.Contains(err.Error(), "expired") && !strings.Contains(err.Error(), "unknown token") {
		t.Errorf("an expired token: %v", err)
	}
	id, err := identity.Load(identity.Dir(other.nodes[0].dir))
	if err != nil {
		t.Fatal(err)
	}
	if err := statusAs(ctx, id, c.nodes[0].peer); err == nil {
		t.Error("a node of another cluster was let in")
	}
	// A removed node is no longer admitted.
	id, err = identity.Load(identity.Dir(c.nodes[2].dir))
	if err != nil {
		t.Fatal(err)
	}
	if err := statusAs(ctx, id, c.nodes[0].peer); err != nil {
		t.Errorf("a node was not let in: %v", err)
	}
	c.mustDo(cluster.Command{RemoveNode: &cluster.RemoveNode{Name: "z", Force: true}})
	c.mustDo(cluster.Command{RemoveNode: &cluster.RemoveNode{Name: "c", Force: true}})
	await(t, testTimeout, func() bool {
		s, err := c.nodes[0].api().State(ctx)
		return err == nil && s.NodeNamed("c") == nil
	}, func() string { return "the node is not removed" })
	if err := statusAs(ctx, id, c.nodes[0].peer); err == nil || !errors.Is(err, link.ErrRefused) {
		t.Errorf("a removed node was let in, or hears something else: %v", err)
	}
}

// statusAs requests a node's status using the given identity.
func statusAs(ctx context.Context, id *identity.Identity, addr string) error {
	creds, err := id.Credentials()
	if err != nil {
		return err
	}
	dialer := link.Dialer{Creds: creds}
	cl := peerapi.NewRemoteClient(addr, "", func(ctx context.Context) (net.Conn, error) { return dialer.Dial(ctx, addr, 0, link.ProtoAPI) })
	defer cl.Close()
	_, err = cl.Status(ctx, true)
	return err
}

// TestStartErrors starts nodes that cannot work, and checks that each error explains what to do.
func TestStartErrors(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData}}).startAll()
	first := c.nodes[0]
	copied, whole := filepath.Join(t.TempDir(), "copy"), filepath.Join(t.TempDir(), "whole")
	for _, dir := range []string{filepath.Join(copied, "identity"), filepath.Join(whole, "identity"), filepath.Join(whole, "cluster")} {
		if err := os.CopyFS(dir, os.DirFS(filepath.Join(first.dir, filepath.Base(dir)))); err != nil {
			t.Fatal(err)
		}
	}
	groups, err := os.ReadFile(filepath.Join(first.dir, "groups.json"))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(whole, "groups.json"), groups, 0o600); err != nil {
		t.Fatal(err)
	}
	for i, tt := range []struct {
		name, data, listen, want string
	}{
		{"directory in use", first.dir, c.network + ".8:7420", "is in use by another holdfast process"},
		{"no identity", t.TempDir(), c.network + ".8:7420", "run holdfast init or holdfast join"},
		{"port in use", whole, first.peer, "`listen` in the node's configuration file"},
		{"half a directory", copied, c.network + ".8:7420", "the data directory is incomplete"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n := &testNode{name: "x", dir: tt.data, file: fmt.Sprintf("%s/%d.yaml", t.TempDir(), i), log: c.dir + "/x.log"}
			if err := os.WriteFile(n.file, []byte(fmt.Sprintf("data: %s\nlisten: %s\nmetrics: none\n", tt.data, tt.listen)), 0o600); err != nil {
				t.Fatal(err)
			}
			c.start(n)
			err := c.ended(n)
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("error %v, want one with %q", err, tt.want)
			}
		})
	}
}

// TestListenAddressInUse lets another program hold the volume's address. The leader reports this
// and serves once the address is free.
func TestListenAddressInUse(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{})
	free := occupy(t, c.addr)
	c.startAll()
	c.logged(c.leader(), "cannot listen yet")
	free()
	c.mustWrite(c.mount("4.1", "/data"), "f", []byte("x"))
}
