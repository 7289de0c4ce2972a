package failover

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"holdfast/internal/cluster/config"
)

// Tenant decides what a machine does with the groups that it has. Whoever runs it tells it what the
// cluster answers and how starts and stops end, and does what Next returns. It is not safe for
// concurrent use. All its times are of one clock of the machine that never steps, and that counts
// while the machine is suspended. The zero value is ready.
type Tenant struct {
	// Reset is after what time the watchdog resets the machine when nobody feeds it; 0: none.
	Reset time.Duration
	runs  []*run
	heard time.Duration // when the newest question was asked that has an answer
}

// run is a group on this machine, from when it is given here to when the cluster knows that it has
// ended.
type run struct {
	Order Order `json:"order"`
	// Until is when the permission runs out. Without an answer the group is stopped from Relent on,
	// so that it can be done by then.
	Until  time.Duration `json:"until_ns"`
	Relent time.Duration `json:"relent_ns"`
	Ended  bool          `json:"ended,omitempty"`
	// Failure is why it could not run here.
	Failure string `json:"failure,omitempty"`

	state   State
	begun   bool          // what the state says is being done, or is done
	again   time.Duration // not to be begun before
	problem string        // why it could not be stopped
	whole   uint64        // as in GroupReport
}

// Action is a start or a stop that is to begin now. A start that is still under way is to be given
// up for a stop.
type Action struct {
	Start bool
	Order Order
}

// stopAgain is how soon a stop that failed is tried again.
const stopAgain = 5 * time.Second

// Heard takes an answer to a question that was asked at a time.
func (t *Tenant) Heard(asked time.Duration, a Answer) {
	if asked < t.heard || a.For == 0 {
		return // a newer answer has come before
	}
	t.heard = asked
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
			r.Order.Over = true // what runs has to end first, and gets no more time for it
			continue
		case o.Epoch > r.Order.Epoch:
			*r = run{Order: o, state: Starting}
		}
		r.Order.Behind, r.Order.Spec.Monitors = o.Behind, o.Spec.Monitors
		r.Order.Stop, r.Order.Over = r.Order.Stop || o.Stop, r.Order.Over || o.Over
		if !r.Order.Over {
			r.extend(asked, a.For)
		}
	}
	t.runs = slices.DeleteFunc(t.runs, func(r *run) bool { return r.Ended && !has(&a, r.Order.Spec.Name) })
	for _, r := range t.runs {
		r.Order.Over = r.Order.Over || !has(&a, r.Order.Spec.Name)
	}
}

// Keep gives more time to the groups that still had theirs when the node was asked. It is for one
// of two nodes that has lost the other: that one starts nothing before it has fenced this one.
func (t *Tenant) Keep(asked, more time.Duration) {
	for _, r := range t.runs {
		if asked < r.Relent && !r.Order.Over {
			r.extend(asked, more)
		}
	}
}

func (r *run) extend(asked, more time.Duration) {
	r.Until, r.Relent = max(r.Until, asked+more), max(r.Relent, asked+more*2/3)
}

func has(a *Answer, name string) bool {
	return slices.ContainsFunc(a.Groups, func(o Order) bool { return o.Spec.Name == name })
}

func (t *Tenant) find(name string) *run {
	if i := slices.IndexFunc(t.runs, func(r *run) bool { return r.Order.Spec.Name == name }); i >= 0 {
		return t.runs[i]
	}
	return nil
}

// wanted reports whether a group shall run.
func (t *Tenant) wanted(r *run, now time.Duration) bool {
	return now < r.Relent && !r.Order.Stop && !r.Order.Over && r.Failure == ""
}

// Next returns what is to begin now.
func (t *Tenant) Next(now time.Duration) []Action {
	var actions []Action
	for _, r := range t.runs {
		if r.Ended {
			continue
		}
		if o := &r.Order; r.state == Starting && !r.begun && t.wanted(r, now) && o.Reset > 0 && (t.Reset == 0 || t.Reset > o.Reset) {
			r.Failure = "the watchdog that it was given here with is gone"
		}
		if r.state != Stopping && !t.wanted(r, now) {
			r.state, r.begun = Stopping, false
		}
		if !r.begun && now >= r.again {
			r.begun = true
			actions = append(actions, Action{Start: r.state == Starting, Order: r.Order})
		}
	}
	return actions
}

// Started takes note that a start has ended well.
func (t *Tenant) Started(name string, epoch uint64) {
	if r := t.find(name); r != nil && r.Order.Epoch == epoch && r.state == Starting && r.begun {
		r.state = Running
	}
}

// Failed takes note that a group cannot run here: it was not started, or does not run any more.
func (t *Tenant) Failed(name string, epoch uint64, why string) {
	if r := t.find(name); r != nil && r.Order.Epoch == epoch && r.state != Stopping {
		r.Failure = why
	}
}

// Stopped takes note that a stop has ended: problem is why the group may still run, empty if it
// certainly does not.
func (t *Tenant) Stopped(name string, epoch uint64, now time.Duration, problem string) {
	r := t.find(name)
	if r == nil || r.Order.Epoch != epoch || r.state != Stopping {
		return
	}
	r.problem = problem
	if problem != "" {
		r.begun, r.again = false, now+stopAgain
		return
	}
	r.Ended = true
}

// MayFeed reports whether the watchdog may be fed, or opened: not while something may run that this
// machine has no permission for.
func (t *Tenant) MayFeed(now time.Duration) bool {
	return !slices.ContainsFunc(t.runs, func(r *run) bool {
		return !r.Ended && now >= r.Until && r.Order.Spec.Storage != config.StorageShared
	})
}

// Until returns when the permission for a group runs out, 0 if there is none.
func (t *Tenant) Until(name string, epoch uint64) time.Duration {
	if r := t.find(name); r != nil && r.Order.Epoch == epoch {
		return r.Until
	}
	return 0
}

// Behind returns the last mark of copies that are behind of a group's data, 0 if there is none.
func (t *Tenant) Behind(name string, epoch uint64) uint64 {
	if r := t.find(name); r != nil && r.Order.Epoch == epoch {
		return r.Order.Behind
	}
	return 0
}

// Whole takes note that all copies of a group's data were found complete after it was known that
// some were behind, with a mark.
func (t *Tenant) Whole(name string, epoch, behind uint64) {
	if r := t.find(name); r != nil && r.Order.Epoch == epoch {
		r.whole = behind
	}
}

// Has reports whether a group was given to this machine, and may run here.
func (t *Tenant) Has(name string) bool {
	r := t.find(name)
	return r != nil && !r.Ended
}

// Guarded reports whether something here was given to this machine with a watchdog.
func (t *Tenant) Guarded() bool {
	return slices.ContainsFunc(t.runs, func(r *run) bool { return !r.Ended && r.Order.Reset > 0 })
}

// Idle reports whether nothing runs here.
func (t *Tenant) Idle() bool {
	return !slices.ContainsFunc(t.runs, func(r *run) bool { return !r.Ended })
}

// StopAll has everything stopped, as the machine goes down.
func (t *Tenant) StopAll() {
	for _, r := range t.runs {
		r.Order.Stop = true
	}
}

// Report says how the groups are.
func (t *Tenant) Report() []GroupReport {
	var all []GroupReport
	for _, r := range t.runs {
		g := GroupReport{Name: r.Order.Spec.Name, Epoch: r.Order.Epoch, State: r.state, Problem: cmp.Or(r.problem, r.Failure), Whole: r.whole}
		if r.Ended {
			g.State, g.Problem = Ended, r.Failure
		}
		all = append(all, g)
	}
	return all
}

// Save returns what a later Tenant of the same run of the machine must know, for Load. It must be
// written down before an action begins, and before the watchdog is fed.
func (t *Tenant) Save() ([]byte, error) {
	b, err := json.Marshal(t.runs)
	if err != nil {
		return nil, fmt.Errorf("encode what runs here: %w", err)
	}
	return b, nil
}

// Load makes t continue where another was that has ended, however it did: what may run is started
// again, which finds out whether it does, or stopped.
func (t *Tenant) Load(b []byte) error {
	if err := json.Unmarshal(b, &t.runs); err != nil {
		return fmt.Errorf("decode what runs here: %w", err)
	}
	for _, r := range t.runs {
		if r == nil {
			return errors.New("decode what runs here: a group is missing")
		}
		r.state = Starting
	}
	return nil
}
