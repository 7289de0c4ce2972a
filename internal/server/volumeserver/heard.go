package volumeserver

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/nfs/nfs4/state"
)

const (
	// maxEnded limits how many addresses are tracked after their connections have closed.
	maxEnded = 4096
	// activeWindow is how long an NFSv3 client counts as active after its last request.
	activeWindow = time.Minute
)

// activityTracker tracks the time of the last request from each address. It is needed for NFSv3
// clients, which have no lease to show whether they are active.
type activityTracker struct {
	mu    sync.Mutex
	since time.Time                // when this node started serving, and thus tracking, all clients
	ended map[netip.Addr]time.Time // for addresses whose connections have closed
}

// begin records that this node has started serving all clients.
func (h *activityTracker) begin() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.since = time.Now()
}

// end records the time of the last request on a connection that has closed.
func (h *activityTracker) end(addr netip.Addr, lastRequest time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.ended == nil {
		h.ended = make(map[netip.Addr]time.Time)
	}
	if _, known := h.ended[addr]; !known && len(h.ended) >= maxEnded {
		h.forgetOldest()
	}

	if lastRequest.After(h.ended[addr]) {
		h.ended[addr] = lastRequest
	}
}

// forgetOldest removes the eighth of h.ended with the oldest last requests. A search for each
// single address would take seconds when thousands of clients disconnect. h.mu must be held.
func (h *activityTracker) forgetOldest() {
	times := slices.SortedFunc(maps.Values(h.ended), time.Time.Compare)
	cutoff := times[len(times)/8]
	maps.DeleteFunc(h.ended, func(_ netip.Addr, heard time.Time) bool { return !heard.After(cutoff) })
}

// last returns the time of the last request on a closed connection from addr, or the time at which
// tracking started if that is later.
func (h *activityTracker) last(addr netip.Addr) time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	if t := h.ended[addr]; t.After(h.since) {
		return t
	}
	return h.since
}

// silenceLookup returns a function that reports when a client fell silent, or the zero time if the
// client is active.
func (cs *connections) silenceLookup() func(client *state.ClientView) time.Time {
	connected := make(map[netip.Addr]time.Time)
	for _, c := range cs.server.Conns() {
		conn, ok := c.Value().(*clientConn)
		if !ok {
			continue // the connection was just accepted
		}

		addr := c.RemoteAddr().Addr()
		if heard := conn.heardAt(); heard.After(connected[addr]) {
			connected[addr] = heard
		}
	}

	return func(client *state.ClientView) time.Time {
		// An NFSv4 client is silent once its lease has expired. NFSv3 has no leases, so there the
		// last request from the client's address decides.
		if !client.V3 {
			if client.Lapsed == 0 {
				return time.Time{}
			}
			return time.Unix(0, client.Lapsed).UTC()
		}

		addr, err := netip.ParseAddr(client.Addr)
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
