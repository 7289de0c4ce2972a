package api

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
	"strconv"
	"syscall"
	"time"

	"holdfast/internal/base/inbound"
	"holdfast/internal/cluster"
)

// maxSocketPath is the maximum length of a Unix socket's path: the size of sun_path less the
// terminating zero (unix(7)).
const maxSocketPath = len(syscall.RawSockaddrUnix{}.Path) - 1

// maxBodyBytes limits the body of every request except a restore.
const maxBodyBytes = 4 << 20

// maxWitnessBytes limits a witness's request body. It exceeds what a witness needs to report on
// itself.
const maxWitnessBytes = 16 << 10

const (
	headerTimeout = 10 * time.Second
	idleTimeout   = 2 * time.Minute
	// stallTimeout is long because the other end of a backup may be waiting for a tape or a busy
	// NAS.
	stallTimeout = 15 * time.Minute
	// maxConns limits the connections per listener, and maxPerCaller limits them per certificate
	// name or for the socket. A node keeps one connection open for each volume whose leader it
	// watches.
	maxConns, maxPerCaller = 8192, 1024
	// maxHeaderBytes is large enough for headerVolume.
	maxHeaderBytes = 256 << 10
	// headerBy names the original caller when one node forwards a request to another.
	headerBy = "Holdfast-By"
	// headerVolume holds the JSON specification of the volume that a restore creates.
	headerVolume = "Holdfast-Volume"
)

// Caller identifies the peer of a connection.
type Caller struct {
	// Name identifies the administrator, node or local user in events.
	Name string
	// Node is the ID of the calling node, or 0 for an administrator.
	Node uint64
	// Serial is the serial number of the certificate that an administrator presented.
	Serial string
	// Party determines the caller's rights.
	Party cluster.Party
}

// Listen opens the admin socket in the data directory.
func Listen(dataDir string) (net.Listener, error) {
	path := filepath.Join(dataDir, SocketName)
	if len(path) > maxSocketPath {
		return nil, fmt.Errorf("open admin socket: the path %s is %d bytes long, but the limit for a Unix socket is %d: use a data directory with a shorter path", path, len(path), maxSocketPath)
	}
	// A socket file left by a killed process would make the bind fail. The lock on the data
	// directory has already shown that no other process is running.
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("remove stale admin socket: %w", err)
	}
	ln, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("open admin socket: %w", err)
	}
	// The process's Unix group (holdfast in the Debian package) may use the socket.
	if err := os.Chmod(path, 0o660); err != nil {
		ln.Close()
		return nil, fmt.Errorf("restrict admin socket: %w", err)
	}
	return ln, nil
}

// Serve serves API requests on ln until ctx is done. The callback identifies the caller of each
// accepted connection.
func Serve(ctx context.Context, ln net.Listener, b Backend, peer func(net.Conn) Caller, log *slog.Logger) error {
	return inbound.HTTP{
		Limits:  inbound.Limits{Name: "the API", Conns: maxConns, PerSource: maxPerCaller, Essential: true},
		Handler: Handler(b), HeaderBytes: maxHeaderBytes, ReadTimeout: headerTimeout, Stall: stallTimeout, IdleTimeout: idleTimeout,
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, callerKey{}, peer(c))
		},
	}.Serve(ctx, ln, log)
}

type callerKey struct{}

// caller returns the caller of r. A data node that forwards a request supplies the original
// caller's name.
func caller(r *http.Request) Caller {
	c, _ := r.Context().Value(callerKey{}).(Caller)
	if by := r.Header.Get(headerBy); by != "" && c.Node != 0 && c.Party != cluster.PartyWitness {
		c.Name = by
	}
	return c
}

type forwardedKey struct{}

// forwardedHandler marks requests that another node has forwarded.
func forwardedHandler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if caller(r).Node != 0 && r.Header.Get(headerBy) != "" {
			r = r.WithContext(context.WithValue(r.Context(), forwardedKey{}, true))
		}
		next.ServeHTTP(w, r)
	})
}

// Forwarded reports whether another node forwarded the request that ctx belongs to. Such a request
// must not be forwarded again, or two nodes that disagree about the leader would loop forever.
func Forwarded(ctx context.Context) bool {
	passed, _ := ctx.Value(forwardedKey{}).(bool)
	return passed
}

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
	if raw.Control(func(fd uintptr) {
		cred, err = syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
	}) != nil || err != nil {
		return unknown
	}
	if cred.Uid == 0 {
		return Caller{Name: "root", Party: cluster.PartyLocal}
	}
	return Caller{Name: "uid " + strconv.FormatUint(uint64(cred.Uid), 10), Party: cluster.PartyLocal}
}

// Handler returns the HTTP routes of the API.
func Handler(b Backend) http.Handler {
	mux := http.NewServeMux()
	for _, rt := range routes(b) {
		mux.HandleFunc(rt.pattern, rt.handler)
	}
	return forwardedHandler(mux)
}

// body decodes a request's body. It rejects keys that this release does not know, because they
// would be silently lost.
func body[T any](r *http.Request) (v T, err error) {
	d := json.NewDecoder(r.Body)
	d.DisallowUnknownFields()
	if err := d.Decode(&v); err != nil {
		return v, Errorf(http.StatusBadRequest, "read the request: %v", err)
	}
	return v, nil
}

func events(b Backend, r *http.Request) ([]cluster.Event, error) {
	q := r.URL.Query()
	after := uint64(0)
	if q.Get("after") != "" {
		var err error
		if after, err = number(r, "after", "of an event"); err != nil {
			return nil, err
		}
	}
	list, err := b.Events(r.Context(), after, q.Has("wait"))
	if list == nil {
		list = []cluster.Event{}
	}
	return list, err
}

// backup streams a backup. An error after the first byte aborts the connection in the middle of a
// chunk, so that the stream cannot be mistaken for a complete backup.
func backup(b Backend, w http.ResponseWriter, r *http.Request) {
	o := BackupOptions{Here: r.URL.Query().Has("here"), AsIs: r.URL.Query().Has("as-is"), Kept: r.URL.Query().Get("kept")}
	if r.URL.Query().Get("since") != "" {
		var err error
		if o.Since, err = number(r, "since", "of a backup"); err != nil {
			answer(w, nil, err)
			return
		}
	}
	out := &lazyWriter{w: w}
	err := b.Backup(r.Context(), caller(r).Name, r.PathValue("volume"), o, out)
	switch {
	case err != nil && out.started:
		panic(http.ErrAbortHandler)
	case err != nil:
		answer(w, nil, err)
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

func answer(w http.ResponseWriter, v any, err error) {
	w.Header().Set("Content-Type", "application/json")
	var body []byte
	if err == nil {
		body, err = json.Marshal(v)
	}
	if err != nil {
		w.WriteHeader(statusOf(err))
		body, _ = json.Marshal(&Error{Message: err.Error()}) // any string can be encoded
	}
	// If this fails the client is gone, so the error cannot be reported.
	_, _ = w.Write(append(body, '\n'))
}

// statusOf returns the HTTP status for an error.
func statusOf(err error) int {
	var e *Error
	if errors.As(err, &e) {
		return e.Status
	}
	var refused *cluster.Error
	if errors.As(err, &refused) {
		switch refused.Code {
		case cluster.CodeInvalid:
			return http.StatusBadRequest
		case cluster.CodeNotFound:
			return http.StatusNotFound
		case cluster.CodeConflict:
			return http.StatusConflict
		case cluster.CodeDenied:
			return http.StatusForbidden
		}
	}
	return http.StatusInternalServerError
}

// discard drains an unwanted body so that the connection can be reused.
func discard(r io.Reader) {
	const most = 64 << 10
	_, _ = io.CopyN(io.Discard, r, most)
}
