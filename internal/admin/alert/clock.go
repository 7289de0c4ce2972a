package alert

import (
	"cmp"
	"slices"
	"time"

	"holdfast/client/api"
)

// wallClock is a node's clock relative to the queried node's clock.
type wallClock struct {
	node        string
	offset      time.Duration // positive if ahead, negative if behind
	uncertainty time.Duration // maximum error of offset
}

// differs reports whether two clocks differ by at least limit, even allowing for their uncertainty.
func (c wallClock) differs(other wallClock, limit time.Duration) bool {
	leastDifference := (c.offset - other.offset).Abs() - c.uncertainty - other.uncertainty
	return leastDifference >= limit
}

// relativeTo describes how far c is ahead of or behind other.
func (c wallClock) relativeTo(other wallClock) string {
	if d := c.offset - other.offset; d >= 0 {
		return formatDuration(d) + " ahead"
	}
	return formatDuration(other.offset-c.offset) + " behind"
}

// wallClocks returns the known clocks, including that of the queried node.
func wallClocks(status *api.Status) []wallClock {
	var all []wallClock
	for i := range status.Nodes {
		node := &status.Nodes[i]
		switch {
		case node.ID == status.ID:
			// Offsets are relative to this clock, so its own is zero.
			all = append(all, wallClock{node: node.Name})
		case node.ClockOffset != nil:
			all = append(all, wallClock{node: node.Name, offset: *node.ClockOffset, uncertainty: node.ClockUncertainty})
		}
	}
	return all
}

// majorityClock returns a reference clock and the clocks that differ from it. ok reports whether
// more than half of the clocks agree with the reference.
func majorityClock(all []wallClock) (reference wallClock, wrong []wallClock, ok bool) {
	if len(all) == 0 {
		return wallClock{}, nil, false
	}

	// Any agreeing majority must include the median.
	sorted := slices.Clone(all)
	slices.SortStableFunc(sorted, func(a, b wallClock) int { return cmp.Compare(a.offset, b.offset) })
	reference = sorted[(len(sorted)-1)/2]

	wrong = differingClocks(all, reference)
	agreeing := len(all) - len(wrong)
	return reference, wrong, 2*agreeing > len(all)
}

// differingClocks returns the clocks that differ from the given clock.
func differingClocks(all []wallClock, from wallClock) []wallClock {
	return slices.DeleteFunc(slices.Clone(all), func(c wallClock) bool { return !c.differs(from, clockSkewLimit) })
}

// likelyTime returns the time of a status according to the majority of the nodes' clocks. Without a
// majority, it uses the queried node's clock.
func likelyTime(status *api.Status) time.Time {
	if reference, _, ok := majorityClock(wallClocks(status)); ok {
		return status.Time.Add(reference.offset)
	}
	return status.Time
}

// clocksDiffer raises an alert for each node whose clock differs from the majority. Without a
// majority, it compares each clock with the queried node's.
func clocksDiffer(status *view, found func(finding)) {
	all := wallClocks(status.Status)
	reference, wrong, ok := majorityClock(all)
	comparedWith := "most nodes"
	if !ok {
		reference = wallClock{node: status.Node}
		wrong = differingClocks(all, reference)
		comparedWith = "node " + status.Node + " (either may be wrong)"
	}

	for _, clock := range wrong {
		found(finding{
			Node: clock.node,
			Text: "the clock of node " + clock.node + " is " + clock.relativeTo(reference) + ", compared with " +
				comparedWith,
			Remedy: setClock("Synchronize all nodes with the same time servers (`chronyc sources`, `timedatectl`)",
				status.nodeNames()...),
		})
	}
}

// clockSkewLimit is the difference between clocks that raises an alert. Leases do not depend on
// synchronized clocks, but file times, log timestamps and certificate expiry do.
const clockSkewLimit = time.Second
