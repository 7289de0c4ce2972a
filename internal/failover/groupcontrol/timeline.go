package groupcontrol

import (
	"maps"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/failover"
)

// Timeline tells the ages of past events on this node's monotonic clock, for failover reports.
type Timeline interface {
	// FormerLeader returns the cluster's previous leader, or 0 if it is unknown, and the time since
	// it last served.
	FormerLeader() (node uint64, since time.Duration)
	// Silence returns the time since a node's last Raft message, or 0 if there was none.
	Silence(node uint64) time.Duration
}

// sighting is the last report, in a term of this leader, that a group is running.
type sighting struct {
	term, epoch uint64
	at          time.Duration
}

// reportGap exceeds the interval between two reports of a healthy machine.
const reportGap = 2 * time.Second

// noteRunning records the groups that a node reports as running, and reports whether that completes
// a move. c.mu must be held.
func (c *Controller) noteRunning(s *cluster.State, node uint64, r *failover.Report, now time.Duration) (arrived bool) {
	for _, said := range r.Groups {
		if g := s.FailoverGroup(said.Name); g != nil && g.Holder == node && g.Epoch == said.Epoch && said.State == failover.Running && !said.Hangs {
			c.running[said.Name] = sighting{c.term, said.Epoch, now}
			arrived = arrived || g.Arriving()
		}
	}
	return arrived
}

// arrivals returns the commands that complete the reports of moves. c.mu must be held.
func (c *Controller) arrivals(s *cluster.State) (commands []cluster.Command) {
	maps.DeleteFunc(c.running, func(name string, _ sighting) bool { return s.FailoverGroup(name) == nil })
	for i := range s.Failover {
		if g := &s.Failover[i]; g.Arriving() && c.running[g.Spec.Name].epoch == g.Epoch {
			commands = append(commands, cluster.Command{GroupStarted: &cluster.GroupStarted{Name: g.Spec.Name, Epoch: g.Epoch}})
		}
	}
	return commands
}

// measureEnd determines how long a group has been down.
func (c *Controller) measureEnd(e *cluster.GroupEnded) {
	s := c.cfg.Cluster.State()
	g := s.FailoverGroup(e.Name)
	if g == nil {
		return
	}
	c.mu.Lock()
	last, term := c.running[e.Name], c.term
	c.mu.Unlock()
	if last.term != term || last.epoch != e.Epoch {
		// The group has not run under this leader. If the holder's loss caused the election, both
		// outages began together.
		former, since := c.cfg.Timeline.FormerLeader()
		e.Down = since
		e.AtLeast = former == 0 || (former != g.Holder && len(s.Nodes) > 2)
		return
	}
	e.Down = time.Duration(c.cfg.Clock.MonotonicNS()) - last.at
	// If the whole machine fell silent, Raft's heartbeats date that more precisely.
	if silence := c.cfg.Timeline.Silence(g.Holder); e.How != cluster.EndingStopped && silence > 0 && silence < e.Down && e.Down-silence < reportGap {
		e.Down = silence
	}
}
