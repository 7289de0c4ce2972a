package volumeserver

import (
	"context"
	"net/netip"
	"runtime"
	"slices"
	"sync"
)

// readPlaces bounds how many requests of one address are read at a time. Some take long, as those
// that list large folders, or read a MiB. With hundreds of them, what the leader does for everybody
// else waits for a processor, its heartbeats included, until it loses its lease.
type readPlaces struct {
	each int // places of an address

	mu    sync.Mutex
	hosts map[netip.Addr]*readHost
}

type readHost struct {
	taken   int
	waiting []chan struct{} // first come, first served; closed when there is a place
}

// newReadPlaces returns two places for each processor, so that a client can keep all of them busy
// while some of its requests wait for the disk.
func newReadPlaces() *readPlaces {
	return &readPlaces{each: max(4, 2*runtime.GOMAXPROCS(0)), hosts: make(map[netip.Addr]*readHost)}
}

// free reports whether an address has a place left.
func (p *readPlaces) free(a netip.Addr) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.hosts[a]
	return h == nil || h.taken < p.each
}

// enter waits for a place, which leave gives back; false: ctx ended first.
func (p *readPlaces) enter(ctx context.Context, a netip.Addr) bool {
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
	if at < 0 { // it was given one at the same moment
		p.leave(a)
	}
	return false
}

func (p *readPlaces) leave(a netip.Addr) {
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
