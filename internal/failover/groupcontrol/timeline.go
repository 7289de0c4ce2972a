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
func (c *Controller) noteRunning(
	state *cluster.State, node uint64, report *failover.Report, now time.Duration,
) (arrived bool) {
	for _, reported := range report.Groups {
		group := state.FailoverGroup(reported.Name)
		holds := group != nil && group.Holder == node && group.Epoch == reported.Epoch
		if holds && reported.State == failover.Running && !reported.Hangs {
			c.lastSeenRunning[reported.Name] = sighting{term: c.term, epoch: reported.Epoch, at: now}
			arrived = arrived || group.Arriving()
		}
	}
	return arrived
}

// arrivals returns a GroupStarted command for each group that has moved and has since been seen
// running on its new holder. The command completes the failover report of that move. Sightings of
// deleted groups are dropped on the way. c.mu must be held.
func (c *Controller) arrivals(state *cluster.State) (commands []cluster.Command) {
	maps.DeleteFunc(c.lastSeenRunning, func(name string, _ sighting) bool { return state.FailoverGroup(name) == nil })

	for i := range state.Failover {
		group := &state.Failover[i]
		if group.Arriving() && c.lastSeenRunning[group.Spec.Name].epoch == group.Epoch {
			started := &cluster.GroupStarted{Name: group.Spec.Name, Epoch: group.Epoch}
			commands = append(commands, cluster.Command{GroupStarted: started})
		}
	}
	return commands
}

// measureEnd records in ended how long the group has been down.
func (c *Controller) measureEnd(ended *cluster.GroupEnded) {
	state := c.cfg.Cluster.State()
	group := state.FailoverGroup(ended.Name)
	if group == nil {
		return
	}

	c.mu.Lock()
	last := c.lastSeenRunning[ended.Name]
	term := c.term
	c.mu.Unlock()

	ranUnderThisLeader := last.term == term && last.epoch == ended.Epoch
	if !ranUnderThisLeader {
		// This leader never saw the group run, so it uses the time since the former leader last
		// served. If the holder's loss caused the election, both outages began together. Otherwise
		// that time is only a lower bound.
		former, since := c.cfg.Timeline.FormerLeader()
		ended.Down = since
		unrelatedElection := former != group.Holder && len(state.Nodes) > 2
		ended.AtLeast = former == 0 || unrelatedElection
		return
	}

	ended.Down = time.Duration(c.cfg.Clock.MonotonicNS()) - last.at

	// If the whole machine fell silent, Raft's heartbeats date that more precisely.
	silence := c.cfg.Timeline.Silence(group.Holder)
	silentSoonAfterReport := silence > 0 && silence < ended.Down && ended.Down-silence < reportGap
	if ended.How != cluster.EndingStopped && silentSoonAfterReport {
		ended.Down = silence
	}
}
