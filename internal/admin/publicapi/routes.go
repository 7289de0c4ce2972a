// Package publicapi holds the routes of a node's public API. openapi.json and the API reference in
// docs are generated from the route table: run `go test ./internal/admin/publicapi -update`.
package publicapi

import (
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"reflect"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/tunnel"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

//go:embed openapi.json
var description []byte

// Backend holds the parts of a node that the routes call. In all of them, by names the caller.
type Backend struct {
	Env       workflow.Env
	Pair      workflow.Pair
	Issuer    workflow.Issuer
	Checker   workflow.Checker
	Inspector workflow.Inspector
	Datasets  workflow.Datasets
	Monitor   Monitor
	Leaders   Leaders
	Groups    Groups
	Support   Support
	Backups   Backups
	Offsite   Offsite
	Recoverer Recoverer
	Activity  Activity
	Secrets   workflow.Secrets
	Keyring   workflow.Keyring
	Page      workflow.Page
	Tunnel    http.HandlerFunc
	NotifyDir string // see config.Local.NotifyDir
}

// Monitor reports on the cluster and the machine.
type Monitor interface {
	// Events returns the events after the given sequence number. If there are none and wait is set,
	// it blocks until there is one.
	Events(ctx context.Context, after uint64, wait bool) ([]cluster.Event, error)
	Doctor(ctx context.Context) ([]api.Finding, error)
}

// Leaders runs operations on a volume's leader, and forwards them if that is another node.
type Leaders interface {
	workflow.Leaders
	Replicate(ctx context.Context, by, volume string, q api.ReplicateRequest) (api.ReplicateResult, error)
	Explain(ctx context.Context, by, volume string) (api.Explanation, error)
	Locks(ctx context.Context, by, volume string) ([]api.LockStatus, error)
	Release(ctx context.Context, by, volume, client string) ([]api.ClientStatus, error)
}

// Activity reports the load of the cluster.
type Activity interface {
	Top(ctx context.Context, o api.TopOptions) (api.Top, error)
	History(ctx context.Context, volume string) (api.History, error)
}

// Groups explains the placement of failover groups.
type Groups interface {
	ExplainGroup(ctx context.Context, name string, without []string) (api.GroupExplanation, error)
}

// Support runs the operations that involve each node's own machine.
type Support interface {
	TestAlerts(ctx context.Context, q api.AlertTestRequest) ([]api.Delivery, error)
	Diagnostic(ctx context.Context, q api.DiagnosticRequest) (api.Diagnostic, error)
}

// Backups streams whole volumes.
type Backups interface {
	Backup(ctx context.Context, by, volume string, o api.SaveOptions, w io.Writer) error
	Restore(ctx context.Context, by string, spec config.VolumeSpec, o api.RestoreOptions, r io.Reader) error
}

// Recoverer recovers volumes that have permanently lost their majority.
type Recoverer interface {
	Recover(ctx context.Context, by string, r api.RecoverRequest) (api.Recovery, error)
}

func by(ctx context.Context) string { return apiserver.CallerOf(ctx).Name }

// Routes returns the public routes.
func Routes(b Backend) []apiserver.Route {
	shared := &sharedStatus{Cluster: b.Env.Cluster}
	b.Env.Cluster = shared
	nodes := workflow.Nodes{Env: b.Env, Pair: b.Pair}
	volumes := workflow.Volumes{Env: b.Env, Checker: b.Checker, Inspector: b.Inspector, Datasets: b.Datasets, Repositories: b.Offsite, NotifyDir: b.NotifyDir}
	replicas := workflow.Replicas{Env: b.Env, Leaders: b.Leaders}
	groups := workflow.Groups{Env: b.Env}
	access := workflow.Access{Env: b.Env, Issuer: b.Issuer}
	keys := workflow.Keys{Env: b.Env, Keyring: b.Keyring}
	users := workflow.Users{Env: b.Env, Secrets: b.Secrets, Page: b.Page}
	return append([]apiserver.Route{
		apiserver.Handle("GET /v1/openapi.json", cluster.RightRead, func(context.Context, api.None) (json.RawMessage, error) { return description, nil }).
			Doc("OpenAPI", "Returns the OpenAPI description."),
		apiserver.Handle("GET /v1/status", cluster.RightStatus, shared.status).
			Doc("Status", "Returns the cluster's status."),
		apiserver.Handle("GET /v1/what-if", cluster.RightRead, shared.whatIf).
			Doc("WhatIf", "Predicts what the loss of nodes would do to each volume and failover group."),
		apiserver.Handle("GET /v1/events", cluster.RightRead, b.events).
			Doc("Events", "Returns the cluster's events, oldest first."),
		apiserver.Handle("GET /v1/failovers", cluster.RightRead, b.Env.Failovers).
			Doc("Failovers", "Returns the reports of failovers and moves, newest first."),
		costly(apiserver.Handle("GET /v1/doctor", cluster.RightRead, func(ctx context.Context, _ api.None) ([]api.Finding, error) { return b.Monitor.Doctor(ctx) })).
			Doc("Doctor", "Checks the node's machine for problems."),
		apiserver.Handle("GET /v1/config", cluster.RightRead, volumes.Config).
			Doc("Config", "Returns the whole configuration."),
		apiserver.Handle("PUT /v1/config", cluster.RightChange, volumes.Apply).
			Doc("Apply", "Replaces the whole configuration atomically."),
		apiserver.Handle("POST /v1/config/inspect", cluster.RightChange, volumes.Inspect).
			Doc("Inspect", "Returns what the nodes' machines lack for a configuration, and changes nothing."),
		apiserver.Handle("POST /v1/alerts/test", cluster.RightChange, func(ctx context.Context, q api.AlertTestRequest) ([]api.Delivery, error) {
			return b.Support.TestAlerts(ctx, q)
		}).
			Doc("TestAlerts", "Sends a test message to the channels from every data node, and returns each outcome."),
		apiserver.Handle("POST /v1/diagnostics", cluster.RightChange, func(ctx context.Context, q api.DiagnosticRequest) (api.Diagnostic, error) {
			return b.Support.Diagnostic(ctx, q)
		}).
			Doc("Diagnostic", "Collects one file of a bug report from a node, without secrets."),
		apiserver.Handle("PUT /v1/maintenance", cluster.RightChange, b.Env.StartMaintenance).
			Doc("StartMaintenance", "Starts maintenance, or changes when it ends."),
		apiserver.Handle("DELETE /v1/maintenance", cluster.RightChange, b.Env.EndMaintenance).
			Doc("EndMaintenance", "Ends maintenance."),
		apiserver.Handle("GET /v1/nodes", cluster.RightRead, nodes.List).
			Doc("Nodes", "Lists the nodes."),
		apiserver.HandleNamed("PATCH /v1/nodes/{node}", cluster.RightChange, nodes.Set).
			Doc("SetNode", "Changes a node's settings."),
		apiserver.HandleNamed("DELETE /v1/nodes/{node}", cluster.RightChange, nodes.Remove).
			Doc("RemoveNode", "Moves the copies off a node and removes it from the cluster."),
		apiserver.HandleNamed("POST /v1/nodes/{node}/standby", cluster.RightChange, nodes.Standby).
			Doc("Standby", "Puts a node into standby, and waits until it can be stopped."),
		apiserver.HandleNamed("POST /v1/nodes/{node}/resume", cluster.RightChange, nodes.Resume).
			Doc("Resume", "Takes a node out of standby."),
		apiserver.HandleNamed("POST /v1/nodes/{node}/confirm-off", cluster.RightChange, nodes.ConfirmOff).
			Doc("ConfirmOff", "Confirms that a node's machine is off, so that other nodes take over."),
		apiserver.Handle("GET /v1/volumes", cluster.RightRead, volumes.List).
			Doc("Volumes", "Lists the volumes."),
		apiserver.Handle("POST /v1/volumes", cluster.RightChange, volumes.Create).
			Doc("CreateVolume", "Creates a volume."),
		apiserver.HandleNamed("GET /v1/volumes/{volume}", cluster.RightRead, volumes.Get).
			Doc("Volume", "Returns a volume."),
		apiserver.HandleNamed("PUT /v1/volumes/{volume}", cluster.RightChange, volumes.Update).
			Doc("UpdateVolume", "Replaces a volume's configuration."),
		apiserver.HandleNamed("DELETE /v1/volumes/{volume}", cluster.RightChange, volumes.Delete).
			Doc("DeleteVolume", "Deletes a volume and all its data."),
		costly(apiserver.HandleNamed("GET /v1/volumes/{volume}/health", cluster.RightRead, b.Datasets.Health)).ForProvisioner().
			Doc("Health", "Returns a volume's free space and redundancy, as its leader sees them."),
		{
			Pattern: tunnel.Pattern, Right: cluster.RightData, Provisioner: true, Serve: b.Tunnel, Options: reflect.TypeFor[api.None](),
			ID: "Tunnel", Summary: "Turns an HTTPS connection into an NFS connection, once the node serves the volume.",
		},
		apiserver.HandleNamed("GET /v1/volumes/{volume}/keys", cluster.RightRead, keys.Get).
			Doc("Keys", "Describes a volume's keytab and TLS certificates."),
		apiserver.HandleNamed("PATCH /v1/volumes/{volume}/keys", cluster.RightCertify, keys.Set).
			Doc("SetKeys", "Replaces or removes a volume's keytab and TLS certificates."),
		apiserver.HandleNamed("GET /v1/volumes/{volume}/exports", cluster.RightRead, volumes.Exports).ForProvisioner().
			Doc("Exports", "Lists a volume's exports."),
		apiserver.HandleNamed("GET /v1/volumes/{volume}/export", cluster.RightRead, volumes.Export).ForProvisioner().
			Doc("Export", "Returns one export, as a request that would leave it unchanged."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/exports", cluster.RightChange, volumes.AddExport).ForProvisioner().
			Doc("AddExport", "Exports a directory."),
		apiserver.HandleNamed("DELETE /v1/volumes/{volume}/exports", cluster.RightChange, volumes.DeleteExport).ForProvisioner().
			Doc("DeleteExport", "Removes an export. Its files stay in the volume, unless they are to be deleted."),
		apiserver.HandleNamed("PUT /v1/volumes/{volume}/exports", cluster.RightChange, volumes.UpdateExport).ForProvisioner().
			Doc("UpdateExport", "Replaces an export's configuration: its clients, quotas and snapshot schedule."),
		costly(apiserver.HandleNamed("GET /v1/volumes/{volume}/datasets", cluster.RightRead, b.Datasets.List)).ForProvisioner().
			Doc("Datasets", "Returns the usage and the quota of each export."),
		costly(apiserver.HandleNamed("GET /v1/volumes/{volume}/usage", cluster.RightRead, volumes.Usage)).
			Doc("Usage", "Returns the usage and the quota of each user and group in an export."),
		costly(apiserver.HandleNamed("GET /v1/volumes/{volume}/snapshots", cluster.RightRead, b.Datasets.Snapshots)).ForProvisioner().
			Doc("Snapshots", "Lists snapshots and the space that they hold, by export and oldest first."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/snapshots", cluster.RightChange, volumes.CreateSnapshot).ForProvisioner().
			Doc("CreateSnapshot", "Takes a snapshot of an export, or of all exports at one instant."),
		apiserver.HandleNamed("DELETE /v1/volumes/{volume}/snapshots", cluster.RightChange, volumes.DeleteSnapshots).ForProvisioner().
			Doc("DeleteSnapshots", "Deletes snapshots. Their space is reclaimed in the background."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/snapshots/lock", cluster.RightChange, volumes.LockSnapshot).
			Doc("LockSnapshot", "Protects a snapshot from deletion until a time."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/snapshots/rollback", cluster.RightChange, volumes.Rollback).
			Doc("Rollback", "Returns exports to the state of a snapshot, and keeps their previous state as another."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/snapshots/clone", cluster.RightChange, volumes.Clone).ForProvisioner().
			Doc("Clone", "Creates a writable export that shares the data of a snapshot."),
		apiserver.HandleNamed("GET /v1/volumes/{volume}/snapshots/diff", cluster.RightData, volumes.Diff).
			Doc("Diff", "Lists the paths that differ between a snapshot and another, or the current files."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/move", cluster.RightChange, replicas.Move).
			Doc("MoveVolume", "Moves a volume to another node, and waits until that node serves it."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/drill", cluster.RightChange, replicas.Drill).
			Doc("Drill", "Moves a volume while the node writes to it as a client, and measures the outage."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/check", cluster.RightChange, replicas.Check).
			Doc("Check", "Compares the copies of a volume."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/repair", cluster.RightChange, replicas.Repair).
			Doc("Repair", "Compares the copies of a volume and rebuilds the wrong ones."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/replicate", cluster.RightChange, func(ctx context.Context, volume string, q api.ReplicateRequest) (api.ReplicateResult, error) {
			return b.Leaders.Replicate(ctx, by(ctx), volume, q)
		}).
			Doc("Replicate", "Moves a volume from a failover group's storage to the nodes' own disks."),
		apiserver.HandleNamed("GET /v1/volumes/{volume}/explain", cluster.RightRead, func(ctx context.Context, volume string, _ api.None) (api.Explanation, error) {
			return b.Leaders.Explain(ctx, by(ctx), volume)
		}).
			Doc("Explain", "Explains why a volume is on its node."),
		costly(apiserver.HandleNamed("GET /v1/volumes/{volume}/locks", cluster.RightRead, func(ctx context.Context, volume string, _ api.None) ([]api.LockStatus, error) {
			return b.Leaders.Locks(ctx, by(ctx), volume)
		})).
			Doc("Locks", "Lists the locks, share reservations and delegations in a volume."),
		apiserver.HandleNamed("GET /v1/volumes/{volume}/history", cluster.RightRead, func(ctx context.Context, volume string, _ api.None) (api.History, error) {
			return b.Activity.History(ctx, volume)
		}).
			Doc("History", "Returns a volume's load during the last hour."),
		apiserver.Handle("GET /v1/top", cluster.RightRead, func(ctx context.Context, o api.TopOptions) (api.Top, error) { return b.Activity.Top(ctx, o) }).
			Doc("Top", "Lists the busiest volumes, clients, users, exports and files."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/release", cluster.RightChange, func(ctx context.Context, volume string, q api.ReleaseRequest) ([]api.ClientStatus, error) {
			return b.Leaders.Release(ctx, by(ctx), volume, q.Client)
		}).
			Doc("Release", "Drops a client, or all clients of a machine, along with all their state."),
		apiserver.Handle("GET /v1/groups", cluster.RightRead, groups.List).
			Doc("Groups", "Lists the failover groups."),
		apiserver.Handle("POST /v1/groups", cluster.RightChange, groups.Create).
			Doc("CreateGroup", "Creates a failover group."),
		apiserver.HandleNamed("GET /v1/groups/{group}", cluster.RightRead, groups.Get).
			Doc("Group", "Returns a failover group's status."),
		apiserver.HandleNamed("PUT /v1/groups/{group}", cluster.RightChange, groups.Update).
			Doc("UpdateGroup", "Replaces a failover group's configuration, which also starts or stops it."),
		apiserver.HandleNamed("DELETE /v1/groups/{group}", cluster.RightChange, groups.Delete).
			Doc("DeleteGroup", "Stops a failover group, and deletes it once it has stopped."),
		apiserver.HandleNamed("POST /v1/groups/{group}/move", cluster.RightChange, groups.Move).
			Doc("MoveGroup", "Moves a failover group to another node, and waits until it is running."),
		apiserver.HandleNamed("POST /v1/groups/{group}/retry", cluster.RightChange, groups.Retry).
			Doc("RetryGroup", "Makes the nodes on which a failover group has failed eligible again."),
		apiserver.HandleNamed("POST /v1/groups/{group}/recover", cluster.RightChange, groups.Recover).
			Doc("RecoverGroup", "Lets a failover group start with incomplete data."),
		apiserver.HandleNamed("GET /v1/groups/{group}/explain", cluster.RightRead, func(ctx context.Context, group string, o api.ExplainOptions) (api.GroupExplanation, error) {
			return b.Groups.ExplainGroup(ctx, group, o.Without)
		}).
			Doc("ExplainGroup", "Explains why a failover group is on its node, and simulates the loss of nodes."),
		apiserver.Handle("GET /v1/tokens", cluster.RightRead, access.Tokens).
			Doc("Tokens", "Lists the unused join tokens."),
		apiserver.Handle("POST /v1/tokens", cluster.RightCertify, access.CreateToken).
			Doc("CreateToken", "Creates a token that lets one machine join or replace a node."),
		apiserver.HandleNamed("DELETE /v1/tokens/{id}", cluster.RightChange, access.DeleteToken).
			Doc("DeleteToken", "Withdraws an unused token."),
		apiserver.Handle("GET /v1/certificates", cluster.RightRead, access.Certificates).
			Doc("Certificates", "Lists the certificates of administrators and NFS clients."),
		apiserver.Handle("POST /v1/certificates", cluster.RightCertify, access.CreateCertificate).
			Doc("CreateCertificate", "Signs the certificate of an administrator or an NFS client."),
		apiserver.HandleNamed("DELETE /v1/certificates/{serial}", cluster.RightCertify, access.Revoke).
			Doc("Revoke", "Revokes a certificate and everything that was issued with it."),
		apiserver.Handle("GET /v1/users", cluster.RightRead, users.List).
			Doc("Users", "Lists the users of the web page and its API."),
		apiserver.Handle("POST /v1/users", cluster.RightCertify, users.Add).
			Doc("AddUser", "Adds a user with a password or an API token."),
		apiserver.HandleNamed("PATCH /v1/users/{user}", cluster.RightCertify, users.Set).
			Doc("SetUser", "Changes a user's role, password or token."),
		apiserver.HandleNamed("DELETE /v1/users/{user}", cluster.RightCertify, users.Remove).
			Doc("RemoveUser", "Removes a user."),
		apiserver.Handle("POST /v1/links", cluster.RightCertify, users.Link).
			Doc("CreateLink", "Creates a link that logs one browser in to the node's web page."),
		apiserver.Handle("DELETE /v1/sessions", cluster.RightChange, users.EndSessions).
			Doc("EndSessions", "Ends all sessions of the web page."),
		flushed(apiserver.Handle("POST /v1/recover", cluster.RightChange, b.recover)).
			Doc("Recover", "Recovers volumes that have permanently lost their majority, or reports how it would."),
		{
			Pattern: "GET /v1/volumes/{volume}/save", Right: cluster.RightData, Serve: b.backup, Options: reflect.TypeFor[api.SaveOptions](),
			ID: "SaveVolume", Summary: "Streams a whole volume as one file.",
		},
		{
			Pattern: "POST /v1/restore", Right: cluster.RightData, Stream: true, Options: reflect.TypeFor[api.RestoreOptions](), Result: reflect.TypeFor[api.Change](),
			ID: "Restore", Summary: "Creates a volume from a saved one in the body, which incremental files of earlier builds may follow. The header " + api.HeaderVolume + " holds its VolumeSpec.",
			Serve: func(w http.ResponseWriter, r *http.Request) {
				c, err := b.restore(r, volumes)
				apiserver.Answer(w, c, err)
			},
		},
	}, offsiteRoutes(b.Offsite)...)
}

func (b Backend) events(ctx context.Context, o api.EventOptions) ([]cluster.Event, error) {
	list, err := b.Monitor.Events(ctx, o.After, o.Wait)
	return append([]cluster.Event{}, list...), err
}

func (b Backend) recover(ctx context.Context, q api.RecoverRequest) (api.Recovery, error) {
	if apiserver.CallerOf(ctx).Node != 0 {
		return api.Recovery{}, api.Errorf(http.StatusForbidden, "only an administrator can declare nodes permanently lost")
	}
	return b.Recoverer.Recover(ctx, by(ctx), q)
}

// flushed makes a route send its response immediately, because the node may be about to restart and
// close its connections.
func flushed(rt apiserver.Route) apiserver.Route {
	serve := rt.Serve
	rt.Serve = func(w http.ResponseWriter, r *http.Request) {
		serve(w, r)
		_ = http.NewResponseController(w).Flush()
	}
	return rt
}

func (b Backend) restore(r *http.Request, volumes workflow.Volumes) (api.Change, error) {
	var spec config.VolumeSpec
	if err := apiserver.UnmarshalStrict([]byte(r.Header.Get(api.HeaderVolume)), &spec); err != nil {
		return api.Change{}, api.Errorf(http.StatusBadRequest, "read the volume's specification: %v", err)
	}
	var o api.RestoreOptions
	if err := api.DecodeQuery(r.URL.Query(), &o); err != nil {
		return api.Change{}, err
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

// backup streams a backup. An error after the first byte aborts the connection in the middle of a
// chunk, so that the stream cannot be mistaken for a complete backup.
func (b Backend) backup(w http.ResponseWriter, r *http.Request) {
	var o api.SaveOptions
	out := &lazyWriter{w: w}
	err := api.DecodeQuery(r.URL.Query(), &o)
	if err == nil {
		err = b.Backups.Backup(r.Context(), by(r.Context()), r.PathValue("volume"), o, out)
	}
	switch {
	case err != nil && out.started:
		panic(http.ErrAbortHandler)
	case err != nil:
		apiserver.Answer(w, nil, err)
	}
}

// lazyWriter delays the response until the first byte, so that an earlier error can still be
// reported.
type lazyWriter struct {
	w       http.ResponseWriter
	started bool
}

func (l *lazyWriter) Write(p []byte) (int, error) {
	if !l.started {
		l.started = true
		l.w.Header().Set("Content-Type", "application/octet-stream")
	}
	n, err := l.w.Write(p)
	if err != nil {
		return n, fmt.Errorf("send the backup: %w", err)
	}
	return n, nil
}
