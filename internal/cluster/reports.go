package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/internal/cluster/event"
)

// This file keeps the reports of failovers and moves. A replicated volume's new leader measures its
// own takeover. A failover group's report grows with the commands that move the group, and takes
// its length from their times.

// Report is a stored failover report.
type Report struct {
	event.Failover
	VolumeID uint32 `json:"volume_id,omitempty"`
	// Term is the term of the volume's new leader.
	Term uint64 `json:"term,omitempty"`
	// Epoch is the epoch in which the new node holds the failover group.
	Epoch uint64 `json:"epoch,omitempty"`
}

// Takeovers adds or updates the reports of a node that has started to serve volumes.
type Takeovers struct {
	Node    uint64   `json:"node"`
	Reports []Report `json:"reports"`
}

// GroupStarted reports that a failover group is running again after a move.
type GroupStarted struct {
	Name  string `json:"name"`
	Epoch uint64 `json:"epoch"`
}

// ByCluster is the Command.By of the commands with which the cluster moves failover groups.
const ByCluster = "cluster"

const (
	// maxReports is how many reports are kept, unless there are more volumes and groups than that.
	maxReports = 256
	// maxPhases and maxCauseBytes, with event.MaxClients, keep a report below about 3 KiB.
	maxPhases     = 16
	maxCauseBytes = 512
	// longOutage is the shortest outage that gets an event of its own. The event is needed because
	// no alert can be recorded while the cluster has no majority either.
	longOutage = 5 * time.Second
)

// subject names the volume or group that a report is about. They share one namespace.
func (r *Report) subject() string { return cmp.Or(r.Volume, r.Group) }

// clip shortens text that is stored in a report.
func clip(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), maxCauseBytes)], "")
}

// putReport replaces the report at index i, or adds a report if i is negative.
func (c *change) putReport(i int, r Report) {
	r.Cause, r.By = clip(r.Cause), clip(r.By)
	r.Clients = r.Clients[:min(len(r.Clients), event.MaxClients)]
	r.Phases = r.Phases[:min(len(r.Phases), maxPhases)]
	if i >= 0 {
		r.ID = c.state.Reports[i].ID
		c.state.Reports[i] = r
		return
	}
	c.state.NextReport++
	r.ID = c.state.NextReport
	// A leader's report may arrive after that of its successor.
	at := slices.IndexFunc(c.state.Reports, func(o Report) bool { return o.VolumeID == r.VolumeID && o.Term > r.Term })
	if at < 0 {
		at = len(c.state.Reports)
	}
	c.state.Reports = slices.Insert(c.state.Reports, at, r)
	c.trimReports()
}

// trimReports drops the oldest report of the subject that has the most. It never drops the only
// report of a subject that still exists.
func (c *change) trimReports() {
	for len(c.state.Reports) > maxReports {
		counts, most := make(map[string]int), 0
		for i := range c.state.Reports {
			name := c.state.Reports[i].subject()
			counts[name]++
			most = max(most, counts[name])
		}
		i := slices.IndexFunc(c.state.Reports, func(r Report) bool {
			name := r.subject()
			return counts[name] == most && (most > 1 || (c.state.Volume(name) == nil && c.state.FailoverGroup(name) == nil))
		})
		if i < 0 {
			return
		}
		c.state.Reports = slices.Delete(c.state.Reports, i, i+1)
	}
}

func (c *change) takeovers(t *Takeovers) {
	for _, r := range t.Reports {
		v := c.state.VolumeByID(r.VolumeID)
		if v == nil {
			continue
		}
		r.Volume, r.To = v.Spec.Name, c.state.NodeName(t.Node)
		if i := slices.IndexFunc(c.state.Reports, func(o Report) bool { return o.VolumeID == r.VolumeID && o.Term == r.Term }); i >= 0 {
			r.From = c.state.Reports[i].From
			c.putReport(i, r)
		} else {
			c.newLeader(v, t.Node, r)
		}
	}
}

// newLeader records the first report of a replicated volume's leader.
func (c *change) newLeader(v *Volume, node uint64, r Report) {
	if r.Term > v.LastTerm {
		r.From = cmp.Or(r.From, c.state.NodeName(v.LastLeader))
		v.LastLeader = node
		v.LastTerm = r.Term
	}
	if r.From == "" {
		return // the volume's first leader
	}
	c.putReport(-1, r)
	switch cause := clip(r.Cause); {
	case r.From == r.To:
	case r.Planned:
		c.event(event.Move, r.To, r.Volume, "moved here from %s in %v: %s", r.From, r.Outage.Round(time.Millisecond), cause)
		c.attribute(r.By)
	default:
		c.event(event.Move, r.To, r.Volume, "took over from %s: %s", r.From, cause)
		c.attribute(r.By)
	}
	if r.Outage >= longOutage {
		c.event(event.Member, r.To, r.Volume, "is serving the volume, which had no leader for at least %v", r.Outage.Truncate(time.Second))
	}
}

// attribute names a user, if there is one, as the author of the last event.
func (c *change) attribute(by string) {
	if by != "" {
		c.state.Events[len(c.state.Events)-1].By = clip(by)
	}
}

// Arriving reports whether the group has moved to its holder, and is not known to run there yet.
func (g *FailoverGroup) Arriving() bool {
	return g.Holder != 0 && g.Departure != nil && g.Departure.Epoch == g.Epoch
}

// planDeparture records why a group's holder is asked to stop it.
func (c *change) planDeparture(g *FailoverGroup, why string) {
	by := c.cmd.By
	if by == ByCluster {
		by = ""
		if n := c.state.Node(g.Holder); n != nil {
			by = n.StandbyBy
		}
	}
	g.Departure = &Report{Failover: event.Failover{Planned: true, Cause: clip(why), By: by}}
}

// depart records that a group has stopped on its holder.
func (c *change) depart(g *FailoverGroup, e *GroupEnded) {
	node := c.state.NodeName(g.Holder)
	var r Report
	switch {
	case g.Spec.Stopped || g.Deleted || g.Unmanaged:
		g.Departure = nil
		return
	case g.Arriving():
		// The outage continues. Only the first failed start is named. The separator is part of the
		// replicated format, and must not be reworded.
		const then = "; then "
		if r = *g.Departure; !strings.Contains(r.Cause, then) {
			r.Cause = clip(r.Cause + then + e.cause(node))
		}
		g.Departure = &r
		return
	case g.Departure != nil && g.Ending && (!g.Departure.Planned || (e.How == EndingStopped && e.Failure == "")):
		// A failure remains the cause, however the group was then ended.
		r = *g.Departure
	default:
		r.Cause = clip(e.cause(node))
	}
	// A new leader may date the outage before the assignment, which cannot be.
	r.Outage = e.Down
	if c.cmd.Time.After(g.Since) {
		r.Outage = min(e.Down, c.cmd.Time.Sub(g.Since))
	}
	r.Group, r.From, r.Time, r.AtLeast = g.Spec.Name, node, c.cmd.Time.Add(-r.Outage), r.AtLeast || e.AtLeast
	g.Departure = &r
}

// cause describes why a group has stopped on a node that was not asked to stop it.
func (e *GroupEnded) cause(node string) string {
	switch {
	case e.Failure != "":
		return fmt.Sprintf("the group failed on node %s: %s", node, e.Failure)
	case e.How == EndingStopped:
		return fmt.Sprintf("node %s lost contact with the cluster, or its holdfast-groups.service was stopped", node)
	case e.How == EndingFenced:
		return fmt.Sprintf("node %s stopped responding and was fenced", node)
	case e.How == EndingConfirmed:
		return fmt.Sprintf("node %s stopped responding, and an administrator confirmed that it is off", node)
	}
	return fmt.Sprintf("node %s stopped responding", node)
}

// arrive adds the report for a group that has been assigned after a departure.
func (c *change) arrive(g *FailoverGroup) {
	if g.Departure != nil {
		c.attribute(g.Departure.By)
		g.Departure = c.reportMove(g, true)
	}
}

// reportMove stores the report of a group's move up to now, in place of any earlier version.
func (c *change) reportMove(g *FailoverGroup, unfinished bool) *Report {
	r := *g.Departure
	i := slices.IndexFunc(c.state.Reports, func(o Report) bool { return r.Epoch != 0 && o.Epoch == r.Epoch })
	r.To = c.state.NodeName(g.Holder)
	r.Epoch = g.Epoch
	r.Unfinished = unfinished
	r.Outage = max(r.Outage, c.cmd.Time.Sub(r.Time)) // the clock may have been set back
	c.putReport(i, r)
	return &r
}

func (c *change) groupStarted(s *GroupStarted) error {
	g, err := c.group(s.Name)
	if err != nil || g.Epoch != s.Epoch || !g.Arriving() {
		return err
	}
	c.reportMove(g, false)
	g.Departure = nil
	return nil
}
