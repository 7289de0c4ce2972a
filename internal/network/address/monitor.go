package address

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"reflect"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// leastPause is how long a monitor waits at least before it lists everything again: changes
	// come in groups.
	leastPause = 20 * time.Millisecond
	// pauseFactor bounds the share of time that listing takes on a machine with very many
	// interfaces and routes.
	pauseFactor = 20
	// mostPause bounds the pause: where listing was slow once, the next change is still seen soon.
	mostPause = 500 * time.Millisecond
	// subscribeAgain is how soon a monitor tries again to subscribe.
	subscribeAgain = time.Second
)

// tables is what a monitor needs of the kernel.
type tables interface {
	// interfaces lists the interfaces, those of carriers included.
	interfaces() ([]iface, error)
	// subscribe begins to tell of changes.
	subscribe() (events, error)
}

// events are changes of interfaces, their addresses, and routes. Next waits for some; the error
// errOverrun says that changes were missed, any other that no more will come.
type events interface {
	next() ([]event, error)
	Close() error
}

var errOverrun = errors.New("changes of the network were missed")

// event is one change. One without an address may have changed anything.
type event struct {
	link    int          // index of the interface
	added   netip.Prefix // or renewed
	removed netip.Prefix
}

// monitor knows the interfaces of this machine with their addresses and routes. It lists them once,
// and again when the kernel tells of a change: an address that is renewed, or that comes to or
// leaves a carrier, is none.
type monitor struct {
	kernel tables
	log    *slog.Logger

	mu      sync.Mutex
	running bool
	ended   chan struct{}
	events  events
	links   []iface
	err     error                                   // why links are not known
	changed chan struct{}                           // closed at the next change of links
	watched map[netip.Addr]map[chan<- struct{}]bool // who is told that an address went

	dirty chan struct{} // something has changed since the last listing
	work  sync.WaitGroup
}

func newMonitor(kernel tables, log *slog.Logger) *monitor {
	return &monitor{
		kernel: kernel, log: log, ended: make(chan struct{}), changed: make(chan struct{}),
		watched: make(map[netip.Addr]map[chan<- struct{}]bool), dirty: make(chan struct{}, 1),
	}
}

// view returns the interfaces, which must not be changed, and a channel that is closed when they
// are others.
func (m *monitor) view() ([]iface, <-chan struct{}, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.startLocked()
	return m.links, m.changed, m.err
}

// startLocked begins to watch at the first question: a node whose volumes have no addresses needs
// none of it. m.mu is held.
func (m *monitor) startLocked() {
	if m.running {
		return
	}
	m.running = true
	// Subscribed first, so that nothing happens unseen between the two.
	events, err := m.kernel.subscribe()
	if err != nil {
		m.log.Warn("the kernel does not tell of changes of the network; they are looked for each second", "err", err)
	}
	m.events = events
	m.links, m.err = m.kernel.interfaces()
	if m.err != nil {
		m.markDirty()
	}
	m.work.Go(m.refresh)
	m.work.Go(m.listen)
}

// watch tells a channel, without waiting for it, when an address was, or may have been, taken off
// an interface, until stop is called.
func (m *monitor) watch(ip netip.Addr, tell chan<- struct{}) (stop func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.startLocked()
	if m.watched[ip] == nil {
		m.watched[ip] = make(map[chan<- struct{}]bool)
	}
	m.watched[ip][tell] = true
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.watched[ip], tell)
		if len(m.watched[ip]) == 0 {
			delete(m.watched, ip)
		}
	}
}

// close ends the monitor.
func (m *monitor) close() error {
	m.mu.Lock()
	running, events := m.running, m.events
	m.running, m.events = true, nil // it does not start any more
	close(m.ended)
	m.mu.Unlock()
	var err error
	if running && events != nil {
		err = events.Close()
	}
	m.work.Wait()
	return err
}

func (m *monitor) markDirty() {
	select {
	case m.dirty <- struct{}{}:
	default:
	}
}

// pause waits, and reports whether the monitor continues.
func (m *monitor) pause(d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-m.ended:
		return false
	case <-t.C:
		return true
	}
}

// refresh lists the interfaces again when something has changed.
func (m *monitor) refresh() {
	for {
		select {
		case <-m.ended:
			return
		case <-m.dirty:
		}
		start := time.Now()
		links, err := m.kernel.interfaces()
		m.replace(links, err)
		again := min(max(leastPause, pauseFactor*time.Since(start)), mostPause)
		if err != nil {
			m.markDirty()
			again = subscribeAgain
		}
		if !m.pause(again) {
			return
		}
	}
}

// replace takes in what was listed, and tells of changes.
func (m *monitor) replace(links []iface, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err != nil {
		m.log.Warn("the interfaces of this machine cannot be listed; trying on", "err", err)
		if m.links != nil {
			return // what was known is better than nothing
		}
	}
	if m.err = err; err != nil || reflect.DeepEqual(links, m.links) {
		return
	}
	m.links = links
	close(m.changed)
	m.changed = make(chan struct{})
}

func (m *monitor) tellLocked(ip netip.Addr) {
	for c := range m.watched[ip] {
		select {
		case c <- struct{}{}:
		default: // it has been told, and did not look yet
		}
	}
}

// listen takes in events until the monitor is closed.
func (m *monitor) listen() {
	for {
		m.mu.Lock()
		from := m.events
		m.mu.Unlock()
		if from == nil {
			if !m.pause(subscribeAgain) {
				return
			}
			m.resubscribe()
			continue
		}
		all, err := from.next()
		switch {
		case err == nil:
			m.heard(all)
		case errors.Is(err, errOverrun):
			m.missed()
		default:
			m.mu.Lock()
			m.events = nil
			m.mu.Unlock()
			select {
			case <-m.ended:
				return
			default:
				m.log.Warn("the kernel no longer tells of changes of the network", "err", errors.Join(err, from.Close()))
			}
		}
	}
}

// resubscribe tries to get events again. What happened meanwhile is not known.
func (m *monitor) resubscribe() {
	events, err := m.kernel.subscribe()
	m.missed()
	if err != nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	select {
	case <-m.ended:
		events.Close()
	default:
		m.events = events
	}
}

// missed has everything looked at again.
func (m *monitor) missed() {
	m.markDirty()
	m.mu.Lock()
	defer m.mu.Unlock()
	for ip := range m.watched {
		m.tellLocked(ip)
	}
}

func (m *monitor) heard(all []event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range all {
		if e.removed.IsValid() {
			m.tellLocked(e.removed.Addr())
		}
		if m.mattersLocked(&e) {
			m.markDirty()
		}
	}
}

// mattersLocked tells whether an event may have changed what is known.
func (m *monitor) mattersLocked(e *event) bool {
	for i := range m.links {
		if l := &m.links[i]; l.index == e.link {
			switch {
			case e.added.IsValid():
				return !l.carrier && !l.has(e.added)
			case e.removed.IsValid():
				return !l.carrier
			}
		}
	}
	return true
}

// netlinkEvents are the kernel's own.
type netlinkEvents struct {
	file interface {
		Read([]byte) (int, error)
		Close() error
	}
	buf []byte
}

func (e *netlinkEvents) Close() error { return e.file.Close() }

func (e *netlinkEvents) next() ([]event, error) {
	n, err := e.file.Read(e.buf)
	if errors.Is(err, unix.ENOBUFS) {
		return nil, errOverrun
	}
	if err != nil {
		return nil, fmt.Errorf("read changes of the network: %w", err)
	}
	return parseEvents(e.buf[:n])
}
