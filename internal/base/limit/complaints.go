package limit

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Limits of what is logged.
const (
	complaintInterval = time.Minute
	maxComplainers    = 1024
	maxReason         = 500
)

// Complaints logs why connections were turned away: once a minute for each source and reason, so
// that who knocks without end does not fill the log.
type Complaints struct {
	logger  *slog.Logger
	classes []error
	explain func(error) string
	now     func() time.Time

	mu   sync.Mutex
	seen map[complaint]*complained
}

type complaint struct {
	source netip.Prefix
	class  error // nil for all that classes does not name
}

type complained struct {
	at     time.Time
	silent int // how many were not logged since
}

// NewComplaints returns complaints that tell those classes of errors apart: few, as a stranger
// decides on the words of some errors. explain says in words for people what an error means; nil
// stands for those of the error.
func NewComplaints(logger *slog.Logger, explain func(error) string, classes ...error) *Complaints {
	if explain == nil {
		explain = error.Error
	}
	return &Complaints{logger: logger, classes: classes, explain: explain, now: time.Now, seen: make(map[complaint]*complained)}
}

func (c *Complaints) classOf(err error) error {
	for _, class := range c.classes {
		if errors.Is(err, class) {
			return class
		}
	}
	return nil
}

// Log writes down that a connection from there was turned away, unless that was said a moment ago.
func (c *Complaints) Log(from net.Addr, err error) {
	// Somebody looks whether the port is open, or was given up.
	if errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) || errors.Is(err, syscall.ECONNRESET) {
		c.logger.Debug("a connection ended before it was known what for", "from", from.String(), "err", err)
		return
	}
	silent, ok := c.take(complaint{Source(from), c.classOf(err)})
	if !ok {
		return
	}
	why := c.explain(err)
	if len(why) > maxReason {
		why = strings.ToValidUTF8(why[:maxReason], "") + "..."
	}
	args := []any{"from", from.String(), "err", why}
	if silent > 0 {
		args = append(args, "times_since_last", silent)
	}
	c.logger.Warn("a connection was turned away", args...)
}

// take reports whether to log, and how many times that was not done before.
func (c *Complaints) take(key complaint) (silent int, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	if len(c.seen) >= maxComplainers && c.seen[key] == nil {
		for k, v := range c.seen {
			if now.Sub(v.at) >= complaintInterval {
				delete(c.seen, k)
			}
		}
		if len(c.seen) >= maxComplainers {
			return 0, false
		}
	}
	last := c.seen[key]
	if last == nil {
		c.seen[key] = &complained{at: now}
		return 0, true
	}
	if now.Sub(last.at) < complaintInterval {
		last.silent++
		return 0, false
	}
	silent = last.silent
	*last = complained{at: now}
	return silent, true
}
