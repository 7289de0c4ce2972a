// Package publicapi assembles the routes of the workflows and of the status. openapi.json is
// generated from the declarations in package api: run `go test ./test/apigen -update`.
package publicapi

import (
	"context"
	_ "embed"
	"encoding/json"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/workflow"
)

//go:embed openapi.json
var description []byte

// Backend holds the parts of a node that the routes call.
type Backend struct {
	Env          workflow.Env
	Pair         workflow.Pair
	Issuer       workflow.Issuer
	Rotator      workflow.Rotator
	Checker      workflow.Checker
	Inspector    workflow.Inspector
	Repositories workflow.Repositories
	Secrets      workflow.Secrets
	Keyring      workflow.Keyring
	Page         workflow.Page
	NotifyDir    string // see config.Local.NotifyDir
	// FullStatus is like Env.Cluster.Status, with the lists of clients.
	FullStatus func(ctx context.Context, local bool) api.Status
}

// Routes returns the routes.
func Routes(backend Backend) []apiserver.Route {
	// The workflows get the shared status too, which limits the cost of their read-only callers.
	node := backend.Env.Cluster
	shared := sharingCluster{
		Cluster: node,
		brief:   &sharedStatus{cluster: node, collect: node.Status},
		full:    &sharedStatus{cluster: node, collect: backend.FullStatus},
	}
	backend.Env.Cluster = shared

	volumes := workflow.Volumes{
		Env:          backend.Env,
		Checker:      backend.Checker,
		Inspector:    backend.Inspector,
		Repositories: backend.Repositories,
		NotifyDir:    backend.NotifyDir,
		FullStatus:   shared.full.forCaller,
	}
	describe := func(context.Context, api.None) (json.RawMessage, error) { return description, nil }

	return slices.Concat(
		volumes.Routes(),
		workflow.Nodes{Env: backend.Env, Pair: backend.Pair, Repositories: backend.Repositories}.Routes(),
		workflow.Replicas{Env: backend.Env}.Routes(),
		workflow.Groups{Env: backend.Env}.Routes(),
		workflow.Access{Env: backend.Env, Issuer: backend.Issuer}.Routes(),
		workflow.Rotations{Env: backend.Env, Rotator: backend.Rotator}.Routes(),
		workflow.Keys{Env: backend.Env, Keyring: backend.Keyring}.Routes(),
		workflow.Users{Env: backend.Env, Secrets: backend.Secrets, Page: backend.Page}.Routes(),
		[]apiserver.Route{
			apiserver.Handle(api.OpOpenAPI, describe),
			apiserver.Handle(api.OpStatus, shared.status),
			apiserver.Handle(api.OpWhatIf, shared.whatIf),
		},
	)
}
