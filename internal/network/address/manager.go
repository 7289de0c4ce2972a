package address

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// DefaultLifetime is how long the kernel keeps an address that is not renewed. It must outlast
	// a pause of the daemon that is no reason to fail over, and bounds how long the kernel of a
	// hung node claims the address.
	DefaultLifetime = 3 * time.Second
	// MinLifetime is the kernel's resolution.
	MinLifetime = time.Second
	// renewals per lifetime, so that two in a row may fail.
	renewals = 3
)

// Config describes an address that moves.
type Config struct {
	// Host is what the addresses of the process share.
	Host *Host
	// Prefix is the address, and the length of its network's prefix.
	Prefix netip.Prefix
	// Device is the interface whose neighbours are to reach it; if empty, the one that has an
	// address in the same network, or a route to it.
	Device string
	// Lifetime is how long the kernel keeps the address when it is not renewed, in whole seconds;
	// DefaultLifetime if zero.
	Lifetime time.Duration
	// MayHold tells whether this node still is the one to hold the address: whether it leads, and
	// under a lease. It is asked before every renewal, because a process that was stopped for a
	// while does not know what it missed.
	MayHold func() bool
	// Peers returns the IP addresses of the cluster's other nodes, to tell a node from a stranger
	// who has the address: nodes are asked for their link addresses on the same interface. If nil,
	// nobody is asked who has the address before it is taken. It is called with each Probe, Acquire
	// and suspicion and must not wait.
	Peers func() []netip.Addr
	// Clients returns the port at which the volume is served, and the clients that may have
	// connections to the address which are gone when it is taken: they are tickled. If nil, there
	// are none.
	Clients func() (port uint16, clients []netip.AddrPort)
	// Logger gets what goes wrong in the background; the default one if nil.
	Logger *slog.Logger
}

// Manager adds, keeps and removes one address. Its methods may be called from several goroutines.
type Manager struct {
	cfg  Config
	host *Host
	wait time.Duration // for the neighbours' answers; probeWait but in tests

	mu   sync.Mutex
	hold *hold // nil when the address is not wanted here
	// post is what looks after the address on its interface; nil before the first use, and where
	// there are no neighbours. It is the keeper's while there is a hold.
	post *post

	last      atomic.Int64 // index of the interface that the address was announced on last; 0 if it was released
	unguarded sync.Once    // logs that there is no guard

	seen     sync.Mutex
	conflict *Conflict // nil without
}

// New makes a Manager. What an earlier process has left of the address is removed by Release, which
// a node calls once on start-up.
func New(cfg Config) (*Manager, error) {
	if cfg.Host == nil {
		return nil, errors.New("an address manager needs a host")
	}
	if !cfg.Prefix.IsValid() {
		return nil, errors.New("an address manager needs an address")
	}
	if cfg.MayHold == nil {
		return nil, errors.New("an address manager must be able to ask whether it may hold the address")
	}
	if cfg.Lifetime == 0 {
		cfg.Lifetime = DefaultLifetime
	}
	if cfg.Lifetime < MinLifetime || cfg.Lifetime%time.Second != 0 {
		return nil, fmt.Errorf("a lifetime of %v: it must be whole seconds, and at least one", cfg.Lifetime)
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.Default()
	}
	return &Manager{cfg: cfg, host: cfg.Host, wait: probeWait}, nil
}

// Address returns the address that moves.
func (m *Manager) Address() netip.Prefix { return m.cfg.Prefix }

// Probe begins to ask the neighbours who has the address, for an Acquire that may follow within a
// second, and returns at once. A node calls it when it begins to campaign: when it leads the
// answers are there, and Acquire need not wait for them.
func (m *Manager) Probe() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.hold != nil && !m.hold.ended() || m.cfg.Peers == nil {
		return
	}
	// What goes wrong here goes wrong in Acquire, too, which says so.
	if p, err := m.place(); err == nil {
		if err := m.lookAfter(p); err == nil && m.post != nil && time.Since(m.post.began) > probeFresh/2 {
			m.post.begin()
		}
	}
}

// lookAfter posts the address at its interface, if there are neighbours. It belongs to the keeper,
// or to who holds m.mu without one.
func (m *Manager) lookAfter(p place) error {
	if o := m.post; o != nil && o.sentry.dev.index == p.announce.index && string(o.sentry.dev.mac) == string(p.announce.mac) && o.silent == p.silent {
		return nil
	}
	m.leave()
	if len(p.announce.mac) == 0 || m.cfg.Peers == nil && !p.silent {
		return nil
	}
	o := newPost(m.cfg.Prefix.Addr(), m.cfg.Peers, p.silent)
	if err := m.host.post(p.announce, o); err != nil {
		return err
	}
	m.post = o
	return nil
}

func (m *Manager) leave() {
	if m.post != nil {
		m.host.leave(m.post)
		m.post = nil
	}
}

// Acquire puts the address on this machine, announces it, tickles its clients, and keeps it until
// Release is called or ctx ends: whatever takes it away, a pause of this process or a person who
// sets up the network again, it is back as soon as MayHold and the machine's interfaces allow it.
// Acquire returns after the first attempt. An error says why the address is not here yet: a
// *ConflictError that a machine outside the cluster has it, a *DeviceError that no interface of
// this machine can have it. It is logged, and tried on.
//
// Acquire of an address that is held for the same ctx does nothing: a lease that lapsed for a
// moment cost nobody the address.
func (m *Manager) Acquire(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.hold != nil && m.hold.owner == ctx {
		if _, up, _ := m.hold.state(); up {
			return nil
		}
	}
	owner := ctx
	ctx, stop := context.WithCancel(ctx)
	h := &hold{owner: owner, stop: stop, done: make(chan struct{}), lost: make(chan struct{}, 1)}
	if former := m.hold; former != nil {
		former.handOn.Store(true)
		m.endLocked()
		h.place, h.up, h.gone = former.place, former.up, former.gone
	}
	m.hold = h
	k := newKeeper(m, h)
	err := k.take(ctx)
	k.report(ctx, err)
	go k.run(ctx)
	return err
}

// Release removes the address at once. It also removes one that an earlier process has left behind,
// and prepares what a later Acquire needs, so that it is quick.
func (m *Manager) Release() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.endLocked()
	m.noConflict()
	m.last.Store(0)
	p, err := m.place()
	if err != nil {
		return fmt.Errorf("release %s: %w", m.cfg.Prefix, err)
	}
	if err := m.lookAfter(p); err != nil {
		m.cfg.Logger.Debug("cannot see who else has the address", "address", m.cfg.Prefix, "err", err) // Acquire warns
	}
	// Earlier releases had the address on the interface with its network.
	return errors.Join(m.takeOff(p), m.host.net.remove(p.announce, m.cfg.Prefix), m.host.net.remove(p.announce, hostPrefix(m.cfg.Prefix)))
}

// Close releases the address and what the Manager keeps open. The Manager is not to be used
// afterwards.
func (m *Manager) Close() error {
	err := m.Release()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.leave()
	if ip := m.cfg.Prefix.Addr(); ip.Is6() {
		err = errors.Join(err, m.host.net.unguard(ip))
	}
	return err
}

// endLocked ends the keeper of a hold, which removes the address unless that is handed on. m.mu is
// held.
func (m *Manager) endLocked() {
	if m.hold == nil {
		return
	}
	m.hold.stop()
	<-m.hold.done
	m.hold = nil
}

// announce tells the neighbours where the address is now.
func (m *Manager) announce(d device) error {
	if len(d.mac) == 0 {
		return nil // no neighbours
	}
	ip := m.cfg.Prefix.Addr()
	if ip.Is6() {
		return m.host.net.send(d, advertisementFrame(d.mac, ip))
	}
	return errors.Join(
		m.host.net.send(d, arpFrame(d.mac, ip, arpRequest)),
		m.host.net.send(d, arpFrame(d.mac, ip, arpReply)))
}
