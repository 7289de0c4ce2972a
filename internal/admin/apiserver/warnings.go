package apiserver

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"sync"

	"holdfast/client/api"
)

// warnings collects what a request's handler has to tell the caller besides its result.
type warnings struct {
	mu    sync.Mutex
	texts []string
	// doubt says why the node's cluster state may be out of date, or is nil.
	doubt error
}

type warningsKey struct{}

// withWarnings returns a context for which Warn and Doubt have an effect.
func withWarnings(ctx context.Context) context.Context {
	return context.WithValue(ctx, warningsKey{}, new(warnings))
}

// warningsOf returns the warnings of the request that ctx belongs to. Outside a request, what is
// added to the result is dropped.
func warningsOf(ctx context.Context) *warnings {
	if collected, ok := ctx.Value(warningsKey{}).(*warnings); ok {
		return collected
	}
	return new(warnings)
}

// Warn adds a warning to the response to the request that ctx belongs to. The response has it in
// api.HeaderWarning, and also in the result's field Warnings if there is one.
func Warn(ctx context.Context, format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	collected := warningsOf(ctx)
	collected.mu.Lock()
	defer collected.mu.Unlock()
	if !slices.Contains(collected.texts, text) {
		collected.texts = append(collected.texts, text)
	}
}

// Doubt records that a request is served from a cluster state that may be out of date, for the
// given reason. The response then does not claim that something is missing. If the request only
// reads, the response also has a warning.
func Doubt(w http.ResponseWriter, r *http.Request, why error, onlyReads bool) {
	// The header is set at once, because a handler may write the response itself.
	if onlyReads {
		w.Header().Add(api.HeaderWarning, url.PathEscape("this may be out of date, because "+why.Error()))
	}

	collected := warningsOf(r.Context())
	collected.mu.Lock()
	defer collected.mu.Unlock()
	collected.doubt = why
}

// attach puts the warnings into a response's header and into result, which is a pointer. It returns
// the error to respond with in place of err.
func (w *warnings) attach(header http.Header, result any, err error) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, text := range w.texts {
		header.Add(api.HeaderWarning, url.PathEscape(text))
		if list := warningsField(result); list != nil && !slices.Contains(*list, text) {
			*list = append(slices.Clip(*list), text)
		}
	}

	// Scripts take "not found" to mean that a deletion has been done.
	if w.doubt != nil && StatusOf(err) == http.StatusNotFound {
		return api.Errorf(http.StatusServiceUnavailable, "%v. That may be out of date, because %v", err, w.doubt)
	}
	return err
}

// warningsField returns the field Warnings of the struct that result points to, or nil.
func warningsField(result any) *[]string {
	value := reflect.ValueOf(result).Elem()
	if value.Kind() != reflect.Struct {
		return nil
	}

	field := value.FieldByName("Warnings")
	if !field.IsValid() {
		return nil
	}
	list, _ := field.Addr().Interface().(*[]string)
	return list
}
