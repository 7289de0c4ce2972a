// Package health answers the HTTP health checks with which TCP load balancers find the node that
// serves a volume. Only the leader returns 200, unless its lease is overdue; all others return 503.
// The endpoint reveals nothing else, so it needs neither encryption nor authentication.
//
//	GET /health/NAME   the volume with that name or number; 404 if unknown
//	GET /health, /     any volume; for clusters with a single volume
//	GET /live, /ready  the node as a whole; see Probes
//
// HEAD and OPTIONS get the same response, because haproxy's "option httpchk" sends OPTIONS / with
// HTTP/1.0.
package health

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"holdfast/internal/base/inbound"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
)

const (
	// MaxConns limits the total number of concurrent requests. When the limit is exceeded, the
	// oldest connection is dropped. A client that sends its request promptly is answered before it
	// becomes the oldest.
	MaxConns = 64
	// MaxPerSource is like MaxConns, for the requests from one source address.
	MaxPerSource = 16
	// requestTimeout is the time allowed for receiving a request, and again for sending the
	// response.
	requestTimeout = 2 * time.Second
	// maxAllowance covers the time that a probe gets in addition while the nodes are slow.
	maxAllowance = 4 * time.Second
	// maxHeaderBytes is more than enough for a balancer's request; net/http adds 4 KiB.
	maxHeaderBytes = 4 << 10
)

// Volume is the health of a volume on this node.
type Volume struct {
	// ID is the volume's number, and Name its name.
	ID   uint64
	Name string
	// Serving reports whether this node is the leader, and its lease is not overdue.
	Serving bool
	// Why is a short, single-line reason why the node is not serving.
	Why string
}

// Probes maps paths to checks of the whole node. A check's error is the body of a 503 response.
type Probes map[string]func(context.Context) error

// cacheTime is how long Cached reuses a result.
const cacheTime = 500 * time.Millisecond

// Cached limits how often unauthenticated callers can run a costly check.
func Cached(check func(context.Context) error) func(context.Context) error {
	var mu wait.Mutex
	var result error
	var checkedAt time.Time

	return func(ctx context.Context) error {
		mu.Lock()
		defer mu.Unlock()

		if time.Since(checkedAt) >= cacheTime {
			// A caller that hangs up must not spoil the result for the others.
			ctx, cancel := pace.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
			defer cancel()
			result = check(ctx)
			checkedAt = time.Now()
		}
		return result
	}
}

// Handler returns a handler that reports the health of this node and its current volumes.
func Handler(volumes func() []Volume, probes Probes) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		header := w.Header()
		header.Set("Content-Type", "text/plain; charset=utf-8")
		header.Set("Cache-Control", "no-store")

		allowed := r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions
		if !allowed {
			header.Set("Allow", "GET, HEAD, OPTIONS")
			answer(w, http.StatusMethodNotAllowed, "only GET, HEAD and OPTIONS are allowed")
			return
		}

		probe := probes[r.URL.Path]
		if probe == nil {
			code, line := statusForPath(r.URL.Path, volumes())
			answer(w, code, line)
			return
		}

		if err := probe(r.Context()); err != nil {
			answer(w, http.StatusServiceUnavailable, err.Error())
			return
		}
		answer(w, http.StatusOK, "ok")
	})
}

// answer sends a response whose body is one line.
func answer(w http.ResponseWriter, code int, line string) {
	w.Header().Set("Content-Length", strconv.Itoa(len(line)+len("\n")))
	w.WriteHeader(code)
	_, _ = fmt.Fprintln(w, line) // an error means that the balancer is gone
}

// statusForPath returns the response for a path.
func statusForPath(path string, volumes []Volume) (code int, line string) {
	switch path {
	case "", "/", "/health", "/health/", "*": // OPTIONS * is for the server as a whole
		return servingResponse(volumes)
	}

	name, ok := strings.CutPrefix(path, "/health/")
	if !ok {
		return http.StatusNotFound, "not found; use /health or /health/VOLUME"
	}

	for _, volume := range volumes {
		if volume.Name == name || strconv.FormatUint(volume.ID, 10) == name {
			return servingResponse([]Volume{volume})
		}
	}
	return http.StatusNotFound, "volume not found on this node"
}

// servingResponse returns 200 if this node serves any of the volumes.
func servingResponse(volumes []Volume) (code int, line string) {
	for _, v := range volumes {
		if v.Serving {
			return http.StatusOK, "serving"
		}
	}

	switch len(volumes) {
	case 0:
		return http.StatusServiceUnavailable, "not serving: this node has no volume"
	case 1:
		return http.StatusServiceUnavailable, "not serving: " + volumes[0].Why
	default:
		return http.StatusServiceUnavailable, fmt.Sprintf("not serving: none of %d volumes", len(volumes))
	}
}

// Serve answers requests on listener until ctx is canceled, then closes listener and all
// connections and returns nil. It returns an error if listener fails permanently. If log is nil,
// slog.Default is used.
func Serve(ctx context.Context, listener net.Listener, volumes func() []Volume, probes Probes, log *slog.Logger) error {
	return serveWithin(ctx, listener, volumes, probes, log, requestTimeout)
}

// serveWithin is Serve with timeout in place of requestTimeout.
func serveWithin(
	ctx context.Context,
	listener net.Listener,
	volumes func() []Volume,
	probes Probes,
	log *slog.Logger,
	timeout time.Duration,
) error {
	if log == nil {
		log = slog.Default()
	}

	server := inbound.HTTP{
		Limits: inbound.Limits{
			Name:        "health checks",
			Conns:       MaxConns,
			PerSource:   MaxPerSource,
			EvictOldest: true,
			Essential:   true,
		},
		Handler:      Handler(volumes, probes),
		HeaderBytes:  maxHeaderBytes,
		ReadTimeout:  timeout,
		WriteTimeout: 2*timeout + maxAllowance, // a probe runs before the response is written
	}
	return server.Serve(ctx, listener, log)
}
