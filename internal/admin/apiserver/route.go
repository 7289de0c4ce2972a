package apiserver

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"

	"github.com/klauspost/compress/gzhttp"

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

// admit returns an error if the caller may not make the request. A provisioner, such as the CSI
// driver, is limited to certain operations on one volume. For all others, the route's right
// decides.
func (rt Route) admit(caller Caller, r *http.Request) error {
	switch {
	case caller.Party != cluster.PartyProvisioner:
		return caller.Party.CheckRight(rt.Right)
	case rt.Is(api.Provisioning) && r.PathValue("volume") == caller.Volume:
		return nil
	}
	return api.Errorf(http.StatusForbidden, "this token is limited to the exports and snapshots of volume %s",
		caller.Volume)
}

// Handle returns a route that calls handle with the request's options and responds with its result.
func Handle[In, Out any](op api.Op[In, Out], handle func(ctx context.Context, options In) (Out, error)) Route {
	return HandleNamed(op, func(ctx context.Context, _ string, options In) (Out, error) { return handle(ctx, options) })
}

// HandleNamed is like Handle, but also passes the value of the pattern's wildcard.
func HandleNamed[In, Out any](
	op api.Op[In, Out], handle func(ctx context.Context, name string, options In) (Out, error),
) Route {
	if op.Is(api.Costly) {
		handle = paced(handle)
	}

	return HandleStream(op, func(w http.ResponseWriter, r *http.Request, options In) {
		var result Out
		var err error
		withProgress(w, r, func(ctx context.Context) {
			result, err = handle(ctx, r.PathValue(op.Wildcard()), options)
		})

		err = warningsOf(r.Context()).attach(w.Header(), &result, err)

		party := CallerOf(r.Context()).Party
		// Only the web page's port compresses, and only these of its users are sent secrets.
		compressed := party == cluster.PartyOwner || party == cluster.PartyWebAdmin
		if party.SeesNoSecrets() {
			result = secret.Redact(result)
		} else if compressed && secret.In(result) {
			// The size of a compressed response could reveal its secrets.
			w.Header().Set(gzhttp.HeaderNoCompression, "true")
		}

		if party.SeesNoFiles() {
			result = secret.HideFiles(result)
			if err != nil {
				err = secret.HideFiles(api.ErrorFrom(err))
			}
		}
		Answer(w, result, err)
	})
}

// HandleStream is like Handle for a function that reads the body or writes the response itself.
func HandleStream[In, Out any](
	op api.Op[In, Out], handle func(w http.ResponseWriter, r *http.Request, options In),
) Route {
	serve := func(w http.ResponseWriter, r *http.Request) {
		var options In
		if err := decode(op.Operation, r, &options); err != nil {
			Answer(w, nil, err)
			return
		}
		// A login's end cancels its requests. One whose body was held back must not start now.
		if err := r.Context().Err(); err != nil && CallerOf(r.Context()).Party.Remote() {
			Answer(w, nil, api.Errorf(http.StatusServiceUnavailable, "the request was canceled: try again"))
			return
		}
		handle(w, r, options)
	}
	return Route{Operation: op.Operation, Serve: serve}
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

	if err := decodeBody(op, r, options); err != nil {
		return api.Errorf(http.StatusBadRequest, "read the request: %v", err)
	}
	return nil
}

// decodeBody reads the options in a request's body, if it has one.
func decodeBody(op *api.Operation, r *http.Request, options any) error {
	// Reading to the end also lets net/http notice when the caller has gone.
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return err
	}
	if len(bytes.TrimSpace(body)) == 0 {
		return nil
	}

	if op.Is(api.Report) {
		return json.Unmarshal(body, options)
	}
	return Unmarshal(body, options)
}

// Unmarshal is strictjson.Unmarshal for the values of a request. Its error says which is invalid.
func Unmarshal(text []byte, into any) error {
	err := strictjson.Unmarshal(text, into)
	if err == nil {
		return nil
	}

	refusal := api.Errorf(http.StatusBadRequest, "%v", err)
	key, why := strictjson.Locate(text, into)
	if len(key) == 0 {
		return refusal
	}

	// The decoder's own message speaks of Go's types.
	if mismatch, ok := errors.AsType[*json.UnmarshalTypeError](why); ok {
		return api.Blame(refusal, "the "+mismatch.Value+" is out of range, or does not belong here", key...)
	}
	return api.Blame(refusal, why.Error(), key...)
}

type progressKey struct{}

// progressBacklog is how many reports of progress may wait for a slow caller.
const progressBacklog = 16

// withProgress calls handle. If the request asks for progress, handle's context carries a channel
// through which calls of Progress become interim responses. All of those have been written when
// withProgress returns, so the caller may then write the final response.
func withProgress(w http.ResponseWriter, r *http.Request, handle func(context.Context)) {
	if r.Header.Get(api.HeaderProgress) == "" {
		handle(r.Context())
		return
	}

	// The empty text ends the reports. Closing the channel would make a late report panic.
	reports := make(chan string, progressBacklog)
	var sending sync.WaitGroup
	sending.Go(func() { sendProgress(w, reports) })
	defer func() {
		reports <- ""
		sending.Wait()
	}()

	handle(context.WithValue(r.Context(), progressKey{}, reports))
}

// sendProgress sends each report that differs from the last one as an interim response. It returns
// when it receives the empty text.
func sendProgress(w http.ResponseWriter, reports <-chan string) {
	var last string
	for text := range reports {
		if text == "" {
			return
		}
		if text == last {
			continue
		}

		// net/http sends a status 1xx at once and keeps its headers, so the header must be deleted
		// again to stay out of the final response.
		w.Header().Set(api.HeaderProgress, url.PathEscape(text))
		w.WriteHeader(http.StatusProcessing)
		w.Header().Del(api.HeaderProgress)
		last = text
	}
}

// Progress tells the caller what the request is waiting for, if the caller has asked for that. It
// does not block, and any goroutine may call it.
func Progress(ctx context.Context, text string) {
	if reports, ok := ctx.Value(progressKey{}).(chan string); ok && text != "" {
		if CallerOf(ctx).Party.SeesNoFiles() {
			text = secret.HideFiles(text)
		}
		select {
		case reports <- text:
		default: // The caller is not keeping up, so the report is dropped.
		}
	}
}

// Handler returns a handler that serves each route to the callers that have its right.
func Handler(routes []Route) http.Handler {
	mux := http.NewServeMux()
	for _, route := range routes {
		mux.HandleFunc(route.Pattern, route.serveIfAuthorized)
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if refuse, pattern := mux.Handler(r); pattern == "" {
			// No route matches. The mux tells 404 from 405, but answers in plain text, so only its
			// status is used.
			status := statusOnly{ResponseWriter: w}
			refuse.ServeHTTP(&status, r)
			operation := r.Method + " " + r.URL.Path
			Answer(w, nil, api.Errorf(status.code, "unknown operation %.100q; see /v1/openapi.json", operation))
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// serveIfAuthorized serves a request if its caller may make it, and limits the size of its body.
func (rt Route) serveIfAuthorized(w http.ResponseWriter, r *http.Request) {
	caller := CallerOf(r.Context())
	if err := rt.admit(caller, r); err != nil {
		Answer(w, nil, err)
		return
	}

	maxBody := int64(api.MaxBodyBytes)
	if caller.Party == cluster.PartyWitness {
		maxBody = maxWitnessBytes
	}

	// Only a node can forward a request, and only a data node is trusted to name its origin.
	isNode := caller.Node != 0
	if originalCaller := r.Header.Get(api.HeaderBy); originalCaller != "" && isNode {
		caller.forwarded = true
		isDataNode := caller.Party != cluster.PartyWitness
		if isDataNode {
			caller.Name = originalCaller
		}
	}

	if caller.Party == cluster.PartyData {
		var err error
		caller.Credential, err = passedCredential(r.Header, caller.Credential)
		if err != nil {
			Answer(w, nil, err)
			return
		}
	}

	// Unlike later ones, those releases did not replace the default of package http.
	caller.OldClient = strings.HasPrefix(r.UserAgent(), "Go-http-client/")

	r = r.WithContext(withWarnings(WithCaller(r.Context(), caller)))
	if !rt.Is(api.Upload) {
		r.Body = http.MaxBytesReader(w, r.Body, maxBody)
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
