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
	// allowedEvery is how often a node that may not hold the address for the moment asks whether it
	// may again. After a pause of the process the lease is back within moments, and where it never
	// depended on others nobody says so.
	allowedEvery = 20 * time.Millisecond
	// takeEvery is how often it is tried to take an address for which something else stands in the
	// way, if no event says that it has gone.
	takeEvery = time.Second
	// retakeEvery is how often at most an address is taken again that was taken off. `ip addr
	// flush`, and so ifdown, removes addresses in rounds until none is left, and fails after ten.
	retakeEvery = 100 * time.Millisecond
)

// announceAfter is when, after the address was added, it is announced again, in case that an
// announcement was lost or a switch was not yet ready for it. Clients are tickled again at the same
// times.
var announceAfter = []time.Duration{50 * time.Millisecond, 200 * time.Millisecond, 500 * time.Millisecond, time.Second, 2 * time.Second}

// tickleRest is how long a round of tickles is not repeated, for each client in it. With thousands,
// one round after the other would take the processors from those who are connecting again.
const tickleRest = 200 * time.Microsecond

// errMayNot says that another node may have the address.
var errMayNot = errors.New("this node may not hold it for the moment")

// hold is the time between Acquire and Release.
type hold struct {
	owner  context.Context // of Acquire
	stop   context.CancelFunc
	done   chan struct{} // closed when the keeper has ended
	lost   chan struct{} // told when somebody has taken the address off
	handOn atomic.Bool   // the address stays when the keeper ends

	mu    sync.Mutex
	place place // where the address is, or was last
	up    bool  // it is there
	gone  time.Time
	err   error // why it is not
}

func (h *hold) ended() bool {
	select {
	case <-h.done:
		return true
	default:
		return false
	}
}

// state tells where the address is, whether it is there, and why not.
func (h *hold) state() (p place, up bool, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.place, h.up && !h.ended(), h.err
}

func (h *hold) where() place {
	p, _, _ := h.state()
	return p
}

// set notes where the address is now, or why it is nowhere, and returns how it was.
func (h *hold) set(p place, err error) (former place, was bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	former, was = h.place, h.up
	h.up, h.err = err == nil, err
	if h.up {
		h.place = p
	} else if was {
		h.gone = time.Now()
	}
	return former, was
}

// absent tells that the address has not been here for so long that somebody else may have taken it.
func (h *hold) absent() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.up && time.Since(h.gone) > probeFresh
}

// keeper keeps one address up for the time of a hold.
type keeper struct {
	m       *Manager
	h       *hold
	defence *defence
	unwatch func()
	changed <-chan struct{} // closed when the interfaces are others
	next    *time.Timer     // to renew the address, or to try again to take it
	again   *time.Timer     // to announce it again

	taken     time.Time
	announced int // how often it was announced again
	server    netip.AddrPort
	clients   []netip.AddrPort // to tickle again
	tickled   time.Time
	failing   bool
	owed      bool // the address has to be taken again; it is soon
}

func newKeeper(m *Manager, h *hold) *keeper {
	k := &keeper{m: m, h: h, next: time.NewTimer(0), again: time.NewTimer(0)}
	k.next.Stop()
	k.again.Stop()
	k.defence = &defence{m: m, h: h, timer: time.NewTimer(watchEvery)}
	k.unwatch = m.host.monitor.watch(m.cfg.Prefix.Addr(), h.lost)
	_, k.changed, _ = m.host.monitor.view()
	return k
}

// run keeps the address until ctx ends; then it removes it.
func (k *keeper) run(ctx context.Context) {
	defer close(k.h.done)
	defer k.h.stop()
	defer k.unwatch()
	defer k.defence.timer.Stop()
	defer k.next.Stop()
	defer k.again.Stop()
	for {
		var claims chan macAddr
		if k.m.post != nil {
			claims = k.m.post.claims
		}
		select {
		case <-ctx.Done():
			if !k.h.handOn.Load() {
				k.drop(context.Cause(ctx))
			}
			return
		case <-k.h.lost:
			k.removed(ctx)
		case <-k.changed:
			_, k.changed, _ = k.m.host.monitor.view()
			if k.displaced() {
				k.removed(ctx)
			}
		case <-k.next.C:
			k.renew(ctx)
		case mac := <-claims:
			k.defence.claimed(mac)
		case <-k.defence.timer.C:
			k.defence.look()
		case <-k.again.C:
			k.repeat()
		}
	}
}

// displaced tells whether the address should be somewhere else than it is, or its interface has got
// a carrier: what was announced without one, clients do not know. It remembers that the carrier has
// gone.
func (k *keeper) displaced() bool {
	now, up, _ := k.h.state()
	p, err := k.m.would()
	if !up || err != nil || !p.same(now) || p.announce.up && !now.announce.up {
		return true
	}
	k.h.set(p, nil)
	return false
}

// renew tells the kernel to keep the address, or tries again to take it.
func (k *keeper) renew(ctx context.Context) {
	p, up, _ := k.h.state()
	if !up || k.owed {
		k.retake(ctx)
		return
	}
	k.next.Reset(wait.UntilBeat(k.m.cfg.Lifetime / renewals))
	if !k.m.cfg.MayHold() {
		k.m.cfg.Logger.Warn("giving the address up while another node may hold it", "address", k.m.cfg.Prefix)
		k.drop(errMayNot)
		k.next.Reset(allowedEvery)
		return
	}
	if err := k.m.put(p); err != nil {
		k.retake(ctx) // elsewhere, perhaps
	}
}

// removed takes an address again that was taken off, or has to be elsewhere.
func (k *keeper) removed(ctx context.Context) {
	if left := retakeEvery - time.Since(k.taken); left > 0 {
		k.owed = true
		k.next.Reset(left)
		return
	}
	k.retake(ctx)
}

// retake takes an address that was here, or should be, and says how that went if it is news.
func (k *keeper) retake(ctx context.Context) { k.report(ctx, k.take(ctx)) }

func (k *keeper) report(ctx context.Context, err error) {
	switch {
	case ctx.Err() != nil:
	case err == nil:
		k.failing = false
		k.m.cfg.Logger.Info("the address is here", "address", k.m.cfg.Prefix, "device", k.h.where().announce.name)
	case !k.failing && !errors.Is(err, errMayNot):
		k.failing = true
		k.m.cfg.Logger.Error("the address cannot be taken: clients do not reach this node by it; trying on", "address", k.m.cfg.Prefix, "err", err)
	}
}

// take puts the address where it belongs, announces it and tickles its clients.
func (k *keeper) take(ctx context.Context) error {
	k.owed = false
	p, err := k.put(ctx)
	if err != nil {
		err = fmt.Errorf("take over %s: %w", k.m.cfg.Prefix, err)
		k.drop(err)
		k.next.Reset(takeEvery)
		if errors.Is(err, errMayNot) {
			k.next.Reset(allowedEvery)
		}
		return err
	}
	if former, was := k.h.set(p, nil); was && !former.same(p) {
		if err := k.m.takeOff(former); err != nil {
			k.m.cfg.Logger.Debug("cannot remove the address from where it was", "device", former.carrier.name, "err", err)
		}
	}
	k.m.last.Store(int64(p.announce.index))
	k.next.Reset(k.m.cfg.Lifetime / renewals)
	k.server, k.clients = netip.AddrPort{}, nil
	if k.m.cfg.Clients != nil {
		port, clients := k.m.cfg.Clients()
		k.server, k.clients = netip.AddrPortFrom(k.m.cfg.Prefix.Addr(), port), clients
	}
	k.taken, k.announced = time.Now(), 0
	k.announce(p)
	k.tickle()
	k.again.Reset(announceAfter[0])
	return nil
}

// put adds the address where it belongs, unless a stranger has it. An address that was here a
// moment ago is not asked for.
func (k *keeper) put(ctx context.Context) (place, error) {
	m := k.m
	p, err := m.place()
	if err != nil {
		return p, err
	}
	if err := m.lookAfter(p); err != nil {
		m.cfg.Logger.Warn("cannot see who else has the address", "address", m.cfg.Prefix, "err", err)
		if p.silent {
			p = m.plainOn(p.announce)
		}
	}
	if m.post != nil && k.h.absent() {
		if err := k.ask(ctx, p); err != nil {
			return p, err
		}
	}
	if !m.cfg.MayHold() {
		return p, errMayNot
	}
	if !p.guarded() && m.cfg.Prefix.Addr().Is6() {
		// What guards it on a carrier, and may be left of an earlier process, would swallow all
		// that comes from it here.
		if err := m.host.net.unguard(m.cfg.Prefix.Addr()); err != nil {
			m.cfg.Logger.Debug("cannot remove a guard", "err", err)
		}
	}
	err = m.put(p)
	if errors.Is(err, errNoCarrier) {
		if p, err = m.place(); err == nil {
			err = m.put(p)
		}
	}
	if err != nil {
		return p, err
	}
	if m.post != nil {
		m.post.answers.Store(p.silent)
	}
	return p, nil
}

// ask returns an error if a stranger has the address.
func (k *keeper) ask(ctx context.Context, p place) error {
	m := k.m
	if time.Since(m.post.began) > probeFresh {
		m.post.begin()
	}
	mac, found, err := m.post.stranger(ctx, m.wait)
	if err != nil {
		return err
	}
	if found {
		m.sighted(mac)
		return &ConflictError{Address: m.cfg.Prefix.Addr(), Device: p.announce.name, MAC: mac[:]}
	}
	m.noConflict()
	return nil
}

// drop removes the address, if it is here, for a reason.
func (k *keeper) drop(why error) {
	if k.m.post != nil {
		k.m.post.answers.Store(false)
	}
	k.again.Stop()
	p, was := k.h.set(place{}, why)
	if !was {
		return
	}
	if err := k.m.takeOff(p); err != nil {
		k.m.cfg.Logger.Error("cannot remove the address; the kernel will when its lifetime ends", "address", k.m.cfg.Prefix, "err", err)
	}
}

// repeat announces the address and tickles its clients once more.
func (k *keeper) repeat() {
	if !k.m.cfg.MayHold() {
		return // the next renewal gives the address up
	}
	k.announce(k.h.where())
	if last := k.announced == len(announceAfter)-1; last || time.Since(k.tickled) >= time.Duration(len(k.clients))*tickleRest {
		k.tickle()
	}
	if k.announced++; k.announced < len(announceAfter) {
		k.again.Reset(time.Until(k.taken.Add(announceAfter[k.announced])))
	}
}

// announce announces the address.
func (k *keeper) announce(p place) {
	if err := k.m.announce(p.announce); err != nil {
		// Neighbours that do not know the address yet will ask for it, and it is announced again.
		k.m.cfg.Logger.Warn("cannot announce the address", "address", k.m.cfg.Prefix, "err", err)
	}
}

// tickle tickles the address's clients.
func (k *keeper) tickle() {
	if len(k.clients) == 0 {
		return
	}
	k.tickled = time.Now()
	if err := k.m.host.net.tickle(k.server, k.clients); err != nil {
		k.m.cfg.Logger.Debug("not all clients could be tickled; they reconnect when they retransmit", "err", err)
	}
}
