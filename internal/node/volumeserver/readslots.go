package volumeserver

import (
	"context"
	"net/netip"
	"runtime"
	"slices"
	"sync"
)

// readSlots limits the number of concurrent read requests per address. Some requests are slow, such
// as listing a large directory or reading a MiB. With hundreds of them running, the leader's other
// work, including its heartbeats, waits for a processor until the leader loses its lease.
type readSlots struct {
	each int // slots per address

	mu    sync.Mutex
	hosts map[netip.Addr]*readHost
}

type readHost struct {
	taken   int
	waiting []chan struct{} // FIFO; each channel is closed when a slot is available
}

// newReadSlots allows two slots per processor, so that a client can keep all processors busy while
// some of its requests wait for the disk.
func newReadSlots() *readSlots {
	return &readSlots{each: max(4, 2*runtime.GOMAXPROCS(0)), hosts: make(map[netip.Addr]*readHost)}
}

// free reports whether an address has a free slot.
func (p *readSlots) free(a netip.Addr) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.hosts[a]
	return h == nil || h.taken < p.each
}

// enter waits for a slot, which leave releases. It returns false if ctx is done first.
func (p *readSlots) enter(ctx context.Context, a netip.Addr) bool {
	p.mu.Lock()
	h := p.hosts[a]
	if h == nil {
		h = new(readHost)
		p.hosts[a] = h
	}
	if h.taken < p.each {
		h.taken++
		p.mu.Unlock()
		return true
	}
	place := make(chan struct{})
	h.waiting = append(h.waiting, place)
	p.mu.Unlock()
	select {
	case <-place:
		return true
	case <-ctx.Done():
	}
	p.mu.Lock()
	at := slices.Index(h.waiting, place)
	if at >= 0 {
		h.waiting = slices.Delete(h.waiting, at, at+1)
	}
	p.mu.Unlock()
	if at < 0 { // a slot was granted concurrently
		p.leave(a)
	}
	return false
}

func (p *readSlots) leave(a netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.hosts[a]
	if len(h.waiting) > 0 {
		close(h.waiting[0])
		h.waiting = h.waiting[1:]
		return
	}
	if h.taken--; h.taken == 0 {
		delete(p.hosts, a)
	}
}
