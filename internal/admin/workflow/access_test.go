package workflow

import (
	"context"
	"testing"
	"time"

	"holdfast/client/api"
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
		access := Access{Env: Env{Cluster: fake}, Issuer: tokenIssuer{}}

		result, err := access.CreateToken(t.Context(), api.TokenRequest{Replaces: "b"})
		if err != nil || len(result.Warnings) != wantWarnings {
			t.Errorf("after %v: got %q, %v; want %d warnings", absent, result.Warnings, err, wantWarnings)
		}
	}
}
