package web

import (
	"cmp"
	"net/http"
	"slices"
	"sync"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/diagnostics"
	"holdfast/internal/cluster"
)

// redactors keeps the Redactor for the latest cluster state.
type redactors struct {
	mu    sync.Mutex
	state *cluster.State
	last  *diagnostics.Redactor
}

// of returns the Redactor for a state, or nil if the cluster has no messages of release 1.0.
func (r *redactors) of(state *cluster.State) *diagnostics.Redactor {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.state != state {
		r.state = state
		r.last = diagnostics.Release10Redactor(state)
	}
	return r.last
}

// hide returns the writer for the response to a caller that may only read. It hides the secrets in
// the messages of release 1.0, and is w itself if the cluster has no such messages.
func (r *redactors) hide(w http.ResponseWriter, req *http.Request, state func() *cluster.State) http.ResponseWriter {
	first := r.of(state())
	if first == nil {
		return w
	}

	req.Header.Del(api.HeaderProgress) // progress is sent in headers, which are not redacted
	current := func() *diagnostics.Redactor { return r.of(state()) }
	return &viewerWriter{ResponseWriter: w, first: first, current: current}
}

// HideFromReaders returns routes that show a read-only certificate no more than a viewer.
func HideFromReaders(routes []apiserver.Route, state func() *cluster.State) []apiserver.Route {
	hiding := slices.Clone(routes)
	cache := new(redactors)
	for i, route := range routes {
		hiding[i].Serve = func(w http.ResponseWriter, r *http.Request) {
			if apiserver.CallerOf(r.Context()).Party.SeesNoSecrets() {
				w = cache.hide(w, r, state)
			}
			route.Serve(w, r)
		}
	}
	return hiding
}

// viewerWriter hides the secrets in the messages of release 1.0, and is used only in clusters that
// have run it. Later messages have none, and package apiserver redacts the fields of a result. It
// relies on apiserver.Answer, which writes a whole response at once.
type viewerWriter struct {
	http.ResponseWriter
	// first is the Redactor from when the request began, and current returns the latest one. They
	// differ if secrets were added or removed while the request waited.
	first   *diagnostics.Redactor
	current func() *diagnostics.Redactor
	refused bool
}

// WriteHeader turns redaction off for the errors that only quote the request. Otherwise a viewer
// could put a guessed secret in a request, and learn that it is right by seeing it hidden.
func (w *viewerWriter) WriteHeader(code int) {
	w.refused = code == http.StatusBadRequest || code == http.StatusNotFound || code == http.StatusMethodNotAllowed
	w.ResponseWriter.WriteHeader(code)
}

// Write hides the secrets that are configured now, and those that were when the request began.
func (w *viewerWriter) Write(response []byte) (int, error) {
	// The content of a file must reach a restorer unchanged.
	isJSON := w.Header().Get("Content-Type") == "application/json"
	if w.refused || !isJSON {
		return w.ResponseWriter.Write(response)
	}

	latest := cmp.Or(w.current(), w.first)
	text := latest.HideKnown(response)
	if latest != w.first {
		text = w.first.HideKnown(text)
	}

	_, err := w.ResponseWriter.Write(text)
	return len(response), err
}
