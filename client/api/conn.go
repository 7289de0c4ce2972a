package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"net/url"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/network/identity"
)

const (
	// MaxBodyBytes limits the body of every request except a restore.
	MaxBodyBytes = 4 << 20
	// IdleTimeout is how long a node keeps an idle connection open.
	IdleTimeout = 2 * time.Minute

	// HeaderBy names the original caller when one node forwards a request to another.
	HeaderBy = "Holdfast-By"
	// HeaderProgress in a request asks for interim responses (102 Processing) while the node
	// waits. In those responses it holds the percent-encoded progress message.
	HeaderProgress = "Holdfast-Progress"
	// HeaderWarning in a response holds a percent-encoded warning, such as that the response may be
	// out of date. It may occur several times.
	HeaderWarning = "Holdfast-Warning"
	// HeaderCurrent in a request makes it fail if the node cannot confirm that it has the cluster's
	// current settings. Without it, a request that only reads gets a warning instead.
	HeaderCurrent = "Holdfast-Current"
	// HeaderCredential names what the original caller has presented, when one node forwards a
	// request to another.
	HeaderCredential = "Holdfast-Credential"
)

// maxIdleConns spares concurrent callers a TLS handshake for each request.
const maxIdleConns = 16

// Dial opens a connection to a node.
type Dial func(ctx context.Context) (net.Conn, error)

// Conn sends requests to one node. It is safe for concurrent use.
type Conn struct {
	http   *http.Client
	dial   Dial
	header http.Header // sent with every request
	// nodeLabel names the node in errors. dataDir is the node's data directory if its socket is
	// used.
	nodeLabel, dataDir string
	bounded            bool // see Bound
	// annotate, if not nil, adds to the header of each request; see Annotate.
	annotate func(context.Context, http.Header)
}

// LocalConn returns a Conn for the socket of the node with the given data directory.
func LocalConn(dataDir string) *Conn {
	path := filepath.Join(dataDir, SocketName)
	dial := func(ctx context.Context) (net.Conn, error) { return platform.Dial(ctx, "unix", path) }
	conn := NewConn(path, "" /* on no other caller's behalf */, dial)
	conn.dataDir = dataDir
	return conn
}

// NewConn returns a Conn for the node that dial connects to. where names the node in errors. by, if
// not empty, is the caller on whose behalf a node forwards requests.
func NewConn(where, by string, dial Dial) *Conn {
	// By the user agent, a node tells this client from those that drop newer settings.
	header := http.Header{"User-Agent": {"holdfast"}}
	if by != "" {
		header.Set(HeaderBy, by)
	}

	// Idle connections are dropped well before the node closes them, so that no request is sent on
	// a connection that the node is just closing.
	transport := &http.Transport{
		DialContext:         func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) },
		IdleConnTimeout:     IdleTimeout / 2,
		MaxIdleConnsPerHost: maxIdleConns,
	}
	return &Conn{nodeLabel: where, dial: dial, header: header, http: &http.Client{Transport: transport}}
}

// Bound limits responses to MaxBodyBytes, so that a node that is not trusted cannot use up the
// caller's memory. c must not be in use yet.
func (c *Conn) Bound() { c.bounded = true }

// Authorize sends an API token with every request. c must not be in use yet.
func (c *Conn) Authorize(token string) { c.header.Set("Authorization", "Bearer "+token) }

// Annotate has f add to the header of every request. c must not be in use yet.
func (c *Conn) Annotate(f func(ctx context.Context, header http.Header)) { c.annotate = f }

// Close closes idle connections.
func (c *Conn) Close() { c.http.CloseIdleConnections() }

type progressKey struct{}

// WithProgress returns a context whose requests report what the node is waiting for. f is called
// from another goroutine, and must not block.
func WithProgress(ctx context.Context, f func(text string)) context.Context {
	return context.WithValue(ctx, progressKey{}, f)
}

type warningsKey struct{}

// WithWarnings returns a context whose requests pass the warnings in their responses to f, also
// those that the result has no field for. Concurrent requests call f concurrently.
func WithWarnings(ctx context.Context, f func(text string)) context.Context {
	return context.WithValue(ctx, warningsKey{}, f)
}

type currentKey struct{}

// RequireCurrent returns a context whose requests fail rather than return what may be out of date.
// It is for callers that decide on a change by what they read.
func RequireCurrent(ctx context.Context) context.Context {
	return context.WithValue(ctx, currentKey{}, true)
}

// Call runs an operation on the node, like Op.CallNamed but without static types. name replaces the
// wildcard in the operation's path, if it has one. The response is decoded into result, which must
// be a pointer.
func (c *Conn) Call(ctx context.Context, op *Operation, name string, options, result any) error {
	var body io.Reader
	if !op.InQuery() {
		encoded, err := json.Marshal(options)
		if err != nil {
			return fmt.Errorf("encode the request: %w", err)
		}
		body = bytes.NewReader(encoded)
	}

	method, path := op.target(name, options)
	response, err := c.Send(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer response.Close()
	return c.Decode(response, result)
}

// Decode reads a response that Send returned into result.
func (c *Conn) Decode(response io.ReadCloser, result any) error {
	if c.bounded {
		response = http.MaxBytesReader(nil, response, MaxBodyBytes)
	}
	if err := json.NewDecoder(response).Decode(result); err != nil {
		return fmt.Errorf("read the response from %s: %w", c.nodeLabel, err)
	}

	// The connection is reused only if the response was read to its end, so this reads past the
	// newline that follows the JSON. The result is complete even if that fails.
	_, _ = io.CopyN(io.Discard, response, int64(len("\n"))+1)
	return nil
}

// Send sends a request and returns the response's body, which the caller must close. A refusal
// yields an *Error. If ctx comes from WithProgress, the node is asked to report its progress to
// that context's function.
func (c *Conn) Send(ctx context.Context, method, path string, body io.Reader) (io.ReadCloser, error) {
	progress, _ := ctx.Value(progressKey{}).(func(string))
	if progress != nil {
		ctx = httptrace.WithClientTrace(ctx, progressTrace(progress))
	}

	// The host in the URL is a placeholder, because c.dial decides where the request goes.
	req, err := http.NewRequestWithContext(ctx, method, "http://holdfast"+path, body)
	if err != nil {
		return nil, fmt.Errorf("build request: %w", err)
	}
	maps.Copy(req.Header, c.header)
	if progress != nil {
		req.Header.Set(HeaderProgress, "true")
	}
	if ctx.Value(currentKey{}) != nil {
		req.Header.Set(HeaderCurrent, "true")
	}
	if c.annotate != nil {
		c.annotate(ctx, req.Header)
	}

	resp, err := c.http.Do(req)
	if err != nil {
		return nil, c.explain(err)
	}
	c.passWarnings(ctx, resp.Header)
	if resp.StatusCode != http.StatusOK {
		return nil, c.refusal(resp)
	}
	return resp.Body, nil
}

// passWarnings gives a response's warnings to the function from WithWarnings, if ctx has one.
func (c *Conn) passWarnings(ctx context.Context, header http.Header) {
	warn, ok := ctx.Value(warningsKey{}).(func(string))
	if !ok || c.bounded {
		return
	}
	for _, encoded := range header.Values(HeaderWarning) {
		if text, _ := url.PathUnescape(encoded); text != "" {
			warn(text)
		}
	}
}

// progressTrace returns a trace that passes on the progress which a node reports in informational
// (1xx) responses.
func progressTrace(progress func(text string)) *httptrace.ClientTrace {
	return &httptrace.ClientTrace{
		Got1xxResponse: func(_ int, header textproto.MIMEHeader) error {
			if text, _ := url.PathUnescape(header.Get(HeaderProgress)); text != "" {
				progress(text)
			}
			return nil
		},
	}
}

// refusal returns the error in a response, and closes its body.
func (c *Conn) refusal(resp *http.Response) error {
	defer resp.Body.Close()

	refusal := &Error{Status: resp.StatusCode}
	var into any = refusal
	if c.bounded {
		// The node is not trusted, so Error.Check is not decoded: a few bytes of JSON could make it
		// take a lot of memory.
		into = &struct {
			Message *string `json:"error"`
			*Cause
		}{Message: &refusal.Message, Cause: &refusal.Cause}
	}

	body := io.LimitReader(resp.Body, MaxBodyBytes)
	if err := json.NewDecoder(body).Decode(into); err != nil || refusal.Message == "" {
		refusal.Message = c.nodeLabel + " responded with " + resp.Status
	}

	// A node of release 1.0 sends no code, and neither does a proxy.
	if refusal.Code == "" {
		refusal.Code = codeFor(refusal.Status)
	}
	return refusal
}

// explain adds advice for the administrator to a connection error.
func (c *Conn) explain(err error) error {
	// The request's path is of no use to the reader, so it is removed.
	var urlErr *url.Error
	if errors.As(err, &urlErr) {
		err = urlErr.Err
	}

	isRemote := c.dataDir == ""
	switch {
	case isRemote:
		// The advice below is about a local socket.
		return fmt.Errorf("request to %s failed: %w", c.nodeLabel, err)
	case errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED):
		if _, loadErr := identity.Load(identity.Dir(c.dataDir)); errors.Is(loadErr, identity.ErrNone) {
			return fmt.Errorf("no node is running on %s, which holds no node's data. "+
				"If this machine was a node, mount its disk, or name its data directory with --data; "+
				"if the data is lost, run `holdfast node replace` on another node. "+
				"On a new machine, run `holdfast init` or `holdfast join`: %w", c.dataDir, err)
		}
		return fmt.Errorf("no node is running on %s: start it with `systemctl start holdfast`, "+
			"or with `holdfast serve` if systemd does not manage it: %w", c.dataDir, err)
	case errors.Is(err, os.ErrPermission):
		return fmt.Errorf(
			"cannot open %s: run this command as root or as a member of the node's Unix group (holdfast): %w",
			c.nodeLabel, err)
	}
	return fmt.Errorf("request to the node at %s failed: %w", c.nodeLabel, err)
}
