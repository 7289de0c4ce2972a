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

// putReport replaces the report at the given index of State.Reports, which keeps its ID. If the
// index is negative, it adds a report with a new ID. It truncates long texts and lists.
func (c *change) putReport(index int, report Report) {
	report.Cause = clip(report.Cause)
	report.By = clip(report.By)
	report.Clients = report.Clients[:min(len(report.Clients), event.MaxClients)]
	report.Phases = report.Phases[:min(len(report.Phases), maxPhases)]

	if index >= 0 {
		report.ID = c.state.Reports[index].ID
		c.state.Reports[index] = report
		return
	}

	c.state.NextReport++
	report.ID = c.state.NextReport

	// A leader's report may arrive after that of its successor, so it is inserted before the same
	// volume's reports of later terms.
	position := slices.IndexFunc(c.state.Reports, func(other Report) bool {
		return other.VolumeID == report.VolumeID && other.Term > report.Term
	})
	if position < 0 {
		position = len(c.state.Reports)
	}
	c.state.Reports = slices.Insert(c.state.Reports, position, report)
	c.trimReports()
}

// trimReports drops reports until maxReports are left, or until none can be spared.
func (c *change) trimReports() {
	for len(c.state.Reports) > maxReports {
		victim := expendableReport(c.state)
		if victim < 0 {
			return
		}
		c.state.Reports = slices.Delete(c.state.Reports, victim, victim+1)
	}
}

// expendableReport returns the index of the report to drop first, or -1 if all must stay.
func expendableReport(state *State) int {
	counts := make(map[string]int)
	most := 0
	for i := range state.Reports {
		name := state.Reports[i].subject()
		counts[name]++
		most = max(most, counts[name])
	}

	// The subject with the most reports loses its oldest.
	if most > 1 {
		return slices.IndexFunc(state.Reports, func(r Report) bool { return counts[r.subject()] == most })
	}

	// Each subject has only one report, which stays for as long as the subject exists.
	subjectDeleted := func(r Report) bool {
		name := r.subject()
		return state.Volume(name) == nil && state.FailoverGroup(name) == nil
	}
	return slices.IndexFunc(state.Reports, subjectDeleted)
}

// recordTakeovers stores the reports of a node that has become the leader of volumes. A later
// report about the same term replaces the earlier one.
func (c *change) recordTakeovers(request *Takeovers) {
	for _, report := range request.Reports {
		volume := c.state.VolumeByID(report.VolumeID)
		if volume == nil {
			continue
		}
		report.Volume = volume.Spec.Name
		report.To = c.state.NodeName(request.Node)

		sameTakeover := func(other Report) bool {
			return other.VolumeID == report.VolumeID && other.Term == report.Term
		}
		if i := slices.IndexFunc(c.state.Reports, sameTakeover); i >= 0 {
			// The former leader is kept, because recordNewLeader may have had to fill it in.
			report.From = c.state.Reports[i].From
			c.putReport(i, report)
		} else {
			c.recordNewLeader(volume, request.Node, report)
		}
	}
}

// recordNewLeader records the first report of a replicated volume's leader.
func (c *change) recordNewLeader(volume *Volume, node uint64, report Report) {
	// A report that arrives after that of a later leader must not change LastLeader.
	if report.Term > volume.LastTerm {
		report.From = cmp.Or(report.From, c.state.NodeName(volume.LastLeader))
		volume.LastLeader = node
		volume.LastTerm = report.Term
	}
	if report.From == "" {
		return // the volume's first leader
	}

	c.putReport(-1 /* add */, report)
	if report.From != report.To {
		why := clip(report.Cause)
		if report.Planned {
			c.event(event.Move, report.To, report.Volume, "moved here from %s in %v: %s",
				report.From, report.Outage.Round(time.Millisecond), why)
		} else {
			c.event(event.Move, report.To, report.Volume, "took over from %s: %s", report.From, why)
			setSeverity(c, event.Warning)
		}
		c.setEventAuthor(report.By)
	}

	if report.Outage >= longOutage {
		c.event(event.Member, report.To, report.Volume, "is serving the volume, which had no leader for at least %v",
			report.Outage.Truncate(time.Second))
		setSeverity(c, event.Critical)
	}
}

// setEventAuthor names the user by as the author of the newest event. It does nothing if by is
// empty.
func (c *change) setEventAuthor(by string) {
	if by != "" {
		c.state.Events[len(c.state.Events)-1].By = clip(by)
	}
}

// Arriving reports whether the group has moved to its holder, and is not known to run there yet.
func (g *FailoverGroup) Arriving() bool {
	return g.IsAssigned() && g.Departure != nil && g.Departure.Epoch == g.Epoch
}

// planDeparture records why a group's holder is asked to stop it.
func (c *change) planDeparture(group *FailoverGroup, why string) {
	by := c.cmd.By
	if by == ByCluster {
		// If a user has put the holder in standby, the move is attributed to that user.
		by = ""
		if holder := c.state.Node(group.Holder); holder != nil {
			by = holder.StandbyBy
		}
	}
	group.Departure = &Report{Failover: event.Failover{Planned: true, Cause: clip(why), By: by}}
}

// recordDeparture begins the report of a move (FailoverGroup.Departure) when a group has stopped on
// its holder. A group that is not meant to start again gets none.
func (c *change) recordDeparture(group *FailoverGroup, ended *GroupEnded) {
	if group.Spec.Stopped || group.Deleted || group.Unmanaged {
		group.Departure = nil
		return
	}

	node := c.state.NodeName(group.Holder)
	if group.Arriving() {
		// The group stopped before it had started here, so the earlier outage continues. Only the
		// first failed start is added to the cause. The separator is part of the replicated format,
		// and must not be reworded.
		const then = "; then "
		report := *group.Departure
		if !strings.Contains(report.Cause, then) {
			report.Cause = clip(report.Cause + then + ended.cause(node))
		}
		group.Departure = &report
		return
	}

	// The reason for a requested stop remains the cause, unless a planned move went wrong.
	askedToStop := group.Departure != nil && group.Ending
	stoppedCleanly := ended.How == EndingStopped && ended.Failure == ""
	askedAfterFailure := askedToStop && !group.Departure.Planned
	stoppedAsAsked := askedToStop && stoppedCleanly

	var report Report
	if askedAfterFailure || stoppedAsAsked {
		report = *group.Departure
	} else {
		report.Cause = clip(ended.cause(node))
	}

	// A new cluster leader can only estimate ended.Down. The outage cannot have begun before the
	// holder was assigned.
	report.Outage = ended.Down
	if c.cmd.Time.After(group.Since) {
		report.Outage = min(ended.Down, c.cmd.Time.Sub(group.Since))
	}

	report.Group = group.Spec.Name
	report.From = node
	report.Time = c.cmd.Time.Add(-report.Outage)
	report.AtLeast = report.AtLeast || ended.AtLeast
	group.Departure = &report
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

// recordArrival adds the report for a group that has been assigned after a departure.
func (c *change) recordArrival(group *FailoverGroup) {
	if group.Departure != nil {
		c.setEventAuthor(group.Departure.By)
		if !group.Departure.Planned {
			setSeverity(c, event.Warning)
		}
		group.Departure = c.reportMove(group, true /* unfinished */)
	}
}

// reportMove stores the report of a group's move up to now, in place of any earlier version.
// unfinished means that the group is not known to run on its new holder yet. It returns the updated
// copy of group.Departure, which must not be nil.
func (c *change) reportMove(group *FailoverGroup, unfinished bool) *Report {
	report := *group.Departure
	// The epoch is 0 until the report has been stored once. Without a match, putReport adds it.
	earlier := slices.IndexFunc(c.state.Reports, func(other Report) bool {
		return report.Epoch != 0 && other.Epoch == report.Epoch
	})

	report.To = c.state.NodeName(group.Holder)
	report.Epoch = group.Epoch
	report.Unfinished = unfinished
	report.Outage = max(report.Outage, c.cmd.Time.Sub(report.Time)) // the clock may have been set back

	c.putReport(earlier, report)
	return &report
}

// groupStarted completes the report of a group's move. It ignores a command that is repeated, or
// that is about an earlier assignment.
func (c *change) groupStarted(started *GroupStarted) error {
	group, err := c.group(started.Name)
	if err != nil {
		return err
	}
	if group.Epoch != started.Epoch || !group.Arriving() {
		return nil
	}

	c.reportMove(group, false /* unfinished */)
	group.Departure = nil
	return nil
}
