// Package publicapi assembles the routes of the workflows and of the status. openapi.json is
// generated from the declarations in package api: run `go test ./test/apigen -update`.
package publicapi

import (
	"context"
	_ "embed"
	"encoding/json"
	"io"
	"net/http"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/cluster/config"
)

//go:embed openapi.json
var description []byte

// Backend holds the parts of a node that the routes call. In all of them, by names the caller.
type Backend struct {
	Env          workflow.Env
	Pair         workflow.Pair
	Issuer       workflow.Issuer
	Checker      workflow.Checker
	Inspector    workflow.Inspector
	Repositories workflow.Repositories
	Backups      Backups
	Secrets      workflow.Secrets
	Keyring      workflow.Keyring
	Page         workflow.Page
	NotifyDir    string // see config.Local.NotifyDir
}

// Backups streams whole volumes.
type Backups interface {
	Backup(ctx context.Context, by, volume string, o api.SaveOptions, w io.Writer) error
	Restore(ctx context.Context, by string, spec config.VolumeSpec, o api.RestoreOptions, r io.Reader) error
}

func by(ctx context.Context) string { return apiserver.CallerOf(ctx).Name }

// Routes returns the routes.
func Routes(b Backend) []apiserver.Route {
	shared := &sharedStatus{Cluster: b.Env.Cluster}
	b.Env.Cluster = shared
	volumes := workflow.Volumes{Env: b.Env, Checker: b.Checker, Inspector: b.Inspector, Repositories: b.Repositories, NotifyDir: b.NotifyDir}
	return slices.Concat(
		volumes.Routes(), volumes.ExportRoutes(), volumes.SnapshotRoutes(),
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
			apiserver.HandleStream(api.OpSaveVolume, func(w http.ResponseWriter, r *http.Request, o api.SaveOptions) {
				apiserver.AnswerStream(w, func(out io.Writer) error {
					return b.Backups.Backup(r.Context(), by(r.Context()), r.PathValue("volume"), o, out)
				})
			}),
			apiserver.HandleStream(api.OpRestore, func(w http.ResponseWriter, r *http.Request, o api.RestoreOptions) {
				c, err := b.restore(r, o, volumes)
				apiserver.Answer(w, c, err)
			}),
		},
	)
}

func (b Backend) restore(r *http.Request, o api.RestoreOptions, volumes workflow.Volumes) (api.Change, error) {
	var spec config.VolumeSpec
	if err := apiserver.UnmarshalStrict([]byte(r.Header.Get(api.HeaderVolume)), &spec); err != nil {
		return api.Change{}, api.Errorf(http.StatusBadRequest, "read the volume's specification: %v", err)
	}
	ctx := r.Context()
	c, err := volumes.Create(ctx, api.VolumeRequest{Spec: spec, Force: o.Force, DryRun: true})
	if err != nil {
		return c, err
	}
	if err := b.Backups.Restore(ctx, by(ctx), spec, o, r.Body); err != nil {
		return c, err
	}
	now, err := volumes.Config(ctx, api.None{})
	c.Revision = now.Revision
	return c, err
}
