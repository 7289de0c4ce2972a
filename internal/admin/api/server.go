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

// maxSocketPath is the longest path that a Unix socket can have (unix(7): sun_path, and a zero
// behind it).
const maxSocketPath = len(syscall.RawSockaddrUnix{}.Path) - 1

// maxBodyBytes bounds a request's body, those of restores excepted.
const maxBodyBytes = 4 << 20

// maxWitnessBytes is more than a witness has to say of itself.
const maxWitnessBytes = 16 << 10

const (
	headerTimeout = 10 * time.Second
	idleTimeout   = 2 * time.Minute
	// stallTimeout is long because the other end of a backup may wait for a tape or a busy NAS.
	stallTimeout = 15 * time.Minute
	// maxConns bounds the connections of a listener, and maxPerCaller those of one certificate's
	// name or of the socket. A node holds one open for each volume whose leader it watches.
	maxConns, maxPerCaller = 8192, 1024
	// maxHeaderBytes has room for headerVolume.
	maxHeaderBytes = 256 << 10
	// headerBy names who asked, when one node passes a request on to another.
	headerBy = "Holdfast-By"
	// headerVolume holds the specification of the volume that a restore makes, in JSON.
	headerVolume = "Holdfast-Volume"
)

// Caller is who is on the other side of a connection.
type Caller struct {
	// Name is for the events: an administrator's, a node's, or that of the local user.
	Name string
	// Node is the number of the node that asks; 0 for people.
	Node uint64
	// Serial is the serial number of the certificate that an administrator has shown.
	Serial string
	// Party decides what is done for him.
	Party cluster.Party
}

// Listen opens the socket in the data folder.
func Listen(dataDir string) (net.Listener, error) {
	path := filepath.Join(dataDir, SocketName)
	if len(path) > maxSocketPath {
		return nil, fmt.Errorf("open admin socket: the path %s has %d bytes, a Unix socket's has at most %d: give the node a data folder with a shorter path", path, len(path), maxSocketPath)
	}
	// A socket file that a killed process left behind would make the bind fail; the data folder's
	// lock has already shown that no other process is alive.
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("remove stale admin socket: %w", err)
	}
	ln, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("open admin socket: %w", err)
	}
	// The process's group may use it, which with the Debian package is holdfast's.
	if err := os.Chmod(path, 0o660); err != nil {
		ln.Close()
		return nil, fmt.Errorf("restrict admin socket: %w", err)
	}
	return ln, nil
}

// Serve answers API requests on ln until ctx ends. who says who is on the other side of an accepted
// connection.
func Serve(ctx context.Context, ln net.Listener, b Backend, who func(net.Conn) Caller, log *slog.Logger) error {
	return inbound.HTTP{
		Limits:  inbound.Limits{Name: "the API", Conns: maxConns, PerSource: maxPerCaller, Essential: true},
		Handler: Handler(b), HeaderBytes: maxHeaderBytes, ReadTimeout: headerTimeout, Stall: stallTimeout, IdleTimeout: idleTimeout,
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, callerKey{}, who(c))
		},
	}.Serve(ctx, ln, log)
}

type callerKey struct{}

// caller returns who asks. A data node that passes a request on says for whom.
func caller(r *http.Request) Caller {
	c, _ := r.Context().Value(callerKey{}).(Caller)
	if by := r.Header.Get(headerBy); by != "" && c.Node != 0 && c.Party != cluster.PartyWitness {
		c.Name = by
	}
	return c
}

type passedOnKey struct{}

// passedOnHandler marks the requests that another node has passed on.
func passedOnHandler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if caller(r).Node != 0 && r.Header.Get(headerBy) != "" {
			r = r.WithContext(context.WithValue(r.Context(), passedOnKey{}, true))
		}
		next.ServeHTTP(w, r)
	})
}

// PassedOn reports whether the request that ctx is of was passed on by another node. It is not to
// be passed on again: two nodes that disagree about the leader would do that for ever.
func PassedOn(ctx context.Context) bool {
	passed, _ := ctx.Value(passedOnKey{}).(bool)
	return passed
}

// LocalUser is the Caller on the other side of the admin socket.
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
	return passedOnHandler(mux)
}

// body decodes a request's body. Keys that this release does not know are refused: they would be
// lost without a word.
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

// backup streams a backup. An error after the first byte ends the connection in the middle of a
// chunk, so that nobody takes the stream for whole.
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
	case err != nil && out.begun:
		panic(http.ErrAbortHandler)
	case err != nil:
		answer(w, nil, err)
	}
}

// lazyWriter begins the answer with the first byte, so that an error before it still can be told.
type lazyWriter struct {
	w     http.ResponseWriter
	begun bool
}

func (l *lazyWriter) Write(p []byte) (int, error) {
	if !l.begun {
		l.begun = true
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
	// The client is gone if this fails; there is nobody left to tell.
	_, _ = w.Write(append(body, '\n'))
}

// statusOf is the HTTP status of an error.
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

// discard reads what is left of a body that is of no interest, so that the connection can be used
// again.
func discard(r io.Reader) {
	const most = 64 << 10
	_, _ = io.CopyN(io.Discard, r, most)
}
