// Package peerapi is the internal API that nodes use among themselves, and that programs on a
// node's machine use for its socket. It has no stability promise and skips the safety checks of the
// public API, so administrators' certificates are refused. Its routes for failover groups are in
// package failoverapi.
//
// A node that forwards a public request to a leader uses the public route.
package peerapi

import (
	"context"
	"net/http"
	"net/url"

	"holdfast/client"
	"holdfast/internal/admin/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// Prefix starts the path of every internal route.
const Prefix = "/peer/v1"

// Cluster is a node's access to the cluster's replicated state.
type Cluster interface {
	// State returns the state, without secrets.
	State(ctx context.Context) (*cluster.State, error)
	// Do executes a command and returns the result once this node has applied it. by names the
	// caller in events.
	Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error)
}

// Replicas answers questions about a node's own replicas.
type Replicas interface {
	// Leader returns the leader of a volume that has a replica on this node. It blocks for up to a
	// few seconds, until the leader's node ID differs from the known argument.
	Leader(ctx context.Context, volume string, known uint64) (api.LeaderResult, error)
	// FileSums returns the file checksums, by inode, at the index of a check, or nil if they are
	// unknown.
	FileSums(volume string, index uint64) map[uint64]uint32
	// Copies describes the replicas as candidates for continuing without the other replicas.
	Copies() []api.LastCopy
}

// Checker checks whether nodes could serve a volume.
type Checker interface {
	// CanServe asks a volume's current and potential replica nodes whether they could serve it as
	// configured in spec. If here is set, it checks only this node.
	CanServe(ctx context.Context, spec config.VolumeSpec, here bool) ([]api.ServeCheck, error)
}

// Renewer renews the certificates of nodes.
type Renewer interface {
	NodeCertificate(ctx context.Context, node uint64, request string) (api.CertificateResult, error)
}

type leaderOptions struct {
	Known uint64 `json:"known"`
}

type sumsOptions struct {
	Index uint64 `json:"index"`
}

// Routes returns the internal routes.
func Routes(c Cluster, r Replicas, checker Checker, renewer Renewer) []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle("GET "+Prefix+"/state", cluster.RightCommand, func(ctx context.Context, _ api.None) (*cluster.State, error) {
			return c.State(ctx)
		}),
		// The required right depends on the command.
		apiserver.Handle("POST "+Prefix+"/commands", cluster.RightStatus, func(ctx context.Context, cmd cluster.Command) (cluster.Result, error) {
			caller := apiserver.CallerOf(ctx)
			if err := caller.Party.May(cmd.RequiredRight(caller.Node)); err != nil {
				return cluster.Result{}, err
			}
			return c.Do(ctx, caller.Name, cmd)
		}),
		apiserver.Handle("POST "+Prefix+"/certificate", cluster.RightRenew, func(ctx context.Context, q api.CertificateRequest) (api.CertificateResult, error) {
			return renewer.NodeCertificate(ctx, apiserver.CallerOf(ctx).Node, q.Request)
		}),
		apiserver.Handle("POST "+Prefix+"/can-serve", cluster.RightCommand, func(ctx context.Context, spec config.VolumeSpec) ([]api.ServeCheck, error) {
			return checker.CanServe(ctx, spec, true)
		}),
		apiserver.Handle("GET "+Prefix+"/copies", cluster.RightCommand, func(context.Context, api.None) ([]api.LastCopy, error) {
			return r.Copies(), nil
		}),
		apiserver.HandleNamed("GET "+Prefix+"/volumes/{volume}/leader", cluster.RightCommand, func(ctx context.Context, volume string, o leaderOptions) (api.LeaderResult, error) {
			return r.Leader(ctx, volume, o.Known)
		}),
		apiserver.HandleNamed("GET "+Prefix+"/volumes/{volume}/sums", cluster.RightCommand, func(_ context.Context, volume string, o sumsOptions) (map[uint64]uint32, error) {
			return r.FileSums(volume, o.Index), nil
		}),
	}
}

// Client calls the internal and the public routes of one node.
type Client struct {
	*client.Client
	Conn       *api.Conn
	distrusted bool // see Distrust
}

// NewClient returns a client for the socket of the node with the given data directory.
func NewClient(dataDir string) *Client { return newClient(api.LocalConn(dataDir)) }

// NewRemoteClient returns a client for another node; see api.NewConn.
func NewRemoteClient(where, by string, dial api.Dial) *Client {
	return newClient(api.NewConn(where, by, dial))
}

func newClient(conn *api.Conn) *Client { return &Client{Client: (*client.Client)(conn), Conn: conn} }

// State returns the cluster's state, without secrets.
func (c *Client) State(ctx context.Context) (*cluster.State, error) {
	return api.Call[*cluster.State](ctx, c.Conn, http.MethodGet, Prefix+"/state", nil)
}

// Do executes a cluster command and returns once the node has applied it. A command that the state
// machine rejects yields a *cluster.Error.
func (c *Client) Do(ctx context.Context, cmd cluster.Command) (cluster.Result, error) {
	r, err := api.Call[cluster.Result](ctx, c.Conn, http.MethodPost, Prefix+"/commands", cmd)
	if err == nil {
		err = r.Err()
	}
	return r, err
}

// NodeCertificate renews the certificate of the calling node.
func (c *Client) NodeCertificate(ctx context.Context, request string) (api.CertificateResult, error) {
	return api.Call[api.CertificateResult](ctx, c.Conn, http.MethodPost, Prefix+"/certificate", api.CertificateRequest{Request: request})
}

// CanServe asks whether the node could serve a volume as configured in spec.
func (c *Client) CanServe(ctx context.Context, spec config.VolumeSpec) ([]api.ServeCheck, error) {
	return api.Call[[]api.ServeCheck](ctx, c.Conn, http.MethodPost, Prefix+"/can-serve", spec)
}

// Copies calls Replicas.Copies on the node.
func (c *Client) Copies(ctx context.Context) ([]api.LastCopy, error) {
	return api.Call[[]api.LastCopy](ctx, c.Conn, http.MethodGet, Prefix+"/copies", nil)
}

// Leader calls Replicas.Leader on the node.
func (c *Client) Leader(ctx context.Context, volume string, known uint64) (api.LeaderResult, error) {
	return api.Call[api.LeaderResult](ctx, c.Conn, http.MethodGet, Prefix+"/volumes/"+url.PathEscape(volume)+"/leader", leaderOptions{known})
}

// FileSums calls Replicas.FileSums on the node.
func (c *Client) FileSums(ctx context.Context, volume string, index uint64) (map[uint64]uint32, error) {
	return api.Call[map[uint64]uint32](ctx, c.Conn, http.MethodGet, Prefix+"/volumes/"+url.PathEscape(volume)+"/sums", sumsOptions{index})
}
