package failover

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"holdfast/internal/cluster/config"
)

// LeaseHolder decides what a machine does with the groups that it holds. The caller passes it the
// cluster's answers and the results of starts and stops, and performs the actions that Next
// returns. It is not safe for concurrent use. All times come from one monotonic clock that keeps
// counting while the machine is suspended. The zero value is ready to use.
type LeaseHolder struct {
	// WatchdogTimeout is the watchdog timeout, or 0 if there is no watchdog. The watchdog resets
	// the machine unless it is fed within this time.
	WatchdogTimeout time.Duration
	runs            []*run
	lastAnswered    time.Duration // send time of the newest request that was answered
}

// run tracks a group on this machine, from its assignment until the cluster knows that it has
// stopped.
type run struct {
	Order Order `json:"order"`
	// Until is when the lease expires. Without a renewal, the group starts stopping at StopAt, so
	// that it can finish by then.
	Until  time.Duration `json:"until_ns"`
	StopAt time.Duration `json:"relent_ns"`
	Ended  bool          `json:"ended,omitempty"`
	// Granted is the Answer.For of the last renewal, or 0 if release 1.0 has saved this run.
	Granted time.Duration `json:"granted_ns,omitempty"`
	// Failure explains why the group could not run here.
	Failure string `json:"failure,omitempty"`

	state        State
	actionBegun  bool          // the action for state has been started or has finished
	retryAt      time.Duration // earliest time for the next attempt
	stopProblem  string        // why the group could not be stopped
	caughtUpMark uint64        // see GroupReport.CaughtUp
}

// unmanaged reports whether the group is left as it is.
func (r *run) unmanaged() bool { return r.Order.Unmanaged && !r.Order.Over }

// Action is a start or stop to perform now. It cancels any earlier action that is still in
// progress. A start with Order.Unmanaged starts nothing, and only ends the monitoring of the group.
type Action struct {
	Start bool
	Order Order
}

// stopRetryInterval is the delay before a failed stop is retried.
const stopRetryInterval = 5 * time.Second

// HandleAnswer processes the answer to a lease request. asked is the time at which the request was
// sent.
func (t *LeaseHolder) HandleAnswer(asked time.Duration, answer Answer) {
	if asked < t.lastAnswered || !answer.grantsLease() {
		return // a newer answer has already arrived, or this one grants no lease
	}
	t.lastAnswered = asked

	for _, order := range answer.Groups {
		t.handleOrder(order, asked, answer.For)
	}

	// A group that the answer leaves out is no longer held here. It is remembered until it has
	// stopped.
	t.runs = slices.DeleteFunc(t.runs, func(r *run) bool { return r.Ended && !answer.hasGroup(r.Order.Spec.Name) })
	for _, r := range t.runs {
		if !answer.hasGroup(r.Order.Spec.Name) {
			r.Order.Over = true
		}
	}
}

// handleOrder applies the order for one group, and extends the group's lease unless its run is
// over. asked is when the request was sent, and lease is the duration that the answer grants from
// then.
func (t *LeaseHolder) handleOrder(order Order, asked, lease time.Duration) {
	group := t.find(order.Spec.Name)
	switch {
	case group == nil:
		group = &run{Order: order, state: Starting}
		t.runs = append(t.runs, group)
		slices.SortFunc(t.runs, func(a, b *run) int { return cmp.Compare(a.Order.Spec.Name, b.Order.Spec.Name) })
	case order.Epoch < group.Order.Epoch:
		return // an old answer
	case order.Epoch > group.Order.Epoch && !group.Ended:
		// The old run must stop first, and its lease is not extended.
		group.Order.Over = true
		return
	case order.Epoch > group.Order.Epoch:
		*group = run{Order: order, state: Starting}
	}

	// It takes a start to begin or end the monitoring of the group (see Action).
	if order.Unmanaged != group.Order.Unmanaged && group.state != Stopping {
		group.state = Starting
		group.actionBegun = false
	}

	// The resources stay as they were started. Stop and Over are never taken back within an epoch.
	group.Order.Behind = order.Behind
	group.Order.Spec.Monitors = order.Spec.Monitors
	group.Order.List = order.List
	group.Order.Extension = order.Extension
	group.Order.Unmanaged = order.Unmanaged
	group.Order.Stop = group.Order.Stop || order.Stop
	group.Order.Over = group.Order.Over || order.Over

	if !group.Order.Over {
		group.Granted = lease
		group.extend(asked, lease)
	}
}

// KeepLeases renews the groups' leases for the duration lease, counted from the time asked, without
// an answer from the cluster. It skips the groups that were already due to stop at that time. It is
// used by a node of a pair that has no leader. This is safe because the peer starts nothing until
// it has fenced this node, or until a leader has waited for a whole lease.
//
// No lease becomes longer than the last one that the cluster granted, because this node's state may
// not show yet that the cluster has shortened the leases.
func (t *LeaseHolder) KeepLeases(asked, lease time.Duration) { t.KeepLeasesFrom(asked, asked, lease) }

// KeepLeasesFrom is like KeepLeases, but counts the leases from a time before asked.
func (t *LeaseHolder) KeepLeasesFrom(from, asked, lease time.Duration) {
	for _, r := range t.runs {
		if asked < r.StopAt && !r.Order.Over {
			r.extend(from, min(lease, cmp.Or(r.Granted, lease)))
		}
	}
}

const (
	// stopDelay is how long one call of DelayStops is in effect.
	stopDelay = time.Second
	// minStopTime is the end of a lease that DelayStops leaves for stopping the group.
	minStopTime = 500 * time.Millisecond
)

// DelayStops keeps the groups from stopping for a moment after the time asked, because KeepLeases
// is about to renew their leases. The leader lease grows at once on slow machines, and the groups'
// leases only after a commit. If the leader is lost in between, its lease ends so late that the
// groups would begin to stop first.
//
// No lease becomes longer, so the watchdog is fed for no longer than the cluster expects.
func (t *LeaseHolder) DelayStops(asked time.Duration) {
	for _, r := range t.runs {
		if asked < r.StopAt && !r.Order.Over {
			r.StopAt = max(r.StopAt, min(asked+stopDelay, r.Until-minStopTime))
		}
	}
}

// extend renews the lease from asked, the time at which a request was sent. The group gets lease
// plus its own Order.Extension, and the last third of lease is reserved for stopping the group. An
// earlier renewal is never shortened.
func (r *run) extend(asked, lease time.Duration) {
	start := asked + r.Order.Extension
	r.Until = max(r.Until, start+lease)
	r.StopAt = max(r.StopAt, start+lease*2/3)
}

func (a *Answer) hasGroup(name string) bool {
	return slices.ContainsFunc(a.Groups, func(o Order) bool { return o.Spec.Name == name })
}

func (t *LeaseHolder) find(name string) *run {
	if i := slices.IndexFunc(t.runs, func(r *run) bool { return r.Order.Spec.Name == name }); i >= 0 {
		return t.runs[i]
	}
	return nil
}

// findInEpoch returns a group's run, or nil if the group is not held in that epoch.
func (t *LeaseHolder) findInEpoch(name string, epoch uint64) *run {
	if r := t.find(name); r != nil && r.Order.Epoch == epoch {
		return r
	}
	return nil
}

// shouldRun reports whether a group should be running. The result is always true for an unmanaged
// group, which must not be stopped even if its lease has expired.
func (t *LeaseHolder) shouldRun(r *run, now time.Duration) bool {
	if r.unmanaged() {
		return true
	}
	toldToStop := r.Order.Stop || r.Order.Over
	return now < r.StopAt && !toldToStop && r.Failure == ""
}

// lacksWatchdog reports whether an order relies on a watchdog that is now missing or slower.
func (t *LeaseHolder) lacksWatchdog(order *Order) bool {
	if order.Reset <= 0 {
		return false
	}
	return t.WatchdogTimeout == 0 || t.WatchdogTimeout > order.Reset
}

// Next returns the actions to perform now. It counts them as begun and does not return them again,
// so the caller must perform them all and record their results.
func (t *LeaseHolder) Next(now time.Duration) []Action {
	var actions []Action
	for _, group := range t.runs {
		if group.Ended {
			continue
		}
		if group.unmanaged() && group.state == Stopping {
			continue // a stop that has failed is not repeated
		}

		aboutToStart := group.state == Starting && !group.actionBegun && !group.Order.Unmanaged
		// The cluster counts on that watchdog when it decides that the group has stopped here.
		if aboutToStart && t.shouldRun(group, now) && t.lacksWatchdog(&group.Order) {
			group.Failure = "the watchdog that the node had when it was assigned the group is no longer available"
		}

		if group.state != Stopping && !t.shouldRun(group, now) {
			group.state = Stopping
			group.actionBegun = false
		}

		if !group.actionBegun && now >= group.retryAt {
			group.actionBegun = true
			actions = append(actions, Action{Start: group.state == Starting, Order: group.Order})
		}
	}
	return actions
}

// RecordStart records that the start with the given order succeeded.
func (t *LeaseHolder) RecordStart(order *Order) {
	r := t.findInEpoch(order.Spec.Name, order.Epoch)
	if r == nil || r.Order.Unmanaged != order.Unmanaged {
		return // the order has been superseded
	}
	if r.state == Starting && r.actionBegun {
		r.state = Running
	}
}

// RecordFailure records that a group cannot run here, because it failed to start or has stopped
// running.
func (t *LeaseHolder) RecordFailure(name string, epoch uint64, why string) {
	if r := t.findInEpoch(name, epoch); r != nil && r.state != Stopping && !r.unmanaged() {
		r.Failure = why
	}
}

// RecordStop records the result of a stop. problem explains why the group may still be running, and
// is empty if the group has definitely stopped.
func (t *LeaseHolder) RecordStop(name string, epoch uint64, now time.Duration, problem string) {
	r := t.findInEpoch(name, epoch)
	if r == nil || r.state != Stopping {
		return
	}

	r.stopProblem = problem
	if problem != "" {
		// Next repeats the stop after a pause.
		r.actionBegun = false
		r.retryAt = now + stopRetryInterval
		return
	}
	r.Ended = true
}

// MayFeed reports whether the watchdog may be fed or opened. That is not allowed while a group may
// be running without a valid lease.
func (t *LeaseHolder) MayFeed(now time.Duration) bool { return t.timeLeft(now) > 0 }

// forever is the end of a lease that does not expire.
const forever = time.Duration(math.MaxInt64)

// timeLeft returns the time until the first lease that the watchdog enforces expires. The watchdog
// does not enforce the leases of unmanaged groups or of groups with shared storage. If it enforces
// none, the result is forever.
func (t *LeaseHolder) timeLeft(now time.Duration) time.Duration {
	left := forever
	for _, r := range t.runs {
		if r.Ended || r.unmanaged() || r.Order.Spec.Storage == config.StorageShared {
			continue
		}
		left = min(left, r.Until-now)
	}
	return left
}

// Respite returns how much longer than its timeout the watchdog may wait after a feed at the given
// time. It lets a machine survive a stall that is longer than that timeout but within a group's
// hold time. The machine is still reset no later than one timeout after a lease expires.
func (t *LeaseHolder) Respite(now time.Duration) time.Duration {
	var wanted time.Duration
	for _, r := range t.runs {
		if !r.Ended {
			// The timeout and the respite together should outlast the group's hold time, which is
			// Extension+MinHoldTime, by another MinHoldTime.
			wanted = max(wanted, r.Order.Extension+2*config.MinHoldTime-t.WatchdogTimeout)
		}
	}
	return max(0, min(wanted, t.timeLeft(now)))
}

// LeaseEnd returns when a group's lease expires, or 0 if it has none. The lease of an unmanaged
// group never expires.
func (t *LeaseHolder) LeaseEnd(name string, epoch uint64) time.Duration {
	r := t.findInEpoch(name, epoch)
	switch {
	case r == nil:
		return 0
	case r.unmanaged():
		return forever
	default:
		return r.Until
	}
}

// OutdatedMark returns the sequence number of the cluster's newest record of an outdated copy of a
// group's data (Order.Behind). It returns 0 if no copy is outdated, or if the group is not
// held in that epoch.
func (t *LeaseHolder) OutdatedMark(name string, epoch uint64) uint64 {
	if r := t.findInEpoch(name, epoch); r != nil {
		return r.Order.Behind
	}
	return 0
}

// RecordCaughtUp records that all copies of a group's data are up to date. behind is the value of
// Order.Behind from before the copies were checked.
func (t *LeaseHolder) RecordCaughtUp(name string, epoch, behind uint64) {
	if r := t.findInEpoch(name, epoch); r != nil {
		r.caughtUpMark = behind
	}
}

// Has reports whether a group was assigned to this machine and may be running here.
func (t *LeaseHolder) Has(name string) bool {
	r := t.find(name)
	return r != nil && !r.Ended
}

// NeedsWatchdog reports whether any group here was assigned on the condition that the machine has a
// watchdog.
func (t *LeaseHolder) NeedsWatchdog() bool {
	return slices.ContainsFunc(t.runs, func(r *run) bool { return !r.Ended && r.Order.Reset > 0 })
}

// Idle reports whether no managed group is running here.
func (t *LeaseHolder) Idle() bool {
	return !slices.ContainsFunc(t.runs, func(r *run) bool { return !r.Ended && !r.unmanaged() })
}

// StopAll marks all managed groups to be stopped, because the machine is shutting down. Next
// returns the resulting actions.
func (t *LeaseHolder) StopAll() {
	for _, r := range t.runs {
		if !r.unmanaged() {
			r.Order.Stop = true
		}
	}
}

// Report returns the status of the groups.
func (t *LeaseHolder) Report() []GroupReport {
	var all []GroupReport
	for _, group := range t.runs {
		report := GroupReport{
			Name:      group.Order.Spec.Name,
			Epoch:     group.Order.Epoch,
			State:     group.state,
			Problem:   cmp.Or(group.stopProblem, group.Failure),
			CaughtUp:  group.caughtUpMark,
			List:      group.Order.List,
			Unmanaged: group.Order.Unmanaged,
		}
		if group.Ended {
			report.State = Ended
			report.Problem = group.Failure
		}
		all = append(all, report)
	}
	return all
}

// Save returns the state to pass to Load if the process restarts without a reboot. The state must
// be stored before an action starts and before the watchdog is fed.
func (t *LeaseHolder) Save() ([]byte, error) {
	saved, err := json.Marshal(t.runs)
	if err != nil {
		return nil, fmt.Errorf("encode the group state: %w", err)
	}
	return saved, nil
}

// Load restores the state of an earlier LeaseHolder, regardless of how its process exited. Each
// group that may be running is either stopped or started again; a start detects resources that are
// already running.
func (t *LeaseHolder) Load(saved []byte) error {
	if err := json.Unmarshal(saved, &t.runs); err != nil {
		return fmt.Errorf("decode the group state: %w", err)
	}

	for _, r := range t.runs {
		if r == nil {
			return errors.New("decode the group state: a group is missing")
		}
		r.state = Starting
	}
	return nil
}
