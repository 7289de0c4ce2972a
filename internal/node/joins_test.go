package node_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/test/nodetest"
)

// TestJoinRefused has machines try to join in roles that they cannot have, and checks that the
// cluster is unchanged.
func TestJoinRefused(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		a := c.Nodes[0]
		token := func(role cluster.Role) (r api.TokenResult, err error) {
			nodetest.Await(t, func() bool {
				r, err = a.API().CreateToken(c.Context(), api.TokenRequest{Role: string(role), Lifetime: time.Hour})
				return err == nil || !strings.Contains(err.Error(), "no node is running")
			}, func() string { return err.Error() })
			return r, err
		}
		if _, err := token(cluster.RoleWitness); err == nil || !strings.Contains(err.Error(), "Add the second data node first") {
			t.Errorf("a token for a witness beside one data node: %v", err)
		}
		first, err := token(cluster.RoleData)
		if err != nil {
			t.Fatal(err)
		}
		witness, err := token(cluster.RoleWitness) // there may be two data nodes soon
		if err != nil {
			t.Fatal(err)
		}
		try := func(token string, role cluster.Role) error {
			_, err := join.Join(c.Context(), a.Peer, token, join.Options{Data: filepath.Join(t.TempDir(), "x"), Name: "x", Peer: c.Network + ".200:7420", Role: role})
			return err
		}
		if err := try(first.Token, cluster.RoleWitness); err == nil || !strings.Contains(err.Error(), "is for a data node") {
			t.Errorf("as a witness, with a token for a data node: %v", err)
		}
		if err := try(witness.Token, cluster.RoleData); err == nil || !strings.Contains(err.Error(), "is for a witness node") {
			t.Errorf("as a data node, with a token for a witness: %v", err)
		}
		if _, err := join.Join(c.Context(), a.Peer, first.Token, join.Options{Data: filepath.Join(t.TempDir(), "x"), Name: "x", Peer: "name.invalid:7420"}); err == nil || !strings.Contains(err.Error(), "cannot resolve name.invalid") {
			t.Errorf("with an unknown name: %v", err)
		}
		c.MustDo(cluster.Command{RemoveToken: &cluster.RemoveToken{ID: first.ID}})
		if err := try(witness.Token, cluster.RoleWitness); err == nil || !strings.Contains(err.Error(), "Add the second data node first") {
			t.Errorf("as a witness beside one data node: %v", err)
		}
		if err := try(first.Token, cluster.RoleData); err == nil || !strings.Contains(err.Error(), "withdrawn") {
			t.Errorf("with a token that was withdrawn: %v", err)
		}
		c.checkBogusTokens(witness.Token)
		s, err := a.API().State(c.Context())
		if err != nil || len(s.Nodes) != 1 || len(s.Tokens) != 1 {
			t.Errorf("nodes %v, tokens %v, %v", s.Nodes, s.Tokens, err)
		}
	})
}

// checkBogusTokens presents tokens that the cluster did not issue, and checks that they leave no
// trace in its log. They look like real tokens, because the CA's hash is not secret.
func (c *testCluster) checkBogusTokens(real string) {
	c.T.Helper()
	known, err := identity.ParseToken(real)
	if err != nil {
		c.T.Fatal(err)
	}
	invented := identity.Token{ID: "aaaaaaaa", Pin: known.Pin}
	guessed := known
	guessed.Secret[0]++
	entry := func() uint64 { return c.MustDo(cluster.Command{SetMaintenance: &cluster.SetMaintenance{}}).Index }
	before := entry()
	var wg sync.WaitGroup
	for i, token := range []identity.Token{invented, guessed, invented, guessed} {
		peer := fmt.Sprintf("%s.200:%d", c.Network, 7420+i) // a separate address, because each join checks that its address is free
		wg.Go(func() {
			_, err := join.Join(c.Context(), c.Nodes[0].Peer, token.String(), join.Options{Data: filepath.Join(c.T.TempDir(), "x"), Name: "x", Peer: peer})
			if err == nil || !strings.Contains(err.Error(), "unknown token: it was already used, was withdrawn") {
				c.T.Errorf("with a token that is none: %v", err)
			}
		})
	}
	wg.Wait()
	if n := entry() - before; n > 4 {
		c.T.Errorf("four unauthenticated peers created %d entries", n-1)
	}
}
