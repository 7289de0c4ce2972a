package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"holdfast/internal/admin/doctor"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
)

// Client talks to one node.
type Client struct {
	http *http.Client
	by   string
	// where names the node in errors. dir is the node's data directory if the client uses its
	// socket.
	where, dir string
	distrusted bool // see Distrust
}

// NewClient returns a client for the node with the given data directory.
func NewClient(dataDir string) *Client {
	path := filepath.Join(dataDir, SocketName)
	var d net.Dialer
	return &Client{where: path, dir: dataDir, http: newHTTP(func(ctx context.Context) (net.Conn, error) { return d.DialContext(ctx, "unix", path) })}
}

// NewRemoteClient returns a client for the remote node that dial connects to. where names the node
// in errors. by, if not empty, is the caller on whose behalf a node forwards requests.
func NewRemoteClient(where, by string, dial func(ctx context.Context) (net.Conn, error)) *Client {
	return &Client{where: where, by: by, http: newHTTP(dial)}
}

func newHTTP(dial func(ctx context.Context) (net.Conn, error)) *http.Client {
	return &http.Client{Transport: &http.Transport{
		DialContext:     func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) },
		IdleConnTimeout: idleTimeout / 2,
	}}
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Status returns the cluster's status, or only this node's if local is set.
func (c *Client) Status(ctx context.Context, local bool) (Status, error) {
	path := "/v1/status"
	if local {
		path += "?local"
	}
	if c.distrusted {
		return c.witnessStatus(ctx, path)
	}
	return get[Status](ctx, c, path)
}

// State returns the configuration.
func (c *Client) State(ctx context.Context) (*cluster.State, error) {
	return get[*cluster.State](ctx, c, "/v1/state")
}

// Events returns the events after a sequence number. If wait is set and there are none, it waits
// for one.
func (c *Client) Events(ctx context.Context, after uint64, wait bool) ([]cluster.Event, error) {
	path := "/v1/events?after=" + strconv.FormatUint(after, 10)
	if wait {
		path += "&wait"
	}
	return get[[]cluster.Event](ctx, c, path)
}

// Do executes a cluster command and returns once it is applied. Clients see changes to volumes a
// moment later. A rejected command yields an *Error.
func (c *Client) Do(ctx context.Context, cmd cluster.Command) (cluster.Result, error) {
	return c.command(ctx, "/v1/commands", cmd)
}

// DoAndWait is like Do, but also waits up to a few seconds for clients to see the change.
func (c *Client) DoAndWait(ctx context.Context, cmd cluster.Command) (cluster.Result, error) {
	return c.command(ctx, "/v1/commands?wait", cmd)
}

func (c *Client) command(ctx context.Context, path string, cmd cluster.Command) (cluster.Result, error) {
	r, err := post[cluster.Result](ctx, c, path, cmd)
	if err == nil {
		err = r.Err()
	}
	return r, err
}

// Token creates a join token.
func (c *Client) Token(ctx context.Context, r TokenRequest) (TokenResult, error) {
	return post[TokenResult](ctx, c, "/v1/tokens", r)
}

// NodeCertificate renews the certificate of the calling node.
func (c *Client) NodeCertificate(ctx context.Context, request string) (CertificateResult, error) {
	return post[CertificateResult](ctx, c, "/v1/certificates/node", CertificateRequest{Request: request})
}

// AdminCertificate issues an administrator's certificate.
func (c *Client) AdminCertificate(ctx context.Context, r CertificateRequest) (CertificateResult, error) {
	return post[CertificateResult](ctx, c, "/v1/certificates/admin", r)
}

func volumePath(volume, action string) string {
	return "/v1/volumes/" + url.PathEscape(volume) + "/" + action
}

// Check compares a volume's replicas.
func (c *Client) Check(ctx context.Context, volume string) (CheckResult, error) {
	return post[CheckResult](ctx, c, volumePath(volume, "check"), nil)
}

// Replicate moves a volume off the storage of its failover group.
func (c *Client) Replicate(ctx context.Context, volume string, q ReplicateRequest) (Replicated, error) {
	return post[Replicated](ctx, c, volumePath(volume, "replicate"), q)
}

// Transfer moves a volume's leadership.
func (c *Client) Transfer(ctx context.Context, volume, to string) (TransferResult, error) {
	return post[TransferResult](ctx, c, volumePath(volume, "transfer?to=")+url.QueryEscape(to), nil)
}

// Explain returns the reasons for a volume's placement.
func (c *Client) Explain(ctx context.Context, volume string) (Explanation, error) {
	return get[Explanation](ctx, c, volumePath(volume, "explain"))
}

// Locks lists the locks in a volume and their holders.
func (c *Client) Locks(ctx context.Context, volume string) ([]LockStatus, error) {
	return get[[]LockStatus](ctx, c, volumePath(volume, "locks"))
}

// Release drops one client of a volume by its ID, or all clients of a machine by the machine's name
// or address.
func (c *Client) Release(ctx context.Context, volume, client string) ([]ClientStatus, error) {
	return post[[]ClientStatus](ctx, c, volumePath(volume, "clients/")+url.PathEscape(client)+"/release", nil)
}

// Leader returns a volume's leader; see Backend.Leader.
func (c *Client) Leader(ctx context.Context, volume string, known uint64) (LeaderResult, error) {
	return get[LeaderResult](ctx, c, volumePath(volume, "leader?known=")+strconv.FormatUint(known, 10))
}

// CanServe asks whether nodes could serve a volume as configured in spec; see Backend.CanServe.
func (c *Client) CanServe(ctx context.Context, spec config.VolumeSpec, here bool) ([]ServeCheck, error) {
	path := "/v1/can-serve"
	if here {
		path += "?here"
	}
	return post[[]ServeCheck](ctx, c, path, spec)
}

// Doctor runs the node's machine checks.
func (c *Client) Doctor(ctx context.Context) ([]doctor.Result, error) {
	return get[[]doctor.Result](ctx, c, "/v1/doctor")
}

// Backup starts a backup. The caller must read the stream to its end, which shows whether the
// backup is complete, and then close it.
func (c *Client) Backup(ctx context.Context, volume string, o BackupOptions) (io.ReadCloser, error) {
	path := volumePath(volume, "backup?since=") + strconv.FormatUint(o.Since, 10)
	if o.Here {
		path += "&here"
	}
	if o.AsIs {
		path += "&as-is"
	}
	if o.Kept != "" {
		path += "&kept=" + url.QueryEscape(o.Kept)
	}
	resp, err := c.send(ctx, http.MethodGet, path, nil, nil)
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}

// Restore creates a volume from the backups that r yields in order.
func (c *Client) Restore(ctx context.Context, spec config.VolumeSpec, o RestoreOptions, r io.Reader) error {
	header, err := json.Marshal(spec)
	if err != nil {
		return fmt.Errorf("encode the volume's specification: %w", err)
	}
	resp, err := c.send(ctx, http.MethodPost, "/v1/restore?take_over="+strconv.FormatBool(o.TakeOver), io.NopCloser(r), http.Header{headerVolume: {string(header)}})
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	discard(resp.Body)
	return nil
}

func get[T any](ctx context.Context, c *Client, path string) (v T, err error) {
	return v, c.do(ctx, http.MethodGet, path, nil, &v)
}

func post[T any](ctx context.Context, c *Client, path string, body any) (v T, err error) {
	b, err := json.Marshal(body)
	if err != nil {
		return v, fmt.Errorf("encode the request: %w", err)
	}
	return v, c.do(ctx, http.MethodPost, path, bytes.NewReader(b), &v)
}

func (c *Client) do(ctx context.Context, method, path string, body io.Reader, v any) error {
	resp, err := c.send(ctx, method, path, body, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if c.distrusted {
		resp.Body = http.MaxBytesReader(nil, resp.Body, maxBodyBytes)
	}
	if err := json.NewDecoder(resp.Body).Decode(v); err != nil {
		return fmt.Errorf("read the response from %s: %w", c.where, err)
	}
	// The connection is reused only if the response was read to its end.
	_, _ = io.CopyN(io.Discard, resp.Body, int64(len("\n"))+1)
	return nil
}

// send sends a request and converts an unsuccessful response to an error.
func (c *Client) send(ctx context.Context, method, path string, body io.Reader, header http.Header) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://holdfast"+path, body)
	if err != nil {
		return nil, fmt.Errorf("build request: %w", err)
	}
	for k, v := range header {
		req.Header[k] = v
	}
	if c.by != "" {
		req.Header.Set(headerBy, c.by)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, c.explain(err)
	}
	if resp.StatusCode == http.StatusOK {
		return resp, nil
	}
	defer resp.Body.Close()
	e := &Error{Status: resp.StatusCode}
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxBodyBytes)).Decode(e); err != nil || e.Message == "" {
		e.Message = c.where + " responded with " + resp.Status
	}
	return nil, e
}

// explain adds advice for the administrator to a connection error.
func (c *Client) explain(err error) error {
	var urlErr *url.Error // unwrapped because the request path is of no use to the reader
	if errors.As(err, &urlErr) {
		err = urlErr.Err
	}
	switch {
	case c.dir == "":
		return fmt.Errorf("request to %s failed: %w", c.where, err)
	case errors.Is(err, os.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		if _, none := identity.Load(identity.Dir(c.dir)); errors.Is(none, identity.ErrNone) {
			return fmt.Errorf("no node is running on %s, and none was created there: create a cluster with `holdfast init`, join one with `holdfast join`, or specify another data directory with --data: %w", c.dir, err)
		}
		return fmt.Errorf("no node is running on %s: start it with `systemctl start holdfast`, or with `holdfast serve` if systemd does not manage it: %w", c.dir, err)
	case errors.Is(err, os.ErrPermission):
		return fmt.Errorf("cannot open %s: run this command as root or as a member of the node's Unix group (holdfast): %w", c.where, err)
	}
	return fmt.Errorf("request to the node at %s failed: %w", c.where, err)
}
