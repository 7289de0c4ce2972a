// Package health answers the HTTP health checks with which TCP load balancers find the node that
// serves a volume. Only the leader that holds the lease returns 200; all other nodes return 503.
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
	"holdfast/internal/base/wait"
)

const (
	// MaxConns limits the total number of concurrent requests, and MaxPerSource limits the number
	// from one source address. When a limit is exceeded, the oldest connection is dropped. A client
	// that sends its request promptly is answered before it becomes the oldest.
	MaxConns, MaxPerSource = 64, 16
	// requestTimeout is the time allowed for receiving a request, and again for sending the
	// response.
	requestTimeout = 2 * time.Second
	// maxHeaderBytes is more than enough for a balancer's request; net/http adds 4 KiB.
	maxHeaderBytes = 4 << 10
)

// Volume is the health of a volume on this node.
type Volume struct {
	// ID is the volume's number, and Name its name.
	ID   uint64
	Name string
	// Serving reports whether this node is the leader and holds the lease.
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
	var last error
	var at time.Time
	return func(ctx context.Context) error {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(at) >= cacheTime {
			// A caller that hangs up must not spoil the result for the others.
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
			defer cancel()
			last = check(ctx)
			at = time.Now()
		}
		return last
	}
}

// Handler returns a handler that reports the health of this node and its current volumes.
func Handler(volumes func() []Volume, probes Probes) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Type", "text/plain; charset=utf-8")
		h.Set("Cache-Control", "no-store")
		switch r.Method {
		case http.MethodGet, http.MethodHead, http.MethodOptions:
		default:
			h.Set("Allow", "GET, HEAD, OPTIONS")
			answer(w, http.StatusMethodNotAllowed, "only GET, HEAD and OPTIONS are allowed")
			return
		}
		code, line := http.StatusOK, "ok"
		if probe := probes[r.URL.Path]; probe == nil {
			code, line = statusForPath(r.URL.Path, volumes())
		} else if err := probe(r.Context()); err != nil {
			code, line = http.StatusServiceUnavailable, err.Error()
		}
		answer(w, code, line)
	})
}

func answer(w http.ResponseWriter, code int, line string) {
	w.Header().Set("Content-Length", strconv.Itoa(len(line)+1))
	w.WriteHeader(code)
	_, _ = fmt.Fprintln(w, line) // an error means that the balancer is gone
}

// statusForPath returns the response for a path.
func statusForPath(path string, volumes []Volume) (code int, line string) {
	name, one := strings.CutPrefix(path, "/health/")
	switch {
	case one && name != "":
		for _, v := range volumes {
			if v.Name == name || strconv.FormatUint(v.ID, 10) == name {
				return verdict([]Volume{v})
			}
		}
		return http.StatusNotFound, "volume not found on this node"
	case one, path == "/", path == "/health", path == "", path == "*": // OPTIONS * is for the server as a whole
		return verdict(volumes)
	default:
		return http.StatusNotFound, "not found; use /health or /health/VOLUME"
	}
}

// verdict returns 200 if this node serves any of the volumes.
func verdict(volumes []Volume) (code int, line string) {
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

// Serve answers requests on ln until ctx is canceled, then closes ln and all connections and
// returns nil. It returns an error if ln fails permanently. If log is nil, slog.Default is used.
func Serve(ctx context.Context, ln net.Listener, volumes func() []Volume, probes Probes, log *slog.Logger) error {
	return serveWithin(ctx, ln, volumes, probes, log, requestTimeout)
}

// serveWithin is Serve with timeout in place of requestTimeout.
func serveWithin(ctx context.Context, ln net.Listener, volumes func() []Volume, probes Probes, log *slog.Logger, timeout time.Duration) error {
	if log == nil {
		log = slog.Default()
	}
	return inbound.HTTP{
		Limits:  inbound.Limits{Name: "health checks", Conns: MaxConns, PerSource: MaxPerSource, EvictOldest: true, Essential: true},
		Handler: Handler(volumes, probes), HeaderBytes: maxHeaderBytes, ReadTimeout: timeout, WriteTimeout: 2 * timeout,
	}.Serve(ctx, ln, log)
}
