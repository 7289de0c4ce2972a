package failover

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// Fence is the fencing device of another machine.
type Fence struct {
	Node   uint64       `json:"node"`
	Device config.Fence `json:"device"`
	// Order, unless empty, asks for that machine to be turned off, and on again when it certainly
	// was off. It names the order; each is to be obeyed once.
	Order string `json:"order,omitempty"`
	// StayOff: a machine that was turned off is not to be turned on yet, as the cluster does not
	// count it as off. It would be turned off again while it boots.
	StayOff bool `json:"stay_off,omitempty"`
}

// FenceReport is what a machine knows of another's fencing device.
type FenceReport struct {
	Node uint64 `json:"node"`
	// Order is the one that was obeyed last, and Done that the machine was certainly off after it
	// had been given.
	Order string `json:"order,omitempty"`
	Done  bool   `json:"done,omitempty"`
	// Problem is why the device did not do what it was asked for last.
	Problem string `json:"problem,omitempty"`
}

const (
	// settled is for how long a machine must be up before it turns others off: after a power cut
	// all start together, and one that is slow is not to be blamed.
	settled = 2 * time.Minute
	// fencePatience is how long a machine may take to turn another one off, before it is another's
	// turn.
	fencePatience = 90 * time.Second
	// ghostAfter is how long a question may have been under way when its machine was turned off.
	ghostAfter = 10 * time.Second
)

// fencing is an order to turn a machine off.
type fencing struct {
	order   string
	by      uint64
	since   time.Duration
	tried   []uint64
	problem string // of the last try
}

// fence has a machine turned off that has a group and does not answer.
func (a *Arbiter) fence(node uint64, now, hold time.Duration) {
	f := a.fencing[node]
	if f == nil {
		f = new(fencing)
		a.fencing[node] = f
	}
	able := func(number uint64) bool {
		n := a.nodes[number]
		return n != nil && number != node && now-n.heard <= hold/2 && n.report.Problem == "" && n.report.Up >= settled
	}
	if f.order != "" && able(f.by) && now-f.since < fencePatience {
		return
	}
	f.order = ""
	for _, again := range []bool{false, true} {
		if again {
			f.tried = nil
		}
		for _, number := range slices.Sorted(maps.Keys(a.nodes)) {
			if able(number) && !slices.Contains(f.tried, number) {
				a.orders++
				f.order, f.by, f.since = fmt.Sprintf("%d-%d", a.term, a.orders), number, now
				f.tried = append(f.tried, number)
				return
			}
		}
	}
}

// fenced takes what a machine says of others' fencing devices.
func (a *Arbiter) fenced(reports []FenceReport, now time.Duration) {
	for _, r := range reports {
		f := a.fencing[r.Node]
		if f == nil || f.order == "" || r.Order != f.order {
			continue // the machine has been heard of since, or it is another's turn
		}
		if f.order, f.problem = "", r.Problem; !r.Done {
			continue
		}
		a.TurnedOff(r.Node, now)
	}
}

// TurnedOff takes note that a machine was off since any leader has answered it last.
func (a *Arbiter) TurnedOff(node uint64, now time.Duration) {
	delete(a.fencing, node)
	if _, known := a.off[node]; known {
		return
	}
	a.off[node] = now
	if n := a.nodes[node]; n != nil { // what it has asked before may still be under way
		n.former = append(n.former, n.report.Boot)
		n.report = Report{Problem: "it was turned off"}
	}
}

// devices are the fencing devices that a machine is to look after.
func (a *Arbiter) devices(s *cluster.State, node uint64) []Fence {
	var all []Fence
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if n.Number == node || !n.Fence.TurnsOff() {
			continue
		}
		_, off := a.off[n.Number]
		holds := slices.ContainsFunc(s.Failover, func(g cluster.FailoverGroup) bool { return g.Holder == n.Number && !g.Shared })
		d := Fence{Node: n.Number, Device: n.Fence, StayOff: holds || !off && s.IsPair()}
		if f := a.fencing[n.Number]; f != nil && f.by == node {
			d.Order = f.order
		}
		all = append(all, d)
	}
	return all
}

// FenceProblem is why a node's fencing device can be used by no other, as far as they have tried;
// empty if one can.
func (a *Arbiter) FenceProblem(node uint64) string {
	if n := a.nodes[node]; n != nil && n.ghost {
		return n.report.Problem
	}
	problem := ""
	for _, number := range slices.Sorted(maps.Keys(a.nodes)) {
		for _, r := range a.nodes[number].report.Fences {
			if r.Node == node && r.Problem == "" {
				return ""
			}
			if r.Node == node {
				problem = cmp.Or(problem, r.Problem)
			}
		}
	}
	return problem
}
