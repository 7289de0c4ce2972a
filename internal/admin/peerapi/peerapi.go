// Package peerapi is the internal API that nodes use among themselves, and that programs on a
// node's machine use for its socket. It has no stability promise and skips the safety checks of the
// public API, so administrators' certificates are refused. Its routes for failover groups are in
// package failoverapi.
//
// A node that forwards a public request to a leader uses the public route.
package peerapi

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"

	"holdfast/client"
	"holdfast/client/api"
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
	// Blocks writes the file data that another replica of a volume asks for (heal.Healer.Supply).
	Blocks(ctx context.Context, volume uint32, request io.Reader, w io.Writer) error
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
		{Pattern: "POST " + Prefix + "/blocks/{id}", Right: cluster.RightCommand, Serve: func(w http.ResponseWriter, req *http.Request) { serveBlocks(r, w, req) }},
	}
}

// serveBlocks streams blocks. The caller notices an error after the first byte by the answers that
// are missing.
func serveBlocks(r Replicas, w http.ResponseWriter, req *http.Request) {
	id, err := strconv.ParseUint(req.PathValue("id"), 10, 32)
	if err != nil {
		apiserver.Answer(w, nil, api.Errorf(http.StatusBadRequest, "invalid volume ID: %v", err))
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	out := &countingWriter{w: w}
	buffered := bufio.NewWriterSize(out, 64<<10)
	if err = r.Blocks(req.Context(), uint32(id), req.Body, buffered); err == nil {
		_ = buffered.Flush() // a failure means that the caller is gone
	} else if out.bytes == 0 {
		apiserver.Answer(w, nil, err)
	}
}

type countingWriter struct {
	w     io.Writer
	bytes int
}

func (c *countingWriter) Write(b []byte) (int, error) {
	c.bytes += len(b)
	return c.w.Write(b)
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

// Blocks calls Replicas.Blocks on the node. The caller must close the result.
func (c *Client) Blocks(ctx context.Context, volume uint32, request []byte) (io.ReadCloser, error) {
	return c.Conn.Send(ctx, http.MethodPost, fmt.Sprintf("%s/blocks/%d", Prefix, volume), bytes.NewReader(request), nil)
}
