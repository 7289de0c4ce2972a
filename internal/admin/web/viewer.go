package web

import (
	"net/http"
	"sync"

	"holdfast/internal/admin/diagnostics"
	"holdfast/internal/cluster"
)

// redactors keeps the Redactor for the latest cluster state.
type redactors struct {
	mu    sync.Mutex
	state *cluster.State
	last  *diagnostics.Redactor
}

func (r *redactors) of(state *cluster.State) *diagnostics.Redactor {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.state != state {
		r.state, r.last = state, diagnostics.NewRedactor(state)
	}
	return r.last
}

// viewerWriter hides the parameters of agents and commands from a viewer, because the password of
// a fencing device is worth more than an administrator's. They occur in the configuration, events
// and messages alike. It relies on apiserver.Answer, which writes a whole response at once.
type viewerWriter struct {
	http.ResponseWriter
	redactor *diagnostics.Redactor
	refused  bool
}

// WriteHeader notes the refusals that only quote the request. Hiding a secret in them would confirm
// the viewer's guess.
func (w *viewerWriter) WriteHeader(code int) {
	w.refused = code == http.StatusBadRequest || code == http.StatusNotFound || code == http.StatusMethodNotAllowed
	w.ResponseWriter.WriteHeader(code)
}

func (w *viewerWriter) Write(p []byte) (int, error) {
	if w.refused {
		return w.ResponseWriter.Write(p)
	}
	_, err := w.ResponseWriter.Write(w.redactor.HideKnown(p))
	return len(p), err
}
