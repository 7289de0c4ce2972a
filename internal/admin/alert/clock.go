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
func (c wallClock) differs(o wallClock, limit time.Duration) bool {
	return (c.offset-o.offset).Abs()-c.uncertainty-o.uncertainty >= limit
}

// relativeTo describes how far c is ahead of or behind o.
func (c wallClock) relativeTo(o wallClock) string {
	if d := c.offset - o.offset; d >= 0 {
		return formatDuration(d) + " ahead"
	}
	return formatDuration(o.offset-c.offset) + " behind"
}

// wallClocks returns the known clocks, including that of the queried node.
func wallClocks(s *api.Status) []wallClock {
	var all []wallClock
	for i := range s.Nodes {
		n := &s.Nodes[i]
		switch {
		case n.ID == s.ID:
			all = append(all, wallClock{node: n.Name})
		case n.ClockOffset != nil:
			all = append(all, wallClock{n.Name, *n.ClockOffset, n.ClockUncertainty})
		}
	}
	return all
}

// majorityClock returns a reference clock and the clocks that differ from it. ok reports whether
// more than half of the clocks agree with the reference.
func majorityClock(all []wallClock) (right wallClock, wrong []wallClock, ok bool) {
	if len(all) == 0 {
		return wallClock{}, nil, false
	}
	sorted := slices.SortedStableFunc(slices.Values(all), func(a, b wallClock) int { return cmp.Compare(a.offset, b.offset) })
	right = sorted[(len(sorted)-1)/2] // any agreeing majority must include the median
	wrong = differingClocks(all, right)
	return right, wrong, 2*(len(all)-len(wrong)) > len(all)
}

// differingClocks returns the clocks that differ from the given clock.
func differingClocks(all []wallClock, from wallClock) []wallClock {
	return slices.DeleteFunc(slices.Clone(all), func(c wallClock) bool { return !c.differs(from, clockWarning) })
}

// likelyTime returns the time of status s according to the majority of the nodes' clocks. Without a
// majority, it uses the queried node's clock.
func likelyTime(s *api.Status) time.Time {
	if right, _, ok := majorityClock(wallClocks(s)); ok {
		return s.Time.Add(right.offset)
	}
	return s.Time
}

// clocksDiffer raises an alert for each node whose clock differs from the majority. Without a
// majority, it compares each clock with the queried node's.
func clocksDiffer(s *view, found func(api.Alert)) {
	all := wallClocks(s.Status)
	right, wrong, ok := majorityClock(all)
	beside := "most nodes"
	if !ok {
		right = wallClock{node: s.Node}
		wrong = differingClocks(all, right)
		beside = "node " + s.Node + " (either may be wrong)"
	}
	for _, c := range wrong {
		found(api.Alert{
			Node:   c.node,
			Text:   "the clock of node " + c.node + " is " + c.relativeTo(right) + ", compared with " + beside,
			Remedy: "Synchronize all nodes with the same time servers (`chronyc sources`, `timedatectl`)",
		})
	}
}

// clockWarning is the difference between clocks that raises an alert. Leases do not depend on
// synchronized clocks, but file times, log timestamps and certificate expiry do.
const clockWarning = time.Second
