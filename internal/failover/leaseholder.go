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
	// Reset is the watchdog timeout, or 0 if there is no watchdog. The watchdog resets the machine
	// unless it is fed within this time.
	Reset        time.Duration
	runs         []*run
	lastAnswered time.Duration // send time of the newest request that was answered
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
	// Failure explains why the group could not run here.
	Failure string `json:"failure,omitempty"`

	state    State
	begun    bool          // the action for state has been started or has finished
	retryAt  time.Duration // earliest time for the next attempt
	problem  string        // why the group could not be stopped
	caughtUp uint64        // see GroupReport.CaughtUp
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
func (t *LeaseHolder) HandleAnswer(asked time.Duration, a Answer) {
	if asked < t.lastAnswered || a.For == 0 {
		return // a newer answer has already arrived
	}
	t.lastAnswered = asked
	for _, o := range a.Groups {
		r := t.find(o.Spec.Name)
		switch {
		case r == nil:
			r = &run{Order: o, state: Starting}
			t.runs = append(t.runs, r)
			slices.SortFunc(t.runs, func(a, b *run) int { return cmp.Compare(a.Order.Spec.Name, b.Order.Spec.Name) })
		case o.Epoch < r.Order.Epoch:
			continue // an old answer
		case o.Epoch > r.Order.Epoch && !r.Ended:
			r.Order.Over = true // the old run must stop first, and its lease is not extended
			continue
		case o.Epoch > r.Order.Epoch:
			*r = run{Order: o, state: Starting}
		}
		if o.Unmanaged != r.Order.Unmanaged && r.state != Stopping {
			r.state = Starting
			r.begun = false
		}
		r.Order.Behind = o.Behind
		r.Order.Spec.Monitors = o.Spec.Monitors
		r.Order.List = o.List
		r.Order.Extension = o.Extension
		r.Order.Unmanaged = o.Unmanaged
		r.Order.Stop = r.Order.Stop || o.Stop
		r.Order.Over = r.Order.Over || o.Over
		if !r.Order.Over {
			r.extend(asked, a.For)
		}
	}
	t.runs = slices.DeleteFunc(t.runs, func(r *run) bool { return r.Ended && !has(&a, r.Order.Spec.Name) })
	for _, r := range t.runs {
		r.Order.Over = r.Order.Over || !has(&a, r.Order.Spec.Name)
	}
}

// Keep extends the leases that were still valid at the given time. It is used by a node of a pair
// that has lost contact with its peer. This is safe because the peer starts nothing until it has
// fenced this node.
func (t *LeaseHolder) Keep(asked, more time.Duration) {
	for _, r := range t.runs {
		if asked < r.StopAt && !r.Order.Over {
			r.extend(asked, more)
		}
	}
}

func (r *run) extend(asked, more time.Duration) {
	asked += r.Order.Extension
	r.Until = max(r.Until, asked+more)
	r.StopAt = max(r.StopAt, asked+more*2/3)
}

func has(a *Answer, name string) bool {
	return slices.ContainsFunc(a.Groups, func(o Order) bool { return o.Spec.Name == name })
}

func (t *LeaseHolder) find(name string) *run {
	if i := slices.IndexFunc(t.runs, func(r *run) bool { return r.Order.Spec.Name == name }); i >= 0 {
		return t.runs[i]
	}
	return nil
}

// shouldRun reports whether a group should be running.
func (t *LeaseHolder) shouldRun(r *run, now time.Duration) bool {
	return r.unmanaged() || (now < r.StopAt && !r.Order.Stop && !r.Order.Over && r.Failure == "")
}

// Next returns the actions to perform now.
func (t *LeaseHolder) Next(now time.Duration) []Action {
	var actions []Action
	for _, r := range t.runs {
		if r.Ended || (r.unmanaged() && r.state == Stopping) { // a stop that has failed is not repeated
			continue
		}
		if o := &r.Order; r.state == Starting && !r.begun && !o.Unmanaged && t.shouldRun(r, now) && o.Reset > 0 && (t.Reset == 0 || t.Reset > o.Reset) {
			r.Failure = "the watchdog that the node had when it was assigned the group is no longer available"
		}
		if r.state != Stopping && !t.shouldRun(r, now) {
			r.state = Stopping
			r.begun = false
		}
		if !r.begun && now >= r.retryAt {
			r.begun = true
			actions = append(actions, Action{Start: r.state == Starting, Order: r.Order})
		}
	}
	return actions
}

// Started records that the start with the given order succeeded.
func (t *LeaseHolder) Started(o *Order) {
	if r := t.find(o.Spec.Name); r != nil && r.Order.Epoch == o.Epoch && r.Order.Unmanaged == o.Unmanaged && r.state == Starting && r.begun {
		r.state = Running
	}
}

// Failed records that a group cannot run here, because it failed to start or has stopped running.
func (t *LeaseHolder) Failed(name string, epoch uint64, why string) {
	if r := t.find(name); r != nil && r.Order.Epoch == epoch && r.state != Stopping && !r.unmanaged() {
		r.Failure = why
	}
}

// Stopped records the result of a stop. problem explains why the group may still be running, and is
// empty if the group has definitely stopped.
func (t *LeaseHolder) Stopped(name string, epoch uint64, now time.Duration, problem string) {
	r := t.find(name)
	if r == nil || r.Order.Epoch != epoch || r.state != Stopping {
		return
	}
	r.problem = problem
	if problem != "" {
		r.begun = false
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

// timeLeft returns the time until the first lease that the watchdog enforces expires.
func (t *LeaseHolder) timeLeft(now time.Duration) time.Duration {
	left := forever
	for _, r := range t.runs {
		if !r.Ended && !r.unmanaged() && r.Order.Spec.Storage != config.StorageShared {
			left = min(left, r.Until-now)
		}
	}
	return left
}

// Respite returns how much longer than Reset the watchdog may wait after a feed at the given time.
// It lets a machine survive a stall that is longer than Reset but within a group's hold time. The
// machine is still reset no later than Reset after a lease expires.
func (t *LeaseHolder) Respite(now time.Duration) time.Duration {
	var wanted time.Duration
	for _, r := range t.runs {
		if !r.Ended {
			wanted = max(wanted, r.Order.Extension+2*config.MinHoldTime-t.Reset)
		}
	}
	return max(0, min(wanted, t.timeLeft(now)))
}

// Until returns when a group's lease expires, or 0 if it has none.
func (t *LeaseHolder) Until(name string, epoch uint64) time.Duration {
	switch r := t.find(name); {
	case r == nil || r.Order.Epoch != epoch:
		return 0
	case r.unmanaged():
		return forever
	default:
		return r.Until
	}
}

// Behind returns Order.Behind for a group, or 0 if the group is not held in that epoch.
func (t *LeaseHolder) Behind(name string, epoch uint64) uint64 {
	if r := t.find(name); r != nil && r.Order.Epoch == epoch {
		return r.Order.Behind
	}
	return 0
}

// CaughtUp records that all copies of a group's data are up to date. behind is the value of
// Order.Behind from before the copies were checked.
func (t *LeaseHolder) CaughtUp(name string, epoch, behind uint64) {
	if r := t.find(name); r != nil && r.Order.Epoch == epoch {
		r.caughtUp = behind
	}
}

// Has reports whether a group was assigned to this machine and may be running here.
func (t *LeaseHolder) Has(name string) bool {
	r := t.find(name)
	return r != nil && !r.Ended
}

// Guarded reports whether any group here was assigned on the condition that the machine has a
// watchdog.
func (t *LeaseHolder) Guarded() bool {
	return slices.ContainsFunc(t.runs, func(r *run) bool { return !r.Ended && r.Order.Reset > 0 })
}

// Idle reports whether no managed group is running here.
func (t *LeaseHolder) Idle() bool {
	return !slices.ContainsFunc(t.runs, func(r *run) bool { return !r.Ended && !r.unmanaged() })
}

// StopAll stops all managed groups because the machine is shutting down.
func (t *LeaseHolder) StopAll() {
	for _, r := range t.runs {
		r.Order.Stop = r.Order.Stop || !r.unmanaged()
	}
}

// Report returns the status of the groups.
func (t *LeaseHolder) Report() []GroupReport {
	var all []GroupReport
	for _, r := range t.runs {
		g := GroupReport{Name: r.Order.Spec.Name, Epoch: r.Order.Epoch, State: r.state, Problem: cmp.Or(r.problem, r.Failure), CaughtUp: r.caughtUp}
		g.List = r.Order.List
		g.Unmanaged = r.Order.Unmanaged
		if r.Ended {
			g.State = Ended
			g.Problem = r.Failure
		}
		all = append(all, g)
	}
	return all
}

// Save returns the state to pass to Load if the process restarts without a reboot. The state must
// be stored before an action starts and before the watchdog is fed.
func (t *LeaseHolder) Save() ([]byte, error) {
	b, err := json.Marshal(t.runs)
	if err != nil {
		return nil, fmt.Errorf("encode the group state: %w", err)
	}
	return b, nil
}

// Load restores the state of an earlier LeaseHolder, regardless of how its process exited. Each
// group that may be running is either stopped or started again; a start detects resources that are
// already running.
func (t *LeaseHolder) Load(b []byte) error {
	if err := json.Unmarshal(b, &t.runs); err != nil {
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
