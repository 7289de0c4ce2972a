package membership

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
		c := nodetest.New(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		member := c.Nodes[0]
		token := func(role cluster.Role) (result api.TokenResult, err error) {
			nodetest.Await(t, func() bool {
				result, err = member.API().CreateToken(c.Context(), api.TokenRequest{
					Role:     string(role),
					Lifetime: time.Hour,
				})
				return err == nil || !strings.Contains(err.Error(), "no node is running")
			}, func() string { return err.Error() })
			return result, err
		}

		_, err := token(cluster.RoleWitness)
		nodetest.WantRefusal(t, "a token for a witness beside one data node", err, "Add the second data node first")

		first, err := token(cluster.RoleData)
		if err != nil {
			t.Fatal(err)
		}
		witness, err := token(cluster.RoleWitness) // there may be two data nodes soon
		if err != nil {
			t.Fatal(err)
		}

		try := func(token string, role cluster.Role) error {
			options := join.Options{
				Data: filepath.Join(t.TempDir(), "x"),
				Name: "x",
				Peer: c.Network + ".200:7420",
				Role: role,
			}
			_, err := join.Join(c.Context(), member.Peer, token, options)
			return err
		}
		err = try(first.Token, cluster.RoleWitness)
		nodetest.WantRefusal(t, "joining as a witness with a token for a data node", err, "is for a data node")
		err = try(witness.Token, cluster.RoleData)
		nodetest.WantRefusal(t, "joining as a data node with a token for a witness", err, "is for a witness node")

		unresolvable := join.Options{Data: filepath.Join(t.TempDir(), "x"), Name: "x", Peer: "name.invalid:7420"}
		_, err = join.Join(c.Context(), member.Peer, first.Token, unresolvable)
		nodetest.WantRefusal(t, "joining with an unknown name", err, "cannot resolve name.invalid")

		c.MustDo(cluster.Command{RemoveToken: &cluster.RemoveToken{ID: first.ID}})
		err = try(witness.Token, cluster.RoleWitness)
		nodetest.WantRefusal(t, "joining as a witness beside one data node", err, "Add the second data node first")
		err = try(first.Token, cluster.RoleData)
		nodetest.WantRefusal(t, "joining with a withdrawn token", err, "withdrawn")

		checkBogusTokens(c, witness.Token)
		state, err := member.API().State(c.Context())
		if err != nil || len(state.Nodes) != 1 || len(state.Tokens) != 1 {
			t.Errorf("got nodes %v, tokens %v, %v, want one of each", state.Nodes, state.Tokens, err)
		}
	})
}

// checkBogusTokens presents tokens that the cluster did not issue, and checks that they leave no
// trace in its log. They look like real tokens, because the CA's hash is not secret.
func checkBogusTokens(c *nodetest.Cluster, genuine string) {
	c.T.Helper()
	known, err := identity.ParseToken(genuine)
	if err != nil {
		c.T.Fatal(err)
	}

	invented := identity.Token{ID: "aaaaaaaa", Pin: known.Pin}
	guessed := known
	guessed.Secret[0]++

	appendEntry := func() uint64 { return c.MustDo(cluster.Command{SetMaintenance: &cluster.SetMaintenance{}}).Index }
	before := appendEntry()

	var wg sync.WaitGroup
	for i, token := range []identity.Token{invented, guessed, invented, guessed} {
		// Each join checks that its address is free, so they cannot share one.
		peer := fmt.Sprintf("%s.200:%d", c.Network, 7420+i)
		wg.Go(func() {
			options := join.Options{Data: filepath.Join(c.T.TempDir(), "x"), Name: "x", Peer: peer}
			_, err := join.Join(c.Context(), c.Nodes[0].Peer, token.String(), options)
			nodetest.WantRefusal(c.T, "joining with a bogus token", err,
				"unknown token: it was already used, was withdrawn")
		})
	}
	wg.Wait()

	after := appendEntry()
	if after-before > 4 {
		c.T.Errorf("four unauthenticated peers created %d entries, want fewer than 4", after-before-1)
	}
}
