package apiserver

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/url"
	"reflect"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

// Route is one API endpoint.
type Route struct {
	Pattern string // http.ServeMux pattern, with at most one wildcard
	Right   cluster.Right
	Serve   http.HandlerFunc
	// Options and Result are the types of the request's options and of the response. Result is nil
	// if the response is a stream.
	Options, Result reflect.Type
	// Stream is set if the request body is a stream of unlimited size. The options are then in the
	// query.
	Stream bool
	// Provisioner opens the route to the provisioner of the volume in its pattern.
	Provisioner bool
	// ID and Summary identify and describe a public route in the OpenAPI description.
	ID, Summary string
}

// Doc returns the route with an ID and a summary.
func (rt Route) Doc(id, summary string) Route {
	rt.ID, rt.Summary = id, summary
	return rt
}

// ForProvisioner returns the route with Provisioner set.
func (rt Route) ForProvisioner() Route {
	rt.Provisioner = true
	return rt
}

// admit returns an error if the caller may not make the request.
func (rt Route) admit(c Caller, r *http.Request) error {
	switch {
	case c.Party != cluster.PartyProvisioner:
		return c.Party.May(rt.Right)
	case rt.Provisioner && r.PathValue("volume") == c.Volume:
		return nil
	}
	return api.Errorf(http.StatusForbidden, "this token is limited to the exports and snapshots of volume %s", c.Volume)
}

// Wildcard returns the name of the pattern's wildcard, or "" if it has none.
func (rt Route) Wildcard() string {
	_, rest, _ := strings.Cut(rt.Pattern, "{")
	name, _, _ := strings.Cut(rest, "}")
	return name
}

// Handle returns a route that calls f with the request's options and responds with its result.
func Handle[O, T any](pattern string, right cluster.Right, f func(ctx context.Context, o O) (T, error)) Route {
	return HandleNamed(pattern, right, func(ctx context.Context, _ string, o O) (T, error) { return f(ctx, o) })
}

// HandleNamed is like Handle, but also passes the value of the pattern's wildcard.
func HandleNamed[O, T any](pattern string, right cluster.Right, f func(ctx context.Context, name string, o O) (T, error)) Route {
	rt := Route{Pattern: pattern, Right: right, Options: reflect.TypeFor[O](), Result: reflect.TypeFor[T]()}
	wildcard := rt.Wildcard()
	rt.Serve = func(w http.ResponseWriter, r *http.Request) {
		var o O
		if err := decode(r, &o); err != nil {
			Answer(w, nil, err)
			return
		}
		v, err := f(withProgress(w, r), r.PathValue(wildcard), o)
		Answer(w, v, err)
	}
	return rt
}

// decode reads a request's options. It rejects keys that this release does not know, because they
// would be silently lost. An empty body selects the defaults.
func decode(r *http.Request, options any) error {
	if api.InQuery(r.Method) {
		return api.DecodeQuery(r.URL.Query(), options)
	}
	if r.URL.RawQuery != "" {
		return api.Errorf(http.StatusBadRequest, "the options of a %s request belong in its body", r.Method)
	}
	// Reading to the end also lets net/http notice when the caller has gone.
	body, err := io.ReadAll(r.Body)
	if err == nil && len(bytes.TrimSpace(body)) > 0 {
		err = UnmarshalStrict(body, options)
	}
	if err != nil {
		return api.Errorf(http.StatusBadRequest, "read the request: %v", err)
	}
	return nil
}

type progressKey struct{}

// withProgress returns the context for a request's handler.
func withProgress(w http.ResponseWriter, r *http.Request) context.Context {
	if r.Header.Get(api.HeaderProgress) == "" {
		return r.Context()
	}
	var last string
	return context.WithValue(r.Context(), progressKey{}, func(text string) {
		if text != last {
			last = text
			w.Header().Set(api.HeaderProgress, url.PathEscape(text))
			w.WriteHeader(http.StatusProcessing)
			w.Header().Del(api.HeaderProgress)
		}
	})
}

// Progress tells the caller what the request is waiting for, if the caller has asked for that. It
// must be called from the handler's goroutine.
func Progress(ctx context.Context, text string) {
	if report, ok := ctx.Value(progressKey{}).(func(string)); ok {
		report(text)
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
	if !rt.Stream {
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
