package limit

import (
	"errors"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Logging limits.
const (
	logInterval      = time.Minute
	maxRejectionKeys = 1024
	maxReason        = 500
)

// RejectionLog logs why connections were rejected. It logs once a minute per source and reason, so
// that a peer that retries endlessly cannot flood the log.
type RejectionLog struct {
	logger  *slog.Logger
	classes []error
	explain func(error) string
	now     func() time.Time

	mu   sync.Mutex
	seen map[rejectionKey]*rejectionState
}

type rejectionKey struct {
	source netip.Prefix
	class  error // nil for errors that match none of the classes
}

type rejectionState struct {
	loggedAt   time.Time
	suppressed int // rejections suppressed since the last log message
}

// NewRejectionLog returns a RejectionLog that groups errors into the given classes. It groups by
// class rather than by message because an unauthenticated peer controls the text of some errors.
// The explain function describes an error for administrators; if it is nil, the error's own text is
// used.
func NewRejectionLog(logger *slog.Logger, explain func(error) string, classes ...error) *RejectionLog {
	if explain == nil {
		explain = error.Error
	}
	return &RejectionLog{
		logger:  logger,
		classes: classes,
		explain: explain,
		now:     time.Now,
		seen:    make(map[rejectionKey]*rejectionState),
	}
}

func (r *RejectionLog) classOf(err error) error {
	for _, class := range r.classes {
		if errors.Is(err, class) {
			return class
		}
	}
	return nil
}

// Log records that a connection was rejected, unless the same source and reason were logged
// recently.
func (r *RejectionLog) Log(from net.Addr, err error) {
	// The peer was only probing the port, or its connection was evicted.
	if errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) || errors.Is(err, syscall.ECONNRESET) {
		r.logger.Debug("connection closed before its purpose was known", "from", from.String(), "err", err)
		return
	}

	suppressed, ok := r.countRejection(rejectionKey{source: Source(from), class: r.classOf(err)})
	if !ok {
		return
	}

	// The peer controls the text of some errors, so its length is limited.
	why := r.explain(err)
	if len(why) > maxReason {
		why = strings.ToValidUTF8(why[:maxReason], "") + "..."
	}

	args := []any{"from", from.String(), "err", why}
	if suppressed > 0 {
		args = append(args, "times_since_last", suppressed)
	}
	r.logger.Warn("connection rejected", args...)
}

// countRejection counts a rejection and reports whether to log it, which is allowed once per
// logInterval for each key. If so, suppressed is the number of rejections with that key that have
// not been logged since the last message.
func (r *RejectionLog) countRejection(key rejectionKey) (suppressed int, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	now := r.now()
	if len(r.seen) >= maxRejectionKeys && r.seen[key] == nil {
		// The map is full. If no entry has expired, a new source is not logged at all, so that many
		// sources together can flood neither the log nor the memory.
		expired := func(_ rejectionKey, state *rejectionState) bool { return now.Sub(state.loggedAt) >= logInterval }
		maps.DeleteFunc(r.seen, expired)
		if len(r.seen) >= maxRejectionKeys {
			return 0, false
		}
	}

	last := r.seen[key]
	if last == nil {
		r.seen[key] = &rejectionState{loggedAt: now}
		return 0, true
	}
	if now.Sub(last.loggedAt) < logInterval {
		last.suppressed++
		return 0, false
	}

	suppressed = last.suppressed
	*last = rejectionState{loggedAt: now}
	return suppressed, true
}
