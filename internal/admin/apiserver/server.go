// Package apiserver serves HTTP routes on a node's socket and port. It identifies the caller,
// checks the route's right, decodes the request and encodes the response. The operations are
// declared in the packages api, peerapi and failoverapi.
package apiserver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"syscall"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/inbound"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/right"
	"holdfast/internal/network/identity"
)

// maxSocketPath is the maximum length of a Unix socket's path: the size of sun_path less the
// terminating zero (unix(7)).
const maxSocketPath = len(syscall.RawSockaddrUnix{}.Path) - 1

// maxWitnessBytes limits a witness's request body. It is larger than any report that a witness
// sends about itself.
const maxWitnessBytes = 16 << 10

const (
	headerTimeout = 10 * time.Second
	// stallTimeout is long because the client of a backup may be waiting for a tape or a busy NAS.
	stallTimeout = 15 * time.Minute
	// maxConns limits the connections per listener. maxPerCaller limits the connections per
	// certificate name, with the Unix socket counting as one caller. A node keeps one connection
	// open for each volume whose leader it watches.
	maxConns, maxPerCaller = 8192, 1024
	// maxHeaderBytes limits the headers of a request, including its query.
	maxHeaderBytes = 256 << 10
)

// Caller identifies the peer of a connection.
type Caller struct {
	// Name identifies the administrator, node or local user in events.
	Name string
	// Node is the ID of the calling node, or 0 for an administrator.
	Node uint64
	// Serial is the serial number of the certificate that an administrator presented, or with
	// which the caller's link was requested.
	Serial string
	// Login describes the token or session of a caller at the web page's port.
	Login Login
	// Certificate describes the certificate of a caller at the node's port.
	Certificate identity.Peer
	// Credential is what the caller has presented or, if a data node has forwarded the request,
	// what the original caller has.
	Credential cluster.Credential
	// Party determines the caller's rights.
	Party cluster.Party
	// Volume is the volume to which a cluster.PartyProvisioner is limited.
	Volume string
	// OldClient means that the request may come from the Go client of release 1.0 or 1.1.
	OldClient bool

	forwarded bool
	// Mirror is the name in the certificate of a cluster.PartyMirror.
	Mirror string
}

// Login says how long a token or a session is valid. A link that it requests ends with it.
type Login struct {
	// User is the user that has logged in or has requested the link, if any. Fingerprint changes
	// with that user's secret and role.
	User, Fingerprint string
	// Expires is in seconds of Unix time, so that callers can be compared. 0 means never.
	Expires int64
}

// ReadOnly reports whether the caller can change nothing. A provisioner can change the exports and
// snapshots of its volume without right.Change.
func (c Caller) ReadOnly() bool {
	return c.Party != cluster.PartyProvisioner && !c.Party.Has(right.Change)
}

// Listen opens the admin socket in the data directory.
func Listen(ctx context.Context, dataDir string) (net.Listener, error) {
	path := filepath.Join(dataDir, api.SocketName)
	if len(path) > maxSocketPath {
		return nil, fmt.Errorf("open admin socket: the path %s is %d bytes long, but the limit for a Unix socket is "+
			"%d: use a data directory with a shorter path", path, len(path), maxSocketPath)
	}

	// A socket file left by a killed process would make the bind fail. It is safe to remove,
	// because the lock on the data directory guarantees that no other process is running.
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("remove stale admin socket: %w", err)
	}

	listener, err := platform.Listen(ctx, "unix", path)
	if err != nil {
		return nil, fmt.Errorf("open admin socket: %w", err)
	}

	// The process's Unix group (holdfast in the Debian package) may use the socket.
	if err := os.Chmod(path, 0o660); err != nil {
		listener.Close()
		return nil, fmt.Errorf("restrict admin socket: %w", err)
	}
	return listener, nil
}

// Serve serves API requests on listener until ctx is done. The callback identifies the caller of
// each accepted connection.
func Serve(
	ctx context.Context, listener net.Listener, routes []Route, peer func(net.Conn) Caller, log *slog.Logger,
) error {
	server := inbound.HTTP{
		Limits:       inbound.Limits{Name: "the API", Conns: maxConns, PerSource: maxPerCaller, Essential: true},
		Handler:      Handler(routes),
		HeaderBytes:  maxHeaderBytes,
		ReadTimeout:  headerTimeout,
		StallTimeout: stallTimeout,
		IdleTimeout:  api.IdleTimeout,
		ConnContext: func(ctx context.Context, conn net.Conn) context.Context {
			return WithCaller(ctx, peer(conn))
		},
	}
	return server.Serve(ctx, listener, log)
}

type callerKey struct{}

// CallerOf returns the caller of the request that ctx belongs to. If a data node has forwarded the
// request, Name is the original caller's.
func CallerOf(ctx context.Context) Caller {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}

// WithCaller returns a context for requests from c.
func WithCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// Forwarded reports whether another node forwarded the request that ctx belongs to. Such a request
// must not be forwarded again, or two nodes that disagree about the leader would loop forever.
func Forwarded(ctx context.Context) bool { return CallerOf(ctx).forwarded }

// LocalUser returns the Caller of a connection to the admin socket.
func LocalUser(conn net.Conn) Caller {
	unknown := Caller{Name: "local user", Party: cluster.PartyLocal}
	unixConn, ok := conn.(*net.UnixConn)
	if !ok {
		return unknown
	}
	raw, err := unixConn.SyscallConn()
	if err != nil {
		return unknown
	}

	var cred *syscall.Ucred
	controlErr := raw.Control(func(fd uintptr) {
		cred, err = syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
	})
	if controlErr != nil || err != nil {
		return unknown
	}

	if cred.Uid == 0 {
		return Caller{Name: "root", Party: cluster.PartyLocal}
	}
	return Caller{Name: "uid " + strconv.FormatUint(uint64(cred.Uid), 10), Party: cluster.PartyLocal}
}

// Answer responds with result as JSON, or with err if that is not nil.
func Answer(w http.ResponseWriter, result any, err error) {
	w.Header().Set("Content-Type", "application/json")

	if list := reflect.ValueOf(result); list.Kind() == reflect.Slice && list.Len() == 0 {
		result = []any{} // the OpenAPI description promises an array, not null
	}

	var body []byte
	if err == nil {
		body, err = json.Marshal(result)
	}
	if err != nil {
		refusal := api.ErrorFrom(err)
		w.WriteHeader(refusal.Status)
		body, _ = json.Marshal(refusal) // strings and numbers can always be encoded
	}

	// If this fails the client is gone, so the error cannot be reported.
	_, _ = w.Write(append(body, '\n'))
}

// AnswerStream responds with what produce writes. An error after the first byte aborts the
// connection in the middle of a chunk, so that the stream cannot be mistaken for a complete one.
func AnswerStream(w http.ResponseWriter, produce func(io.Writer) error) {
	w.Header().Set("Content-Type", "application/octet-stream")
	out := &streamWriter{w: w}
	switch err := produce(out); {
	case err != nil && out.started:
		panic(http.ErrAbortHandler)
	case err != nil:
		Answer(w, nil, err)
	}
}

// streamWriter records whether a response has begun.
type streamWriter struct {
	w       io.Writer
	started bool
}

func (s *streamWriter) Write(p []byte) (int, error) {
	s.started = true
	return s.w.Write(p)
}

// StatusOf returns the HTTP status for an error.
func StatusOf(err error) int {
	if err == nil {
		return http.StatusOK
	}
	return api.ErrorFrom(err).Status
}
