package workflow

import (
	"context"
	"errors"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
)

// tokenIssuer creates empty join tokens.
type tokenIssuer struct{ Issuer }

func (tokenIssuer) Token(context.Context, string, api.TokenRequest) (api.TokenResult, error) {
	return api.TokenResult{}, nil
}

func TestReplacingRestartingNode(t *testing.T) {
	for absent, wantWarnings := range map[time.Duration]int{5 * time.Second: 1, time.Hour: 0} {
		node := api.NodeStatus{Name: "b", Role: api.RoleWitness, State: api.NodeSilent, AbsentFor: absent}
		fake := &fakeCluster{status: api.Status{Nodes: []api.NodeStatus{node}}}
		fake.state.Version = clusterversion.ReplaceIfLost
		access := Access{Env: Env{Cluster: fake}, Issuer: tokenIssuer{}}

		result, err := access.CreateToken(t.Context(), api.TokenRequest{Replaces: "b"})
		if err != nil || len(result.Warnings) != wantWarnings {
			t.Errorf("after %v: got %q, %v; want %d warnings", absent, result.Warnings, err, wantWarnings)
		}
	}
}

func TestReplacementWaitsForRestart(t *testing.T) {
	const own, other = "10.0.0.12:7420", "10.0.0.14:7420"
	for _, absent := range []time.Duration{5 * time.Second, time.Minute} {
		node := api.NodeStatus{Name: "b", Role: api.RoleWitness, Peer: own, State: api.NodeSilent, AbsentFor: absent}
		fake := &fakeCluster{status: api.Status{Nodes: []api.NodeStatus{node}}}
		access := Access{Env: Env{Cluster: fake}, Issuer: tokenIssuer{}}
		wantRefusal := absent < time.Minute

		if err := access.CheckReplacement(t.Context(), "b", own); err != nil {
			t.Errorf("at its own address after %v: got %v, want no refusal", absent, err)
		}
		if err := access.CheckReplacement(t.Context(), "b", other); (err != nil) != wantRefusal {
			t.Errorf("at another address after %v: got %v, want a refusal: %t", absent, err, wantRefusal)
		}

		// Such a cluster cannot check the token again when it is used.
		fake.state.Version = clusterversion.ReplaceIfLost - 1
		if _, err := access.CreateToken(t.Context(), api.TokenRequest{Replaces: "b"}); (err != nil) != wantRefusal {
			t.Errorf("an old cluster version after %v: got %v, want a refusal: %t", absent, err, wantRefusal)
		}
	}
}

// leaderless records commands, but cannot apply them.
type leaderless struct{ fakeCluster }

func (l *leaderless) Do(_ context.Context, _ string, cmd cluster.Command) (cluster.Result, error) {
	l.done = append(l.done, cmd)
	return cluster.Result{}, errors.New("no leader")
}

func TestRevocationNamesCertificate(t *testing.T) {
	fake := new(leaderless)
	fake.state.Certificates = []cluster.Certificate{{Serial: "ab", Name: "alice"}}
	_, _ = Access{Env: Env{Cluster: fake}}.Revoke(t.Context(), "ab", api.RevokeOptions{})
	if got, want := fake.done[0].Revoke.Why, "serial number ab (alice)"; got != want {
		t.Errorf("got the reason %q, want %q", got, want)
	}
}
