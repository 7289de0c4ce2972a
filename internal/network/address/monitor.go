package address

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"reflect"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
)

const (
	// minRefreshPause is the minimum pause between listings, because changes arrive in bursts.
	minRefreshPause = 20 * time.Millisecond
	// pauseFactor is the ratio of the pause to the duration of the preceding listing. It limits the
	// time spent listing on a machine with very many interfaces and routes.
	pauseFactor = 20
	// maxRefreshPause caps the pause, so that the next change is still seen promptly after one slow
	// listing.
	maxRefreshPause = 500 * time.Millisecond
	// resubscribeDelay is the delay before a monitor retries a subscription.
	resubscribeDelay = time.Second
)

// tables is the set of kernel operations that a monitor uses.
type tables interface {
	// interfaces lists the interfaces, including carriers.
	interfaces() ([]iface, error)
	// subscribe starts a stream of change events.
	subscribe() (events, error)
}

// events is a stream of interface, address and route changes. next blocks until changes arrive. It
// returns errOverrun if changes were missed; any other error ends the stream.
type events interface {
	next() ([]event, error)
	Close() error
}

var errOverrun = errors.New("network changes were missed")

// event is one network change. If neither added nor removed is set, anything may have changed.
type event struct {
	linkIndex int          // interface index
	added     netip.Prefix // added or renewed
	removed   netip.Prefix
}

// monitor tracks this machine's interfaces with their addresses and routes. It lists them once, and
// again whenever the kernel reports a change. Renewing an address, or adding or removing an address
// on a carrier, does not count as a change.
type monitor struct {
	kernel tables
	log    *slog.Logger
	ctx    context.Context // ends at close
	cancel context.CancelFunc

	mu              sync.Mutex
	running         bool
	links           []iface
	err             error                                   // why the interfaces could not be listed
	changed         wait.Changes                            // of links
	removalWatchers map[netip.Addr]map[chan<- struct{}]bool // channels to notify when an address is removed

	dirty chan struct{} // something has changed since the last listing
	work  sync.WaitGroup
}

func newMonitor(kernel tables, log *slog.Logger) *monitor {
	ctx, cancel := context.WithCancel(context.Background())
	return &monitor{
		kernel:          kernel,
		log:             log,
		ctx:             ctx,
		cancel:          cancel,
		removalWatchers: make(map[netip.Addr]map[chan<- struct{}]bool),
		dirty:           make(chan struct{}, 1),
	}
}

// view returns the interfaces, which the caller must not modify, and a channel that is closed when
// they change.
func (m *monitor) view() ([]iface, <-chan struct{}, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.startLocked()
	return m.links, m.changed.Next(), m.err
}

// startLocked starts the monitor on first use, because a node whose volumes have no addresses does
// not need it. m.mu must be held.
func (m *monitor) startLocked() {
	if m.running {
		return
	}
	m.running = true

	// Subscribe before listing, so that no change is missed in between.
	subscription, err := m.kernel.subscribe()
	if err != nil {
		m.log.Warn("cannot subscribe to network changes; polling every second", "err", err)
	}
	m.links, m.err = m.kernel.interfaces()
	if m.err != nil {
		// Have refresh try again.
		wait.Notify(m.dirty)
	}

	m.work.Go(m.refresh)
	m.work.Go(func() { m.listen(subscription) })
}

// watch sends to watcher, without blocking, whenever ip is or may have been removed from an
// interface. Calling stop ends the notifications.
func (m *monitor) watch(ip netip.Addr, watcher chan<- struct{}) (stop func()) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.startLocked()
	if m.removalWatchers[ip] == nil {
		m.removalWatchers[ip] = make(map[chan<- struct{}]bool)
	}
	m.removalWatchers[ip][watcher] = true

	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.removalWatchers[ip], watcher)
		if len(m.removalWatchers[ip]) == 0 {
			delete(m.removalWatchers, ip)
		}
	}
}

// close stops the monitor.
func (m *monitor) close() {
	m.mu.Lock()
	m.running = true // prevent a later start
	m.mu.Unlock()

	m.cancel()
	m.work.Wait()
}

// refresh lists the interfaces again when something has changed.
func (m *monitor) refresh() {
	for wait.For(m.ctx, m.dirty) == nil {
		start := time.Now()
		links, err := m.kernel.interfaces()
		m.replace(links, err)

		// Changes arrive in bursts. The pause limits the share of time that is spent listing.
		pause := max(pauseFactor*time.Since(start), minRefreshPause)
		pause = min(pause, maxRefreshPause)
		if err != nil {
			// Try again, even if nothing changes.
			wait.Notify(m.dirty)
			pause = resubscribeDelay
		}
		wait.Pause(m.ctx, pause)
	}
}

// replace stores the result of a listing and signals any change. err is the listing's error.
// Callers see that error only if there is no earlier list to use.
func (m *monitor) replace(links []iface, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if err != nil {
		m.log.Warn("cannot list this machine's interfaces; retrying", "err", err)
		if m.links != nil {
			return // a stale list is better than none
		}
	}

	m.err = err
	if err != nil || reflect.DeepEqual(links, m.links) {
		return
	}
	m.links = links
	m.changed.Signal()
}

// notifyLocked tells the watchers of ip that it may have been removed. m.mu must be held.
func (m *monitor) notifyLocked(ip netip.Addr) {
	for watcher := range m.removalWatchers[ip] {
		wait.Notify(watcher)
	}
}

// listen processes events until the monitor is closed. While subscription is nil, it polls.
func (m *monitor) listen(subscription events) {
	for {
		if subscription != nil {
			m.follow(subscription)
		}

		if !wait.Pause(m.ctx, resubscribeDelay) {
			return
		}
		subscription, _ = m.kernel.subscribe() // the first failure was logged

		// Any changes since the last subscription ended were missed.
		m.resync()
	}
}

// follow processes the events of one subscription, and closes it.
func (m *monitor) follow(subscription events) {
	stop := context.AfterFunc(m.ctx, func() { _ = subscription.Close() })
	for {
		changes, err := subscription.next()
		switch {
		case err == nil:
			m.handleEvents(changes)
		case errors.Is(err, errOverrun):
			m.resync()
		default:
			// If the monitor was closed, the subscription is closed too, and the error is expected.
			if stillOpen := stop(); stillOpen {
				closeErr := subscription.Close()
				m.log.Warn("the kernel stopped reporting network changes", "err", errors.Join(err, closeErr))
			}
			return
		}
	}
}

// resync triggers a new listing and a check of every watched address.
func (m *monitor) resync() {
	wait.Notify(m.dirty)

	m.mu.Lock()
	defer m.mu.Unlock()
	for ip := range m.removalWatchers {
		m.notifyLocked(ip)
	}
}

// handleEvents notifies the watchers of removed addresses, and triggers a new listing if needed.
func (m *monitor) handleEvents(changes []event) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, change := range changes {
		if change.removed.IsValid() {
			m.notifyLocked(change.removed.Addr())
		}
		if m.mattersLocked(&change) {
			wait.Notify(m.dirty)
		}
	}
}

// mattersLocked reports whether an event may have invalidated the cached interfaces.
func (m *monitor) mattersLocked(change *event) bool {
	for i := range m.links {
		link := &m.links[i]
		if link.index != change.linkIndex {
			continue
		}

		// The addresses of carriers are not cached, and adding a known address only renews it.
		switch {
		case change.added.IsValid():
			return !link.isCarrier && !link.has(change.added)
		case change.removed.IsValid():
			return !link.isCarrier
		}
	}
	return true
}

// netlinkEvents implements events with a netlink socket.
type netlinkEvents struct {
	file io.ReadCloser
	buf  []byte
}

func (e *netlinkEvents) Close() error { return e.file.Close() }

func (e *netlinkEvents) next() ([]event, error) {
	n, err := e.file.Read(e.buf)

	// The kernel reports ENOBUFS when it has dropped messages for this socket (netlink(7)).
	if errors.Is(err, unix.ENOBUFS) {
		return nil, errOverrun
	}
	if err != nil {
		return nil, fmt.Errorf("read network changes: %w", err)
	}
	return parseEvents(e.buf[:n])
}
