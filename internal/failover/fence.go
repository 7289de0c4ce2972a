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
	// Order, if set, is the ID of an order to power the machine off and, once that is confirmed, on
	// again. Each order must be executed only once.
	Order string `json:"order,omitempty"`
	// StayOff means that a powered-off machine must not be powered on yet, because the cluster has
	// not yet recorded it as off and would fence it again while it boots.
	StayOff bool `json:"stay_off,omitempty"`
}

// FenceReport is a machine's report on another machine's fencing device.
type FenceReport struct {
	Node uint64 `json:"node"`
	// Order is the last order that was executed. Done means that the machine was confirmed to be
	// off after the order was issued.
	Order string `json:"order,omitempty"`
	Done  bool   `json:"done,omitempty"`
	// Problem explains why the device's last action failed.
	Problem string `json:"problem,omitempty"`
}

const (
	// minUptime is how long a machine must be up before it fences others. After a power failure all
	// machines boot together, and a machine that boots slowly must not be fenced.
	minUptime = 2 * time.Minute
	// fenceTimeout is how long a machine may take to fence another before the order goes to the
	// next machine.
	fenceTimeout = 90 * time.Second
	// ghostAfter is how long after a machine was powered off its requests may still arrive.
	ghostAfter = 10 * time.Second
)

// fencing is an order to power off a machine.
type fencing struct {
	order   string
	by      uint64
	since   time.Duration
	tried   []uint64
	problem string // from the last attempt
}

// fence orders the fencing of an unresponsive machine that holds a group.
func (a *Arbiter) fence(node uint64, now, hold time.Duration) {
	f := a.fencing[node]
	if f == nil {
		f = new(fencing)
		a.fencing[node] = f
	}
	able := func(number uint64) bool {
		n := a.nodes[number]
		return n != nil && number != node && now-n.lastGrant <= hold/2 && n.report.Problem == "" && n.report.Up >= minUptime
	}
	if f.order != "" && able(f.by) && now-f.since < fenceTimeout {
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
				f.order = fmt.Sprintf("%d-%d", a.term, a.orders)
				f.by = number
				f.since = now
				f.tried = append(f.tried, number)
				return
			}
		}
	}
}

// handleFenceReports processes a machine's reports on other machines' fencing devices.
func (a *Arbiter) handleFenceReports(reports []FenceReport, now time.Duration) {
	for _, r := range reports {
		f := a.fencing[r.Node]
		if f == nil || f.order == "" || r.Order != f.order {
			continue // the target has reported since, or the order has gone to another machine
		}
		f.order = ""
		f.problem = r.Problem
		if !r.Done {
			continue
		}
		a.TurnedOff(r.Node, now)
	}
}

// TurnedOff records that a machine was powered off at some point after its last answer from any
// leader.
func (a *Arbiter) TurnedOff(node uint64, now time.Duration) {
	delete(a.fencing, node)
	if _, known := a.off[node]; known {
		return
	}
	a.off[node] = now
	if n := a.nodes[node]; n != nil { // its earlier requests may still be in flight
		n.formerBoots = append(n.formerBoots, n.report.Boot)
		n.report = Report{Problem: "the node was fenced"}
	}
}

// devices returns the fencing devices that a machine must monitor and operate.
func (a *Arbiter) devices(s *cluster.State, node uint64) []Fence {
	var all []Fence
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if n.Number == node || !n.Fence.PowersOff() {
			continue
		}
		_, off := a.off[n.Number]
		holds := slices.ContainsFunc(s.Failover, func(g cluster.FailoverGroup) bool { return g.Holder == n.Number && !g.Shared })
		d := Fence{Node: n.Number, Device: n.Fence, StayOff: holds || (!off && s.IsPair())}
		if f := a.fencing[n.Number]; f != nil && f.by == node {
			d.Order = f.order
		}
		all = append(all, d)
	}
	return all
}

// FenceProblem explains why no other node has been able to use a node's fencing device. It returns
// "" if at least one node can use the device.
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
