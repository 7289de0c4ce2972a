package alert

import (
	"cmp"
	"slices"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/doctor"
)

// wallClock is a node's clock, compared with that of the node that answers.
type wallClock struct {
	node        string
	offset      time.Duration // by how much it is ahead; negative: behind
	uncertainty time.Duration // by which offset is wrong at most
}

// differs reports whether two clocks differ by so much or more, whatever was uncertain about them.
func (c wallClock) differs(o wallClock, limit time.Duration) bool {
	return (c.offset-o.offset).Abs()-c.uncertainty-o.uncertainty >= limit
}

// against says how far a clock is ahead of another, or behind.
func (c wallClock) against(o wallClock) string {
	if d := c.offset - o.offset; d >= 0 {
		return span(d) + " ahead"
	}
	return span(o.offset-c.offset) + " behind"
}

// wallClocks are the clocks that are known, that of the answering node among them.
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

// rightClock is one that more than half of the clocks agree with, if there is one: a node of
// theirs, and all others that differ from it.
func rightClock(all []wallClock) (right wallClock, wrong []wallClock, ok bool) {
	if len(all) == 0 {
		return wallClock{}, nil, false
	}
	sorted := slices.SortedStableFunc(slices.Values(all), func(a, b wallClock) int { return cmp.Compare(a.offset, b.offset) })
	right = sorted[(len(sorted)-1)/2] // where more than half agree, the one in the middle is one of them
	wrong = others(all, right)
	return right, wrong, 2*(len(all)-len(wrong)) > len(all)
}

// others are the clocks that differ from one.
func others(all []wallClock, from wallClock) []wallClock {
	var differ []wallClock
	for _, c := range all {
		if c.differs(from, doctor.ClockWarning) {
			differ = append(differ, c)
		}
	}
	return differ
}

// likelyTime is what the clocks of most nodes said when s was made; where that is not known, the
// clock of the node that answers.
func likelyTime(s *api.Status) time.Time {
	if right, _, ok := rightClock(wallClocks(s)); ok {
		return s.Time.Add(right.offset)
	}
	return s.Time
}

// clocksDiffer says whose clocks are wrong or, if that cannot be told, that they differ.
func clocksDiffer(s *view, found func(api.Alert)) {
	all := wallClocks(s.Status)
	right, wrong, ok := rightClock(all)
	beside := "most nodes'"
	if !ok {
		right = wallClock{node: s.Node}
		wrong, beside = others(all, right), "that of node "+s.Node+", where it cannot be told which is right"
	}
	for _, c := range wrong {
		found(api.Alert{
			Node: c.node,
			Text: "the clock of node " + c.node + " is " + c.against(right) + ", compared with " + beside,
			Cure: "Keep the clocks of all nodes by the same time servers (`chronyc sources`, `timedatectl`): the times of files come from the node that leads, and certificates depend on clocks",
		})
	}
}
