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
	Checker      workflow.Checker
	Inspector    workflow.Inspector
	Repositories workflow.Repositories
	Secrets      workflow.Secrets
	Keyring      workflow.Keyring
	Page         workflow.Page
	NotifyDir    string // see config.Local.NotifyDir
}

// Routes returns the routes.
func Routes(b Backend) []apiserver.Route {
	shared := &sharedStatus{Cluster: b.Env.Cluster}
	b.Env.Cluster = shared
	volumes := workflow.Volumes{Env: b.Env, Checker: b.Checker, Inspector: b.Inspector, Repositories: b.Repositories, NotifyDir: b.NotifyDir}
	return slices.Concat(
		volumes.Routes(),
		workflow.Nodes{Env: b.Env, Pair: b.Pair}.Routes(),
		workflow.Replicas{Env: b.Env}.Routes(),
		workflow.Groups{Env: b.Env}.Routes(),
		workflow.Access{Env: b.Env, Issuer: b.Issuer}.Routes(),
		workflow.Keys{Env: b.Env, Keyring: b.Keyring}.Routes(),
		workflow.Users{Env: b.Env, Secrets: b.Secrets, Page: b.Page}.Routes(),
		[]apiserver.Route{
			apiserver.Handle(api.OpOpenAPI, func(context.Context, api.None) (json.RawMessage, error) { return description, nil }),
			apiserver.Handle(api.OpStatus, shared.status),
			apiserver.Handle(api.OpWhatIf, shared.whatIf),
		},
	)
}
