package address

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
)

const (
	// mayHoldPollInterval is how often MayHold is polled while it returns false. Polling is needed
	// because the lease is valid again moments after a pause of the process, and no notification is
	// sent if the lease never depended on other nodes.
	mayHoldPollInterval = 20 * time.Millisecond
	// takeEvery is the retry interval when taking the address fails for a reason other than
	// MayHold. An event may trigger an earlier retry.
	takeEvery = time.Second
	// retakeEvery is the minimum interval between attempts to restore a removed address. Restoring
	// it faster would break `ip addr flush`, and therefore ifdown, which removes addresses
	// repeatedly until none is left and fails after ten rounds.
	retakeEvery = 100 * time.Millisecond
)

// announceAfter is the schedule for repeating the announcement, measured from when the address is
// added. The repeats help if an announcement was lost or a switch was not ready. Clients are
// tickled again on the same schedule.
var announceAfter = []time.Duration{50 * time.Millisecond, 200 * time.Millisecond, 500 * time.Millisecond, time.Second, 2 * time.Second}

// ticklePausePerClient is the minimum pause between rounds of tickles, per client. With thousands
// of clients, back-to-back rounds would take CPU time away from the clients that are reconnecting.
const ticklePausePerClient = 200 * time.Microsecond

// errMayNotHold means that another node may have the address.
var errMayNotHold = errors.New("this node may not hold the address at the moment")

// hold is the state of an address between Acquire and Release.
type hold struct {
	owner      context.Context // the context passed to Acquire
	stop       context.CancelFunc
	done       chan struct{} // closed when the maintainer has exited
	lost       chan struct{} // signaled when the address has been removed externally
	handedOver atomic.Bool   // leave the address in place when the maintainer exits

	mu        sync.Mutex
	placement placement // current or most recent placement
	up        bool      // the address is present
	goneAt    time.Time
	err       error // why the address is absent
}

// state returns the address's placement, whether it is present, and if not, why.
func (h *hold) state() (p placement, up bool, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.placement, h.up && !wait.Ended(h.done), h.err
}

func (h *hold) where() placement {
	p, _, _ := h.state()
	return p
}

// set records the address's new placement, or the reason for its absence, and returns the previous
// state.
func (h *hold) set(p placement, err error) (former placement, was bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	former, was = h.placement, h.up
	h.up = err == nil
	h.err = err
	if h.up {
		h.placement = p
	} else if was {
		h.goneAt = time.Now()
	}
	return former, was
}

// absent reports whether the address has been gone long enough for another machine to have taken
// it.
func (h *hold) absent() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.up && time.Since(h.goneAt) > probeTTL
}

// maintainer keeps one address configured for the duration of a hold.
type maintainer struct {
	m           *Manager
	h           *hold
	defense     *defense
	unwatch     func()
	changed     <-chan struct{} // closed when the interfaces change
	next        *time.Timer     // next renewal, or next attempt to take the address
	repeatTimer *time.Timer     // next repeated announcement

	takenAt       time.Time
	repeats       int // number of repeated announcements so far
	server        netip.AddrPort
	clients       []netip.AddrPort // clients to tickle again
	tickledAt     time.Time
	failing       bool
	retakePending bool // the address must be taken again, and an attempt is scheduled
}

func newMaintainer(m *Manager, h *hold) *maintainer {
	k := &maintainer{m: m, h: h, next: time.NewTimer(0), repeatTimer: time.NewTimer(0)}
	k.next.Stop()
	k.repeatTimer.Stop()
	k.defense = &defense{m: m, h: h, timer: time.NewTimer(watchEvery)}
	k.unwatch = m.host.monitor.watch(m.cfg.Prefix.Addr(), h.lost)
	_, k.changed, _ = m.host.monitor.view()
	return k
}

// run maintains the address until ctx is canceled, and then removes it.
func (k *maintainer) run(ctx context.Context) {
	defer close(k.h.done)
	defer k.h.stop()
	defer k.unwatch()
	defer k.defense.timer.Stop()
	defer k.next.Stop()
	defer k.repeatTimer.Stop()
	for {
		var claims chan macAddr
		if k.m.registration != nil {
			claims = k.m.registration.claims
		}
		select {
		case <-ctx.Done():
			if !k.h.handedOver.Load() {
				k.drop(context.Cause(ctx))
			}
			return
		case <-k.h.lost:
			k.restore(ctx)
		case <-k.changed:
			_, k.changed, _ = k.m.host.monitor.view()
			if k.needsRetake() {
				k.restore(ctx)
			}
		case <-k.next.C:
			k.renew(ctx)
		case mac := <-claims:
			k.defense.onClaim(mac)
		case <-k.defense.timer.C:
			k.defense.onTimer()
		case <-k.repeatTimer.C:
			k.repeat()
		}
	}
}

// needsRetake reports whether the address must be taken again, because it is missing, it belongs on
// another interface, or the link has come back up. Clients miss announcements while the link is
// down, so displaced also records a loss of the link in order to detect its return.
func (k *maintainer) needsRetake() bool {
	now, up, _ := k.h.state()
	p, err := k.m.plannedPlacement()
	if !up || err != nil || !p.same(now) || (p.announce.up && !now.announce.up) {
		return true
	}
	k.h.set(p, nil)
	return false
}

// renew extends the address's lifetime, or tries again to take the address.
func (k *maintainer) renew(ctx context.Context) {
	p, up, _ := k.h.state()
	if !up || k.retakePending {
		k.retake(ctx)
		return
	}
	k.next.Reset(wait.UntilBeat(k.m.cfg.Lifetime / renewals))
	if !k.m.cfg.MayHold() {
		k.m.cfg.Logger.Warn("releasing the address because another node may hold it", "address", k.m.cfg.Prefix)
		k.drop(errMayNotHold)
		k.next.Reset(mayHoldPollInterval)
		return
	}
	if err := k.m.put(p); err != nil {
		k.retake(ctx) // possibly on another interface
	}
}

// restore restores an address that was removed or has to move.
func (k *maintainer) restore(ctx context.Context) {
	if left := retakeEvery - time.Since(k.takenAt); left > 0 {
		k.retakePending = true
		k.next.Reset(left)
		return
	}
	k.retake(ctx)
}

// retake takes the address again and logs the outcome, unless it is a repeated failure.
func (k *maintainer) retake(ctx context.Context) { k.report(ctx, k.take(ctx)) }

func (k *maintainer) report(ctx context.Context, err error) {
	switch {
	case ctx.Err() != nil:
	case err == nil:
		k.failing = false
		k.m.cfg.Logger.Info("address acquired", "address", k.m.cfg.Prefix, "device", k.h.where().announce.name)
	case !k.failing && !errors.Is(err, errMayNotHold):
		k.failing = true
		k.m.cfg.Logger.Error("cannot acquire the address, so clients cannot reach this node through it; retrying", "address", k.m.cfg.Prefix, "err", err)
	}
}

// take adds the address to the right interface, announces it and tickles its clients.
func (k *maintainer) take(ctx context.Context) error {
	k.retakePending = false
	p, err := k.put(ctx)
	if err != nil {
		err = fmt.Errorf("take over %s: %w", k.m.cfg.Prefix, err)
		k.drop(err)
		k.next.Reset(takeEvery)
		if errors.Is(err, errMayNotHold) {
			k.next.Reset(mayHoldPollInterval)
		}
		return err
	}
	if former, was := k.h.set(p, nil); was && !former.same(p) {
		if err := k.m.removeAddress(former); err != nil {
			k.m.cfg.Logger.Debug("cannot remove the address from its previous interface", "device", former.carrier.name, "err", err)
		}
	}
	k.m.lastIfIndex.Store(int64(p.announce.index))
	k.next.Reset(k.m.cfg.Lifetime / renewals)
	k.server = netip.AddrPort{}
	k.clients = nil
	if k.m.cfg.Clients != nil {
		port, clients := k.m.cfg.Clients()
		k.server = netip.AddrPortFrom(k.m.cfg.Prefix.Addr(), port)
		k.clients = clients
	}
	k.takenAt = time.Now()
	k.repeats = 0
	k.announce(p)
	k.tickle()
	k.repeatTimer.Reset(announceAfter[0])
	return nil
}

// put adds the address to the right interface, unless a foreign host has it. It skips the probe if
// the address was present a moment ago.
func (k *maintainer) put(ctx context.Context) (placement, error) {
	m := k.m
	p, err := m.placement()
	if err != nil {
		return p, err
	}
	if err := m.register(p); err != nil {
		m.cfg.Logger.Warn("cannot check for address conflicts", "address", m.cfg.Prefix, "err", err)
		if p.silent {
			p = m.directPlacement(p.announce)
		}
	}
	if m.registration != nil && k.h.absent() {
		if err := k.checkConflict(ctx, p); err != nil {
			return p, err
		}
	}
	if !m.cfg.MayHold() {
		return p, errMayNotHold
	}
	if !p.guarded() && m.cfg.Prefix.Addr().Is6() {
		// The address is not on a carrier, so remove any guard, possibly left by an earlier
		// process. The guard would drop all packets sent from the address.
		if err := m.host.net.unguard(m.cfg.Prefix.Addr()); err != nil {
			m.cfg.Logger.Debug("cannot remove a guard", "err", err)
		}
	}
	err = m.put(p)
	if errors.Is(err, errNoCarrier) {
		if p, err = m.placement(); err == nil {
			err = m.put(p)
		}
	}
	if err != nil {
		return p, err
	}
	if m.registration != nil {
		m.registration.answers.Store(p.silent)
	}
	return p, nil
}

// checkConflict returns an error if a foreign host has the address.
func (k *maintainer) checkConflict(ctx context.Context, p placement) error {
	m := k.m
	if time.Since(m.registration.probeStarted) > probeTTL {
		m.registration.startProbe()
	}
	mac, found, err := m.registration.awaitConflict(ctx, m.wait)
	if err != nil {
		return err
	}
	if found {
		m.recordConflict(mac)
		return &ConflictError{Address: m.cfg.Prefix.Addr(), Device: p.announce.name, MAC: mac[:]}
	}
	m.clearConflict()
	return nil
}

// drop removes the address, if it is present, and records the reason.
func (k *maintainer) drop(why error) {
	if k.m.registration != nil {
		k.m.registration.answers.Store(false)
	}
	k.repeatTimer.Stop()
	p, was := k.h.set(placement{}, why)
	if !was {
		return
	}
	if err := k.m.removeAddress(p); err != nil {
		k.m.cfg.Logger.Error("cannot remove the address; the kernel will remove it when its lifetime expires", "address", k.m.cfg.Prefix, "err", err)
	}
}

// repeat announces the address and tickles its clients once more.
func (k *maintainer) repeat() {
	if !k.m.cfg.MayHold() {
		return // the next renewal releases the address
	}
	k.announce(k.h.where())
	if last := k.repeats == len(announceAfter)-1; last || time.Since(k.tickledAt) >= time.Duration(len(k.clients))*ticklePausePerClient {
		k.tickle()
	}
	k.repeats++
	if k.repeats < len(announceAfter) {
		k.repeatTimer.Reset(time.Until(k.takenAt.Add(announceAfter[k.repeats])))
	}
}

// announce announces the address.
func (k *maintainer) announce(p placement) {
	if err := k.m.announce(p.announce); err != nil {
		// Neighbors that do not know the address yet will query it, and the announcement is
		// repeated anyway.
		k.m.cfg.Logger.Warn("cannot announce the address", "address", k.m.cfg.Prefix, "err", err)
	}
}

// tickle tickles the address's clients.
func (k *maintainer) tickle() {
	if len(k.clients) == 0 {
		return
	}
	k.tickledAt = time.Now()
	if err := k.m.host.net.tickle(k.server, k.clients); err != nil {
		k.m.cfg.Logger.Debug("not all clients could be tickled; they reconnect when they retransmit", "err", err)
	}
}
