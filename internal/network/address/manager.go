package address

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
)

const (
	// DefaultLifetime is how long the kernel keeps an address that is not renewed. It must be
	// longer than any daemon pause that does not justify a failover. It also limits how long a hung
	// node's kernel keeps claiming the address.
	DefaultLifetime = 3 * time.Second
	// MinLifetime is the shortest possible lifetime, because the kernel counts lifetimes in
	// seconds.
	MinLifetime = time.Second
	// renewalsPerLifetime is the number of renewals per lifetime, chosen so that two in a row may
	// fail.
	renewalsPerLifetime = 3
	// soleLifetime is the lifetime of an address that no other node can take. soleDirectLifetime
	// applies without a carrier, where the address would also outlive a killed process.
	soleLifetime       = 24 * time.Hour
	soleDirectLifetime = 10 * time.Minute
)

// Config describes a floating address.
type Config struct {
	// Host holds the state shared by all addresses of the process.
	Host *Host
	// Prefix is the address with its network's prefix length.
	Prefix netip.Prefix
	// Device is the interface through which neighbors reach the address. If empty, the interface
	// with an address in the same network, or with a route to it, is used.
	Device string
	// Lifetime is how long the kernel keeps the address without renewal, in whole seconds. If zero,
	// DefaultLifetime is used.
	Lifetime time.Duration
	// MayHold reports whether this node may still hold the address, that is, whether it is the
	// leader and holds a lease. It is called before every renewal, because a process that was
	// paused does not know which events it missed.
	MayHold func() bool
	// KeepDuringLapse leaves the address in place while MayHold returns false, for the rest of its
	// lifetime. It is neither renewed nor announced meanwhile. The owner must call Release when it
	// learns of a successor.
	KeepDuringLapse bool
	// Sole reports whether no other node can take the address, which then outlasts a long pause of
	// the process. It may be nil, and must not block.
	Sole func() bool
	// Pace, if not nil, extends Lifetime while it takes longer to replace a hung leader.
	Pace *pace.Meter
	// Peers returns the IP addresses of the cluster's other nodes. Their MAC addresses are queried
	// on the same interface, to distinguish nodes from foreign hosts. If Peers is nil, the address
	// is taken without a probe. Peers is called for each Probe, Acquire and suspected conflict, and
	// must not block.
	Peers func() []netip.Addr
	// Clients returns the port on which the volume is served and the clients to tickle when the
	// address is taken, because they may have dead connections to it. If Clients is nil, no clients
	// are tickled.
	Clients func() (port uint16, clients []netip.AddrPort)
	// Connected reports whether one of those clients has connected to this node. The others are
	// tickled for half a minute. If Connected is nil, all are tickled for two seconds only.
	Connected func(client netip.AddrPort) bool
	// Logger receives background errors. If nil, the default logger is used.
	Logger *slog.Logger

	// Routed means that the address needs no route of its own, because a router delivers its
	// traffic. Neighbors are then not probed, because a cloud answers for the address until an
	// agent has run.
	Routed bool
}

// Manager adds, maintains and removes one address. It is safe for concurrent use.
type Manager struct {
	cfg       Config
	host      *Host
	probeWait time.Duration // how long to wait for probe replies; probeWait except in tests

	mu   sync.Mutex
	hold *hold // nil when the address is not wanted here
	// registration monitors the address on its interface. It is nil before first use and on
	// interfaces without neighbors. While the address is held, the maintainer owns this field.
	registration *registration

	lastIfIndex  atomic.Int64 // index of the interface on which the address was last announced; 0 after a release
	guardWarning sync.Once    // logs a missing guard once

	conflictMu sync.Mutex
	conflict   *Conflict // nil if there is no conflict
}

// New creates a Manager. The caller should call Release once at startup, in case an earlier process
// left the address configured.
func New(cfg Config) (*Manager, error) {
	if cfg.Host == nil {
		return nil, errors.New("an address manager needs a host")
	}
	if !cfg.Prefix.IsValid() {
		return nil, errors.New("an address manager needs an address")
	}
	if cfg.MayHold == nil {
		return nil, errors.New("an address manager needs a MayHold function")
	}

	if cfg.Routed {
		// Without peers, the address is taken without a probe.
		cfg.Peers = nil
	}
	cfg.Lifetime = cmp.Or(cfg.Lifetime, DefaultLifetime)
	if cfg.Lifetime < MinLifetime || cfg.Lifetime%time.Second != 0 {
		return nil, fmt.Errorf("invalid lifetime %v: must be a positive number of whole seconds", cfg.Lifetime)
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.Default())

	manager := &Manager{cfg: cfg, host: cfg.Host, probeWait: probeWait}
	cfg.Host.guests.add(manager)
	return manager, nil
}

// Address returns the floating address.
func (m *Manager) Address() netip.Prefix { return m.cfg.Prefix }

// isSole reports whether no other node can take the address.
func (m *Manager) isSole() bool { return m.cfg.Sole != nil && m.cfg.Sole() }

// nominalLifetime returns the lifetime on a carrier, without the extension for a slow cluster,
// which is the same for all addresses.
func (m *Manager) nominalLifetime() time.Duration {
	if m.isSole() {
		return soleLifetime
	}
	return m.cfg.Lifetime
}

// lifetime returns how long the kernel should keep the address from now on, in whole seconds.
func (m *Manager) lifetime(place placement) time.Duration {
	sole := m.isSole()
	switch {
	case sole && place.carrier.lifetime == soleLifetime:
		return soleLifetime
	case sole && !place.carrier.isCarrier:
		return max(m.cfg.Lifetime, soleDirectLifetime)
	}

	// A leader steps down after up to two election timeouts without a majority.
	extension := 2 * m.cfg.Pace.Allowance()
	return m.cfg.Lifetime + extension.Round(time.Second)
}

// detectsConflicts reports whether the manager probes for foreign hosts that use the address.
func (m *Manager) detectsConflicts() bool { return m.cfg.Peers != nil }

// Probe sends a query for the address, in preparation for an Acquire within the next second, and
// returns immediately. A node calls it when it starts to campaign, so that the replies have arrived
// by the time it is leader and Acquire need not wait.
func (m *Manager) Probe() {
	m.mu.Lock()
	defer m.mu.Unlock()

	maintained := m.hold != nil && !wait.Ended(m.hold.done)
	if maintained || !m.detectsConflicts() {
		return
	}

	// Any error here recurs in Acquire, which reports it.
	place, err := m.placement()
	if err != nil {
		return
	}
	if err := m.register(place); err != nil {
		return
	}

	if m.registration == nil {
		return // there is nobody to ask
	}

	probeExpiresSoon := time.Since(m.registration.probeStarted) > probeTTL/2
	if probeExpiresSoon {
		m.registration.startProbe()
	}
}

// register registers the address with the sentry of its interface, if the interface has neighbors.
// The caller must be the maintainer or, if there is none, hold m.mu.
func (m *Manager) register(place placement) error {
	if m.registration != nil && m.registration.fits(place) {
		return nil
	}
	m.unregister()

	// A sentry has two jobs: to detect conflicts, which requires the peers, and to answer queries
	// when the kernel does not.
	hasNeighbors := len(place.facing.mac) > 0
	needsSentry := m.detectsConflicts() || place.kernelSilent
	if !hasNeighbors || !needsSentry {
		return nil
	}

	reg := newRegistration(m.cfg.Prefix.Addr(), m.cfg.Peers, place.kernelSilent)
	reg.mayHold = m.cfg.MayHold
	if err := m.host.register(place.facing, reg); err != nil {
		return err
	}
	m.registration = reg
	return nil
}

func (m *Manager) unregister() {
	if m.registration != nil {
		m.host.unregister(m.registration)
		m.registration = nil
	}
}

// Acquire adds the address to this machine, announces it, tickles its clients, and maintains it
// until Release is called or ctx is canceled. If the address is lost, for example because this
// process pauses or an administrator reconfigures the network, it is restored as soon as MayHold
// and the machine's interfaces allow. Acquire returns after the first attempt. An error explains
// why the address is not present yet: a *ConflictError if a machine outside the cluster has it, or
// a *DeviceError if no interface on this machine can have it. The error is logged, and attempts
// continue in the background.
//
// Acquire does nothing if the address is already held for the same ctx, so a brief lapse of the
// lease does not disrupt the address. ctx is compared by identity for this purpose. A call with
// another ctx takes the address over from the earlier call without removing it in between.
func (m *Manager) Acquire(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.hold != nil && m.hold.acquireCtx == ctx {
		if _, up, _ := m.hold.state(); up {
			return nil
		}
	}

	owner := ctx
	ctx, stop := context.WithCancel(ctx)
	next := &hold{acquireCtx: owner, stop: stop, done: make(chan struct{}), lost: make(chan struct{}, 1)}
	if former := m.hold; former != nil {
		// The address stays in place while one maintainer replaces the other.
		former.handedOver.Store(true)
		m.stopLocked()
		next.placement = former.placement
		next.addressPresent = former.addressPresent
		next.goneAt = former.goneAt
	}
	m.hold = next

	keeper := newMaintainer(m, next)
	err := keeper.take(ctx)
	keeper.logOutcome(ctx, err)
	go keeper.run(ctx)
	return err
}

// Release removes the address immediately, even if an earlier process left it behind. It also
// prepares the resources that a later Acquire needs, to make that call fast.
func (m *Manager) Release() error {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.stopLocked()
	m.clearConflict()
	m.lastIfIndex.Store(0)

	place, err := m.placement()
	if err != nil {
		return fmt.Errorf("release %s: %w", m.cfg.Prefix, err)
	}
	if err := m.register(place); err != nil {
		// Acquire logs this as a warning.
		m.cfg.Logger.Debug("cannot check for address conflicts", "address", m.cfg.Prefix, "err", err)
	}

	placedErr := m.removeAddress(place)
	// Pacemaker or an administrator may have left the address with its full network prefix.
	fullPrefixErr := m.host.net.remove(place.facing, m.cfg.Prefix)
	hostPrefixErr := m.host.net.remove(place.facing, hostPrefix(m.cfg.Prefix))
	return errors.Join(placedErr, fullPrefixErr, hostPrefixErr)
}

// Close releases the address and the Manager's resources. The Manager must not be used afterward.
func (m *Manager) Close() error {
	m.host.guests.remove(m)
	err := m.Release()

	m.mu.Lock()
	defer m.mu.Unlock()

	m.unregister()
	if ip := m.cfg.Prefix.Addr(); ip.Is6() {
		err = errors.Join(err, m.host.net.unguard(ip))
	}
	return err
}

// stopLocked stops the maintainer of the current hold, which removes the address unless it is being
// handed over. m.mu must be held.
func (m *Manager) stopLocked() {
	if m.hold == nil {
		return
	}
	m.hold.stop()
	<-m.hold.done
	m.hold = nil
}

// announce notifies the neighbors of the address's new location.
func (m *Manager) announce(dev device) error { return announce(m.host.net, dev, m.cfg.Prefix.Addr()) }

// Announce notifies the neighbors of an address that another program has added to this machine. It
// does nothing if the machine does not have the address.
func Announce(ip netip.Addr) error {
	k := &kernel{}
	links, err := k.interfaces()
	for _, link := range links {
		if slices.ContainsFunc(link.networks, func(p netip.Prefix) bool { return p.Addr() == ip }) {
			err = announce(k, device{index: link.index, name: link.name, mac: link.mac}, ip)
		}
	}
	return errors.Join(err, k.Close())
}

// announce tells the neighbors on dev that ip is at dev's MAC address.
func announce(n network, dev device, ip netip.Addr) error {
	if len(dev.mac) == 0 {
		return nil // no neighbors
	}
	if ip.Is6() {
		return n.send(dev, advertisementFrame(dev.mac, ip))
	}

	// Some stacks honor only requests and some only replies.
	requestErr := n.send(dev, arpAnnouncement(dev.mac, ip, arpRequest))
	replyErr := n.send(dev, arpAnnouncement(dev.mac, ip, arpReply))
	return errors.Join(requestErr, replyErr)
}
