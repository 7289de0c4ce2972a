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
	// maxRequestDelay is how long after a machine was powered off its requests may still arrive.
	maxRequestDelay = 10 * time.Second
)

// fencing is an order to power off a machine.
type fencing struct {
	orderID        string        // the ID of the order in progress, if any
	executor       uint64        // the machine that executes it
	orderedAt      time.Duration // when it was issued
	triedExecutors []uint64      // the machines that have had their turn
	problem        string        // from the last attempt
}

// hasOrder reports whether a machine has been told to fence, and has not reported the result.
func (f *fencing) hasOrder() bool {
	return f.orderID != ""
}

// fence orders the fencing of an unresponsive machine that holds a group. It gives the order to one
// of the other machines, and passes it on to the next if that machine fails or takes too long.
// lease is cluster.State.BaseLease: a machine gets the order only if it has renewed within half of
// that time.
func (a *Arbiter) fence(node uint64, now, lease time.Duration) {
	attempt := a.fencing[node]
	if attempt == nil {
		attempt = new(fencing)
		a.fencing[node] = attempt
	}

	canFence := func(number uint64) bool {
		machine := a.nodes[number]
		if machine == nil || number == node {
			return false
		}
		responsive := now-machine.lastGrant <= lease/2
		return responsive && machine.report.Problem == "" && machine.report.Up >= minUptime
	}
	inProgress := attempt.hasOrder() && now-attempt.orderedAt < fenceTimeout
	if inProgress && canFence(attempt.executor) {
		return
	}

	// The machines take turns. Once each has had the order, a new round begins.
	candidates := slices.Sorted(maps.Keys(a.nodes))
	next := slices.IndexFunc(candidates, func(number uint64) bool {
		return canFence(number) && !slices.Contains(attempt.triedExecutors, number)
	})
	if next < 0 {
		attempt.triedExecutors = nil
		next = slices.IndexFunc(candidates, canFence)
	}
	if next < 0 {
		attempt.orderID = "" // no machine can fence now; the next Plan tries again
		return
	}

	a.ordersIssued++
	attempt.orderID = fmt.Sprintf("%d-%d", a.term, a.ordersIssued)
	attempt.executor = candidates[next]
	attempt.orderedAt = now
	attempt.triedExecutors = append(attempt.triedExecutors, attempt.executor)
}

// handleFenceReports processes a machine's reports on other machines' fencing devices.
func (a *Arbiter) handleFenceReports(reports []FenceReport, now time.Duration) {
	for _, report := range reports {
		attempt := a.fencing[report.Node]
		if attempt == nil || !attempt.hasOrder() || report.Order != attempt.orderID {
			continue // the target has reported since, or the order has gone to another machine
		}

		attempt.orderID = ""
		attempt.problem = report.Problem
		if report.Done {
			a.RecordPowerOff(report.Node, now)
		}
	}
}

// RecordPowerOff records that a machine was powered off at some point after its last answer from
// any leader.
func (a *Arbiter) RecordPowerOff(node uint64, now time.Duration) {
	delete(a.fencing, node)
	if _, known := a.poweredOffAt[node]; known {
		return
	}

	a.poweredOffAt[node] = now
	if machine := a.nodes[node]; machine != nil {
		// Its earlier requests may still be in flight, and must not renew its lease.
		machine.formerBoots = append(machine.formerBoots, machine.report.Boot)
		machine.report = Report{Problem: "the node was fenced"}
	}
}

// devices returns the fencing devices that the machine executor must monitor and operate.
func (a *Arbiter) devices(state *cluster.State, executor uint64) []Fence {
	var devices []Fence
	for i := range state.Nodes {
		target := &state.Nodes[i]
		if target.Number == executor || !target.Fence.PowersOff() {
			continue
		}

		device := Fence{Node: target.Number, Device: target.Fence, StayOff: a.mustStayOff(state, target.Number)}
		if attempt := a.fencing[target.Number]; attempt != nil && attempt.executor == executor {
			device.Order = attempt.orderID
		}
		devices = append(devices, device)
	}
	return devices
}

// mustStayOff reports whether target, if powered off, must not be powered on yet, because it would
// be fenced again while it boots. That is so while target holds a group without shared storage and,
// in a pair, until the arbiter has recorded target as off.
func (a *Arbiter) mustStayOff(state *cluster.State, target uint64) bool {
	holdsUnsharedGroup := slices.ContainsFunc(state.Failover, func(group cluster.FailoverGroup) bool {
		return group.Holder == target && !group.Shared
	})
	if holdsUnsharedGroup {
		return true
	}

	_, recordedOff := a.poweredOffAt[target]
	return !recordedOff && state.IsPair()
}

// FenceProblem explains why no other node has been able to use a node's fencing device. It returns
// "" if at least one node can use the device, or if none has reported on it. If the node kept
// running after it was fenced, that problem overrides all reports.
func (a *Arbiter) FenceProblem(node uint64) string {
	if machine := a.nodes[node]; machine != nil && machine.survivedFencing {
		return machine.report.Problem
	}

	problem := ""
	for _, number := range slices.Sorted(maps.Keys(a.nodes)) {
		for _, report := range a.nodes[number].report.Fences {
			if report.Node != node {
				continue
			}
			if report.Problem == "" {
				return ""
			}
			problem = cmp.Or(problem, report.Problem)
		}
	}
	return problem
}
