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
// own takeover. A failover group's report grows with the commands that move the group, and the
// group's volumes then complete their copies of it. All durations arrive in commands, because the
// nodes' wall clocks differ.

// Report is a stored failover report.
type Report struct {
	event.Failover
	VolumeID uint32 `json:"volume_id,omitempty"`
	// Term is the term of the volume's new leader, or 0 if that has not reported yet.
	Term uint64 `json:"term,omitempty"`
	// Epoch is the epoch in which the new node holds the failover group.
	Epoch uint64 `json:"epoch,omitempty"`
}

// Takeovers adds or updates the reports of a node that has started to serve volumes.
type Takeovers struct {
	Node    uint64   `json:"node"`
	Reports []Report `json:"reports"`
}

// Departure is a move of a failover group that has begun, and whose next holder has not started the
// group yet. It is immutable.
type Departure struct {
	Report event.Failover `json:"report"`
	// Epoch is the epoch of the group's latest assignment since the move began, or 0.
	Epoch uint64 `json:"epoch,omitempty"`
}

// GroupStarted reports that a failover group is running again after a Departure.
type GroupStarted struct {
	Name  string        `json:"name"`
	Epoch uint64        `json:"epoch"`
	Took  time.Duration `json:"took_ns"` // since the assignment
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
	at := slices.IndexFunc(c.state.Reports, func(o Report) bool { return r.Epoch == 0 && o.VolumeID == r.VolumeID && o.Term > r.Term })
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
			return counts[name] == most && (most > 1 || c.state.Volume(name) == nil && c.state.FailoverGroup(name) == nil)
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
		i := slices.IndexFunc(c.state.Reports, func(o Report) bool {
			return o.VolumeID == r.VolumeID && o.Epoch == r.Epoch && (r.Epoch != 0 || o.Term == r.Term)
		})
		switch {
		case i >= 0:
			r.From = c.state.Reports[i].From
			c.putReport(i, r)
		case r.Epoch == 0:
			c.newLeader(v, t.Node, r)
		}
	}
}

// newLeader records the first report of a replicated volume's leader.
func (c *change) newLeader(v *Volume, node uint64, r Report) {
	if r.Term > v.LastTerm {
		r.From = cmp.Or(r.From, c.state.NodeName(v.LastLeader))
		v.LastLeader, v.LastTerm = node, r.Term
	}
	if r.From == "" {
		return // the volume's first leader
	}
	c.putReport(-1, r)
	switch cause := clip(r.Cause); {
	case r.From == r.To:
	case r.Planned:
		c.event(EventMove, r.To, r.Volume, "moved here from %s in %v: %s", r.From, r.Outage.Round(time.Millisecond), cause)
		c.attribute(r.By)
	default:
		c.event(EventMove, r.To, r.Volume, "took over from %s: %s", r.From, cause)
		c.attribute(r.By)
	}
	if r.Outage >= longOutage {
		c.event(EventMember, r.To, r.Volume, "is serving the volume, which had no leader for at least %v", r.Outage.Truncate(time.Second))
	}
}

// attribute names a user, if there is one, as the author of the last event.
func (c *change) attribute(by string) {
	if by != "" {
		c.state.Events[len(c.state.Events)-1].By = clip(by)
	}
}

// AwaitedReport returns the report that a volume on a failover group's storage is to complete on
// the group's holder, or nil if there is none.
func (s *State) AwaitedReport(v *Volume) *Report {
	g := s.FailoverGroup(v.Spec.Group)
	for i := range s.Reports {
		if r := &s.Reports[i]; g != nil && r.VolumeID == v.ID && r.Epoch == g.Epoch && r.Term == 0 {
			return r
		}
	}
	return nil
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
	g.Departure = &Departure{Report: event.Failover{Planned: true, Cause: clip(why), By: by}}
}

// depart records that a group has stopped on its holder.
func (c *change) depart(g *FailoverGroup, e *GroupEnded) {
	node := c.state.NodeName(g.Holder)
	var d Departure
	switch {
	case g.Spec.Stopped || g.Deleted || g.Unmanaged:
		g.Departure = nil
		return
	case g.Arriving():
		// The outage continues. Further failed starts are added to the first.
		d = *g.Departure
		took := e.Held
		if i := slices.IndexFunc(d.Report.Phases, func(p event.FailoverPhase) bool { return p.Name == event.PhaseFailedStart }); i >= 0 {
			for _, p := range d.Report.Phases[i:] {
				d.Report.Outage -= p.Took
				took += p.Took
			}
			d.Report.Phases = d.Report.Phases[:i]
		} else {
			d.Report.Cause = clip(d.Report.Cause + "; then " + e.cause(node))
		}
		d.Report.Extend(event.PhaseFailedStart, took)
		g.Departure = &d
		return
	case g.Departure != nil && g.Ending && (!g.Departure.Report.Planned || e.How == EndingStopped && e.Failure == ""):
		// A failure remains the cause, however the group was then ended.
		d = *g.Departure
	default:
		d.Report.Cause = clip(e.cause(node))
	}
	r := &d.Report
	r.Group, r.From, r.Time, r.AtLeast, r.Unfinished = g.Spec.Name, node, c.cmd.Time.Add(-e.Down), r.AtLeast || e.AtLeast, true
	last := map[Ending]string{EndingStopped: event.PhaseStop, EndingExpired: event.PhaseLease, EndingFenced: event.PhaseFencing, EndingConfirmed: event.PhaseConfirmation}[e.How]
	if e.How == EndingExpired && !g.Shared && g.WatchdogTimeout != 0 {
		last = event.PhaseWatchdog
	}
	if lease := c.state.Lease(g); last != event.PhaseStop && last != event.PhaseLease && e.Down > lease {
		r.Extend(event.PhaseLease, lease)
	}
	r.Extend(last, e.Down-r.Outage)
	g.Departure = &d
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

// arrive adds the reports for a group that has been assigned after a departure: one for each of its
// volumes, or one for the group if it has none. They replace the reports of a failed start.
func (c *change) arrive(g *FailoverGroup, waited time.Duration) {
	if g.Departure == nil {
		return
	}
	failed, d := g.Departure.Epoch, Departure{Report: g.Departure.Report, Epoch: g.Epoch}
	d.Report.To = c.state.NodeName(g.Holder)
	d.Report.Extend(event.PhaseAssignment, waited)
	g.Departure = &d
	c.attribute(d.Report.By)
	put := func(id uint32, name string) {
		r := Report{Failover: d.Report, VolumeID: id, Epoch: g.Epoch}
		r.Volume = name
		c.putReport(slices.IndexFunc(c.state.Reports, func(o Report) bool { return failed != 0 && o.Epoch == failed && o.VolumeID == id }), r)
	}
	alone := true
	for i := range c.state.Volumes {
		if v := &c.state.Volumes[i]; v.Spec.Group == g.Spec.Name && v.Begun {
			put(v.ID, v.Spec.Name)
			alone = false
		}
	}
	if alone {
		put(0, "")
	}
}

func (c *change) groupStarted(s *GroupStarted) error {
	g, err := c.group(s.Name)
	if err != nil || g.Epoch != s.Epoch || !g.Arriving() {
		return err
	}
	g.Departure = nil
	if i := slices.IndexFunc(c.state.Reports, func(r Report) bool { return r.Epoch == s.Epoch && r.VolumeID == 0 }); i >= 0 {
		c.state.Reports[i].Extend(event.PhaseStart, s.Took)
		c.state.Reports[i].Unfinished = false
	}
	return nil
}
