package volumeserver

import (
	"net/netip"
	"sync"
	"time"

	"holdfast/internal/nfs/nfs4/state"
)

const (
	// maxEnded limits the number of addresses that are tracked without a connection.
	maxEnded = 4096
	// activeWindow is how long an NFSv3 client counts as active after its last request.
	activeWindow = time.Minute
)

// heard tracks the time of the last request from each address. NFSv3 clients have no lease that
// would show this.
type heard struct {
	mu    sync.Mutex
	since time.Time                // when all clients started coming to this node
	ended map[netip.Addr]time.Time // for addresses whose connections have closed
}

// begin records that clients come to this node from now on.
func (h *heard) begin() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.since = time.Now()
}

// end records the time of the last request on a connection that has closed.
func (h *heard) end(addr netip.Addr, at time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ended == nil {
		h.ended = make(map[netip.Addr]time.Time)
	}
	if _, known := h.ended[addr]; !known && len(h.ended) >= maxEnded {
		oldest := addr
		for a, t := range h.ended {
			if oldest == addr || t.Before(h.ended[oldest]) {
				oldest = a
			}
		}
		delete(h.ended, oldest)
	}
	if at.After(h.ended[addr]) {
		h.ended[addr] = at
	}
}

// last returns the time of the last request from an address without a connection, or the start of
// tracking if that is later.
func (h *heard) last(addr netip.Addr) time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	if t := h.ended[addr]; t.After(h.since) {
		return t
	}
	return h.since
}

// silences returns a function that reports since when a client has been silent, or the zero time if
// it is active.
func (cs *connections) silences() func(c *state.ClientView) time.Time {
	connected := make(map[netip.Addr]time.Time)
	for _, c := range cs.server.Conns() {
		conn, ok := c.Value().(*clientConn)
		if !ok {
			continue // the connection was just accepted
		}
		if t := conn.heardAt(); t.After(connected[c.RemoteAddr().Addr()]) {
			connected[c.RemoteAddr().Addr()] = t
		}
	}
	return func(c *state.ClientView) time.Time {
		if !c.V3 {
			if c.Lapsed == 0 {
				return time.Time{}
			}
			return time.Unix(0, c.Lapsed).UTC()
		}
		addr, err := netip.ParseAddr(c.Addr)
		if err != nil {
			return time.Time{}
		}
		last := cs.activity.last(addr)
		if t := connected[addr]; t.After(last) {
			last = t
		}
		if time.Since(last) < activeWindow {
			return time.Time{}
		}
		return last.UTC()
	}
}
