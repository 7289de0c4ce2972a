package address

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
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
var announceAfter = []time.Duration{
	50 * time.Millisecond, 200 * time.Millisecond, 500 * time.Millisecond, time.Second, 2 * time.Second,
}

// remindAfter continues that schedule for the clients that have not connected. A client on the
// machine of a hung holder ignores announcements and tickles until the address has expired there,
// which takes longer in a slow cluster (see lifetime).
var remindAfter = []time.Duration{
	3 * time.Second, 4 * time.Second, 5 * time.Second, 7 * time.Second, 10 * time.Second, 15 * time.Second,
	20 * time.Second, 30 * time.Second,
}

// ticklePausePerClient is the minimum pause between rounds of tickles, per client. With thousands
// of clients, back-to-back rounds would take CPU time away from the clients that are reconnecting.
const ticklePausePerClient = 200 * time.Microsecond

// tickleBatch is how many clients are tickled at a time. On a slow machine a whole round can take
// seconds, for which neither a renewal nor a release may wait.
const tickleBatch = 256

// errMayNotHold means that another node may have the address.
var errMayNotHold = errors.New("this node may not hold the address at the moment")

// hold is the state of an address between Acquire and Release.
type hold struct {
	acquireCtx context.Context // the context passed to Acquire
	stop       context.CancelFunc
	done       chan struct{} // closed when the maintainer has exited
	lost       chan struct{} // signaled when the address has been removed externally
	handedOver atomic.Bool   // leave the address in place when the maintainer exits

	mu             sync.Mutex
	placement      placement // current or most recent placement
	addressPresent bool      // the address is present
	goneAt         time.Time
	err            error // why the address is absent
}

// state returns the address's placement, whether it is present, and if not, why.
func (h *hold) state() (place placement, up bool, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.placement, h.addressPresent && !wait.Ended(h.done), h.err
}

func (h *hold) lastPlacement() placement {
	place, _, _ := h.state()
	return place
}

// recordState records that the address is present at place or, if err is not nil, that it is absent
// for that reason. In the latter case, place is ignored. The results are the previous placement and
// whether the address was present before the call.
func (h *hold) recordState(place placement, err error) (former placement, wasUp bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	former = h.placement
	wasUp = h.addressPresent

	h.addressPresent = err == nil
	h.err = err
	if h.addressPresent {
		h.placement = place
	} else if wasUp {
		h.goneAt = time.Now()
	}
	return former, wasUp
}

// longAbsent reports whether the address has been gone long enough for another machine to have
// taken it. That includes an address that this hold has never had.
func (h *hold) longAbsent() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.addressPresent && time.Since(h.goneAt) > probeTTL
}

// maintainer keeps one address configured for the duration of a hold.
type maintainer struct {
	manager      *Manager
	hold         *hold
	defense      *defense
	unwatch      func()
	linksChanged <-chan struct{} // closed when the interfaces change
	renewTimer   *time.Timer     // next renewal, or next attempt to take the address
	repeatTimer  *time.Timer     // next repeated announcement
	tickleTimer  *time.Timer     // next batch of tickles

	expiresAt     time.Time // when the address's lifetime ends
	takenAt       time.Time
	repeats       int // number of repeated announcements so far
	server        netip.AddrPort
	clients       []netip.AddrPort // clients to tickle again
	untickled     []netip.AddrPort // the rest of the present round
	tickledAt     time.Time
	failing       bool // a failure to take the address was logged, and no attempt has succeeded since
	retakePending bool // the address must be taken again, and an attempt is scheduled
}

func newMaintainer(manager *Manager, h *hold) *maintainer {
	// The timers stay stopped until take schedules them.
	k := &maintainer{
		manager:     manager,
		hold:        h,
		renewTimer:  time.NewTimer(0),
		repeatTimer: time.NewTimer(0),
		tickleTimer: time.NewTimer(0),
	}
	k.renewTimer.Stop()
	k.repeatTimer.Stop()
	k.tickleTimer.Stop()

	k.defense = &defense{manager: manager, hold: h, timer: time.NewTimer(watchEvery)}
	k.unwatch = manager.host.monitor.watch(manager.cfg.Prefix.Addr(), h.lost)
	_, k.linksChanged, _ = manager.host.monitor.view()
	return k
}

// run maintains the address until ctx is canceled, and then removes it.
func (k *maintainer) run(ctx context.Context) {
	defer close(k.hold.done)
	defer k.hold.stop()
	defer k.unwatch()
	defer k.defense.timer.Stop()
	defer k.renewTimer.Stop()
	defer k.repeatTimer.Stop()
	defer k.tickleTimer.Stop()

	for {
		// The registration changes when the address moves to another interface. Without one, claims
		// stays nil and is never selected.
		var claims chan macAddr
		if k.manager.registration != nil {
			claims = k.manager.registration.claims
		}

		select {
		case <-ctx.Done():
			if !k.hold.handedOver.Load() {
				k.drop(context.Cause(ctx))
			}
			return
		case <-k.hold.lost:
			k.restore(ctx)
		case <-k.linksChanged:
			_, k.linksChanged, _ = k.manager.host.monitor.view()
			if k.needsRetake() {
				k.restore(ctx)
			}
		case <-k.renewTimer.C:
			k.renew(ctx)
		case mac := <-claims:
			k.defense.onClaim(mac)
		case <-k.defense.timer.C:
			k.defense.onTimer()
		case <-k.repeatTimer.C:
			k.repeat()
		case <-k.tickleTimer.C:
			k.tickleNext()
		}
	}
}

// needsRetake reports whether the address must be taken again, because it is missing, it belongs on
// another interface, or the link has come back up. Clients miss announcements while the link is
// down, so needsRetake also records a loss of the link in order to detect its return.
func (k *maintainer) needsRetake() bool {
	current, up, _ := k.hold.state()
	planned, err := k.manager.plannedPlacement()
	if !up || err != nil {
		return true
	}

	linkReturned := planned.facing.up && !current.facing.up
	if !planned.same(current) || linkReturned {
		return true
	}

	// The placement is the same, but its link may have gone down.
	k.hold.recordState(planned, nil)
	return false
}

// renew extends the address's lifetime, or tries again to take the address.
func (k *maintainer) renew(ctx context.Context) {
	place, up, _ := k.hold.state()
	if !up || k.retakePending {
		k.retake(ctx)
		return
	}

	cfg := &k.manager.cfg
	expired := !time.Now().Before(k.expiresAt)
	if !cfg.MayHold() {
		if expired || !cfg.KeepDuringLapse {
			cfg.Logger.Warn("releasing the address because another node may hold it", "address", cfg.Prefix)
			k.drop(errMayNotHold)
		}
		k.renewTimer.Reset(mayHoldPollInterval)
		return
	}

	// The placement also depends on settings of the kernel, which change without an event.
	if k.needsRetake() {
		k.retake(ctx)
		return
	}

	k.renewTimer.Reset(wait.UntilBeat(cfg.Lifetime / renewalsPerLifetime))
	if err := k.addOrRenew(place); err != nil {
		k.retake(ctx) // possibly on another interface
	}
}

// addOrRenew gives the address a new lifetime.
func (k *maintainer) addOrRenew(place placement) error {
	lifetime := k.manager.lifetime(place)
	k.expiresAt = time.Now().Add(lifetime)
	return k.manager.addOrRenew(place, lifetime)
}

// restore retakes an address that was removed or has to move, as soon as retakeEvery allows.
func (k *maintainer) restore(ctx context.Context) {
	if left := retakeEvery - time.Since(k.takenAt); left > 0 {
		k.retakePending = true
		k.renewTimer.Reset(left)
		return
	}
	k.retake(ctx)
}

// retake takes the address again and logs the outcome, unless it is a repeated failure.
func (k *maintainer) retake(ctx context.Context) {
	err := k.take(ctx)
	k.logOutcome(ctx, err)
}

// logOutcome logs the outcome of take. Of a series of failures, it logs only the first.
func (k *maintainer) logOutcome(ctx context.Context, err error) {
	if ctx.Err() != nil {
		return
	}

	switch {
	case err == nil:
		k.failing = false
		k.manager.cfg.Logger.Info("address acquired", "address", k.manager.cfg.Prefix,
			"device", k.hold.lastPlacement().facing.name)
	case !k.failing && !errors.Is(err, errMayNotHold):
		k.failing = true
		k.manager.cfg.Logger.Error("cannot acquire the address, so clients cannot reach this node through it; retrying",
			"address", k.manager.cfg.Prefix, "err", err)
	}
}

// take adds the address to the right interface, announces it and tickles its clients. It schedules
// the first renewal or, after a failure, the next attempt.
func (k *maintainer) take(ctx context.Context) error {
	k.retakePending = false

	place, err := k.probeAndAdd(ctx)
	if err != nil {
		err = fmt.Errorf("take over %s: %w", k.manager.cfg.Prefix, err)
		k.drop(err)

		retryAfter := takeEvery
		if errors.Is(err, errMayNotHold) {
			retryAfter = mayHoldPollInterval
		}
		k.renewTimer.Reset(retryAfter)
		return err
	}

	former, wasUp := k.hold.recordState(place, nil)
	moved := wasUp && !former.sameAddress(place)
	if moved {
		if err := k.manager.removeAddress(former); err != nil {
			k.manager.cfg.Logger.Debug("cannot remove the address from its previous interface",
				"device", former.carrier.name, "err", err)
		}
	}
	if routeIsLeft := wasUp && !moved && former.needsRoute() && !place.needsRoute(); routeIsLeft {
		_ = k.manager.host.net.unroute(former.carrier, former.network) // it also goes with the address
	}
	k.manager.lastIfIndex.Store(int64(place.facing.index))
	k.renewTimer.Reset(k.manager.cfg.Lifetime / renewalsPerLifetime)

	// Remember the clients, because repeat tickles them again.
	k.server = netip.AddrPort{}
	k.clients = nil
	k.untickled = nil
	if k.manager.cfg.Clients != nil {
		port, clients := k.manager.cfg.Clients()
		k.server = netip.AddrPortFrom(k.manager.cfg.Prefix.Addr(), port)
		k.clients = clients
	}

	k.takenAt = time.Now()
	k.repeats = 0
	k.announce(place)
	k.tickle()
	k.repeatTimer.Reset(announceAfter[0])
	return nil
}

// probeAndAdd adds the address to the right interface, unless a foreign host has it. It skips the
// probe if the address was present a moment ago.
func (k *maintainer) probeAndAdd(ctx context.Context) (placement, error) {
	manager := k.manager
	place, err := manager.placement()
	if err != nil {
		return place, err
	}

	if err := manager.register(place); err != nil {
		manager.cfg.Logger.Warn("cannot check for address conflicts", "address", manager.cfg.Prefix, "err", err)
		if place.kernelSilent {
			// Without a sentry, nothing would answer for an address on the carrier.
			place = manager.directPlacement(place.facing)
		}
	}
	if manager.registration != nil && k.hold.longAbsent() {
		if err := k.checkConflict(ctx, place); err != nil {
			return place, err
		}
	}

	if !manager.cfg.MayHold() {
		return place, errMayNotHold
	}

	ipv6WithoutCarrier := !place.needsGuard() && manager.cfg.Prefix.Addr().Is6()
	if ipv6WithoutCarrier {
		// A guard, possibly left by an earlier process, would drop all packets sent from the
		// address.
		if err := manager.host.net.unguard(manager.cfg.Prefix.Addr()); err != nil {
			manager.cfg.Logger.Debug("cannot remove a guard", "err", err)
		}
	}

	err = k.addOrRenew(place)
	if errors.Is(err, errNoCarrier) {
		// The Host has forgotten the lost carrier, so this placement creates a new one.
		place, err = manager.placement()
		if err != nil {
			return place, err
		}
		err = k.addOrRenew(place)
	}
	if err != nil {
		return place, err
	}

	// Now that the address is here, the sentry answers queries for it if the kernel does not.
	if manager.registration != nil {
		manager.registration.sentryAnswers.Store(place.kernelSilent)
	}
	return place, nil
}

// checkConflict returns an error if a foreign host has the address.
func (k *maintainer) checkConflict(ctx context.Context, place placement) error {
	manager := k.manager
	// If Probe was called during the election, its replies are used, which saves the wait.
	if time.Since(manager.registration.probeStarted) > probeTTL {
		manager.registration.startProbe()
	}

	mac, found, err := manager.registration.awaitConflict(ctx, manager.probeWait)
	if err != nil {
		return err
	}
	if found {
		manager.recordConflict(mac)
		return &ConflictError{Address: manager.cfg.Prefix.Addr(), Device: place.facing.name, MAC: mac[:]}
	}

	manager.clearConflict()
	return nil
}

// drop removes the address, if it is present, and records the reason.
func (k *maintainer) drop(why error) {
	// The sentry must stop answering queries for the address.
	if k.manager.registration != nil {
		k.manager.registration.sentryAnswers.Store(false)
	}
	k.repeatTimer.Stop()
	k.tickleTimer.Stop()

	place, wasUp := k.hold.recordState(placement{}, why)
	if !wasUp {
		return
	}
	if err := k.manager.removeAddress(place); err != nil {
		k.manager.cfg.Logger.Error("cannot remove the address; the kernel will remove it when its lifetime expires",
			"address", k.manager.cfg.Prefix, "err", err)
	}
}

// repeat announces the address and tickles its clients once more.
func (k *maintainer) repeat() {
	if k.repeats >= len(announceAfter) {
		k.remind()
		return
	}

	// The last round of tickles is never skipped, so it waits for the previous one.
	lastRound := k.repeats == len(announceAfter)-1
	tooEarly := lastRound && len(k.untickled) > 0
	if tooEarly || !k.manager.cfg.MayHold() {
		k.repeatTimer.Reset(mayHoldPollInterval)
		return
	}

	k.announce(k.hold.lastPlacement())

	// With many clients, rounds of tickles are skipped, to leave CPU time for their reconnections.
	pause := time.Duration(len(k.clients)) * ticklePausePerClient
	if lastRound || time.Since(k.tickledAt) >= pause {
		k.tickle()
	}
	k.scheduleRepeat()
}

// remind is like repeat for the clients that have not connected. It spares the others, because
// Linux answers only one tickle in 500 ms, and the next takeover may need that answer.
func (k *maintainer) remind() {
	connected := k.manager.cfg.Connected
	if connected == nil {
		return
	}

	// A round of tickles may still be using the old list.
	k.clients = slices.DeleteFunc(slices.Clone(k.clients), connected)
	if len(k.clients) == 0 {
		return
	}

	if k.manager.cfg.MayHold() {
		k.announce(k.hold.lastPlacement())
		k.tickle()
	}
	k.scheduleRepeat()
}

// scheduleRepeat counts a round, and schedules the next one if there is any.
func (k *maintainer) scheduleRepeat() {
	k.repeats++
	schedule := slices.Concat(announceAfter, remindAfter)
	if k.repeats < len(schedule) {
		k.repeatTimer.Reset(time.Until(k.takenAt.Add(schedule[k.repeats])))
	}
}

// announce announces the address. A failure is only logged.
func (k *maintainer) announce(place placement) {
	if err := k.manager.announce(place.facing); err != nil {
		// Neighbors that do not know the address yet will query it, and the announcement is
		// repeated anyway.
		k.manager.cfg.Logger.Warn("cannot announce the address", "address", k.manager.cfg.Prefix, "err", err)
	}
}

// tickle starts a round of tickles, unless one is in progress.
func (k *maintainer) tickle() {
	if len(k.untickled) == 0 {
		k.untickled = k.clients
		k.tickleNext()
	}
}

// tickleNext tickles one batch of clients, and schedules the next.
func (k *maintainer) tickleNext() {
	if len(k.untickled) == 0 {
		return
	}
	if !k.manager.cfg.MayHold() {
		k.tickleTimer.Reset(mayHoldPollInterval)
		return
	}

	batch := k.untickled[:min(len(k.untickled), tickleBatch)]
	k.untickled = k.untickled[len(batch):]
	k.tickleTimer.Reset(0)

	k.tickledAt = time.Now()
	if err := k.manager.host.net.tickle(k.server, batch); err != nil {
		k.manager.cfg.Logger.Debug("not all clients could be tickled; they reconnect when they retransmit", "err", err)
	}
}
