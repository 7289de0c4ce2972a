package volumeserver

import (
	"net/netip"
	"sync"
	"time"

	"holdfast/internal/nfs/nfs4/state"
)

const (
	// maxEnded bounds the addresses that are remembered without a connection.
	maxEnded = 4096
	// hearing is for how long a client of NFSv3 counts as heard of.
	hearing = time.Minute
)

// heard is when addresses were last heard of. Clients of NFSv3 have no lease that would tell.
type heard struct {
	mu    sync.Mutex
	since time.Time                // from when on all clients come here
	ended map[netip.Addr]time.Time // of those whose connections have ended
}

// begin says that clients come here from now on.
func (h *heard) begin() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.since = time.Now()
}

// end notes when somebody was heard of whose connection has ended.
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

// last returns when an address without a connection was heard of last, or since when it was not.
func (h *heard) last(addr netip.Addr) time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	if t := h.ended[addr]; t.After(h.since) {
		return t
	}
	return h.since
}

// silences returns what tells since when a client is silent; the zero time if it is not.
func (s *Server) silences() func(c *state.ClientView) time.Time {
	connected := make(map[netip.Addr]time.Time)
	for _, c := range s.server.Conns() {
		conn, ok := c.Value().(*clientConn)
		if !ok {
			continue // it has only just come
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
		last := s.heard.last(addr)
		if t := connected[addr]; t.After(last) {
			last = t
		}
		if time.Since(last) < hearing {
			return time.Time{}
		}
		return last.UTC()
	}
}
