package apiserver

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"sync"

	"holdfast/client/api"
	"holdfast/internal/base/secret"
	"holdfast/internal/base/strictjson"
	"holdfast/internal/cluster"
)

// Route is an operation and its handler.
type Route struct {
	*api.Operation
	Serve http.HandlerFunc
}

// admit returns an error if the caller may not make the request.
func (rt Route) admit(c Caller, r *http.Request) error {
	switch {
	case c.Party != cluster.PartyProvisioner:
		return c.Party.May(rt.Right)
	case rt.Is(api.Provisioning) && r.PathValue("volume") == c.Volume:
		return nil
	}
	return api.Errorf(http.StatusForbidden, "this token is limited to the exports and snapshots of volume %s", c.Volume)
}

// Handle returns a route that calls f with the request's options and responds with its result.
func Handle[In, Out any](op api.Op[In, Out], f func(ctx context.Context, options In) (Out, error)) Route {
	return HandleNamed(op, func(ctx context.Context, _ string, options In) (Out, error) { return f(ctx, options) })
}

// HandleNamed is like Handle, but also passes the value of the pattern's wildcard.
func HandleNamed[In, Out any](op api.Op[In, Out], f func(ctx context.Context, name string, options In) (Out, error)) Route {
	if op.Is(api.Costly) {
		f = paced(f)
	}
	return HandleStream(op, func(w http.ResponseWriter, r *http.Request, options In) {
		var result Out
		var err error
		withProgress(w, r, func(ctx context.Context) { result, err = f(ctx, r.PathValue(op.Wildcard()), options) })
		if party := CallerOf(r.Context()).Party; party == cluster.PartyReader || party == cluster.PartyViewer {
			// The password of a fencing device is worth more than an administrator's.
			result = secret.Redact(result)
		}
		Answer(w, result, err)
	})
}

// HandleStream is like Handle for a function that reads the body or writes the response itself.
func HandleStream[In, Out any](op api.Op[In, Out], f func(w http.ResponseWriter, r *http.Request, options In)) Route {
	return Route{op.Operation, func(w http.ResponseWriter, r *http.Request) {
		var options In
		if err := decode(op.Operation, r, &options); err != nil {
			Answer(w, nil, err)
			return
		}
		f(w, r, options)
	}}
}

// decode reads a request's options. It rejects keys that this release does not know, because they
// would be silently lost, unless the request is an api.Report. An empty body selects the defaults.
func decode(op *api.Operation, r *http.Request, options any) error {
	if op.InQuery() {
		return api.DecodeQuery(r.URL.Query(), options)
	}
	if r.URL.RawQuery != "" {
		return api.Errorf(http.StatusBadRequest, "the options of a %s request belong in its body", r.Method)
	}
	// Reading to the end also lets net/http notice when the caller has gone.
	body, err := io.ReadAll(r.Body)
	if err == nil && len(bytes.TrimSpace(body)) > 0 {
		if op.Is(api.Report) {
			err = json.Unmarshal(body, options)
		} else {
			err = strictjson.Unmarshal(body, options)
		}
	}
	if err != nil {
		return api.Errorf(http.StatusBadRequest, "read the request: %v", err)
	}
	return nil
}

type progressKey struct{}

// progressBacklog is how many reports of progress may wait for a slow caller.
const progressBacklog = 16

// withProgress calls handle, and meanwhile sends its progress if the request asks for that.
func withProgress(w http.ResponseWriter, r *http.Request, handle func(context.Context)) {
	if r.Header.Get(api.HeaderProgress) == "" {
		handle(r.Context())
		return
	}
	// The empty text ends the reports. Closing the channel would make a late report panic.
	reports := make(chan string, progressBacklog)
	var sending sync.WaitGroup
	sending.Go(func() {
		for last, text := "", <-reports; text != ""; last, text = text, <-reports {
			if text != last {
				w.Header().Set(api.HeaderProgress, url.PathEscape(text))
				w.WriteHeader(http.StatusProcessing)
				w.Header().Del(api.HeaderProgress)
			}
		}
	})
	defer func() { reports <- ""; sending.Wait() }()
	handle(context.WithValue(r.Context(), progressKey{}, reports))
}

// Progress tells the caller what the request is waiting for, if the caller has asked for that. It
// does not block, and any goroutine may call it.
func Progress(ctx context.Context, text string) {
	if reports, ok := ctx.Value(progressKey{}).(chan string); ok && text != "" {
		select {
		case reports <- text:
		default:
		}
	}
}

// Handler returns a handler that serves each route to the callers that have its right.
func Handler(routes []Route) http.Handler {
	mux := http.NewServeMux()
	for _, rt := range routes {
		mux.HandleFunc(rt.Pattern, rt.authorized)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if refuse, pattern := mux.Handler(r); pattern == "" {
			// The mux tells 404 from 405, but answers in plain text.
			s := statusOnly{ResponseWriter: w}
			refuse.ServeHTTP(&s, r)
			Answer(w, nil, api.Errorf(s.code, "unknown operation %.100q; see /v1/openapi.json", r.Method+" "+r.URL.Path))
			return
		}
		mux.ServeHTTP(w, r)
	})
}

func (rt Route) authorized(w http.ResponseWriter, r *http.Request) {
	c := CallerOf(r.Context())
	if err := rt.admit(c, r); err != nil {
		Answer(w, nil, err)
		return
	}
	most := int64(api.MaxBodyBytes)
	if c.Party == cluster.PartyWitness {
		most = maxWitnessBytes
	}
	if by := r.Header.Get(api.HeaderBy); by != "" && c.Node != 0 {
		c.forwarded = true
		if c.Party != cluster.PartyWitness {
			c.Name = by
		}
	}
	r = r.WithContext(WithCaller(r.Context(), c))
	if !rt.Is(api.Upload) {
		r.Body = http.MaxBytesReader(w, r.Body, most)
	}
	rt.Serve(w, r)
}

// statusOnly records the status of a response and discards its body.
type statusOnly struct {
	http.ResponseWriter
	code int
}

func (s *statusOnly) WriteHeader(code int)        { s.code = code }
func (s *statusOnly) Write(p []byte) (int, error) { return len(p), nil }
