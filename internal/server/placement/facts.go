package placement

import (
	"slices"
	"time"

	"holdfast/internal/base/lists"
	"holdfast/internal/base/resources"
	"holdfast/internal/cluster"
	"holdfast/internal/network/reach"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/peerreport"
)

// unknownLinks is the value of Member.Links for a member that has not reported its connectivity.
const unknownLinks = -1

// Member is the leader's view of a volume member.
type Member struct {
	Node    uint64
	Reasons Reasons
	// Match is the last index that is known to be in the member's log.
	Match uint64
	// Applied is the last index that the member is known to have applied.
	Applied uint64
	// Links is the number of other members with which this member has two-way connectivity, or -1
	// if unknown.
	Links int
	// View is the member's view of the clients' network, or nil if it is unknown.
	View *reach.View

	// missesNetwork is set if the member cannot reach an additional network, whether or not the
	// leader can.
	missesNetwork bool
	// diskDistrusted is as in core.PeerStatus.
	diskDistrusted bool
	// count is peerreport.Report.Count.
	count uint64
	// cpuLimit and cpuAvailable are as in resources.CPUShare.
	cpuLimit, cpuAvailable float64
}

// Facts is a snapshot of a volume leader's knowledge.
type Facts struct {
	Now    time.Time
	Term   uint64
	State  *cluster.State
	Volume *cluster.Volume
	Leader Member
	// Others lists the other members in the volume's order of preference.
	Others []Member
	// Network is the leader's view of the client network. It is nil until the first check.
	Network *reach.Observation
	// Stall describes the requests that are waiting at the leader.
	Stall serving.Stall
	// Commit is the index of the last committed entry.
	Commit uint64
	// Allowance is how much longer than by default a live member may be silent at present.
	Allowance time.Duration
	// CPU is the share of the leader's process, and Stalled its total of pace.Meter.Stalled.
	CPU     resources.CPUShare
	Stalled time.Duration
}

// Gather assesses the members of a volume from the cluster state, the leader's own report, and the
// leader's Raft status. The caller adds Network and the fields that follow it, except Commit.
func Gather(
	now time.Time, state *cluster.State, vol *cluster.Volume, own *peerreport.Report, status *core.Status,
) *Facts {
	facts := &Facts{Now: now, Term: status.Term, State: state, Volume: vol, Commit: status.Commit}
	facts.Leader = facts.member(status.ID.Node(), own)
	facts.Leader.Applied = status.Applied

	peers := status.Peers
	nodes := make([]uint64, len(peers))
	for i := range peers {
		nodes[i] = peers[i].ID.Node()
	}

	// Ranked sorts by the volume's preference. Each node is listed only once.
	ranked := slices.Compact(state.Ranked(vol.Resource(), nodes))
	for _, node := range ranked {
		peer := &peers[slices.Index(nodes, node)]
		facts.Others = append(facts.Others, facts.peer(peer))
	}
	return facts
}

// member assesses a node by its configuration and by its own report.
func (f *Facts) member(node uint64, report *peerreport.Report) Member {
	// Reaches is one more than the number of links, so its zero value becomes unknownLinks.
	member := Member{Node: node, Reasons: Reasons(report.Obstacles) & obstacles, Links: int(report.Reaches) - 1}

	member.count = report.Count
	member.cpuLimit = float64(report.CPULimit) / 1000
	member.cpuAvailable = float64(report.CPUAvailable) / 1000

	configured := f.State.Node(node)
	if configured == nil || configured.Leaving || !slices.Contains(f.Volume.Members, node) {
		member.Reasons |= Leaving
	}
	if configured != nil && configured.Standby {
		member.Reasons |= Standby
	}

	if report.Damaged {
		member.Reasons |= Damaged
	}
	if report.Missing > 0 {
		member.Reasons |= Incomplete
	}
	if slices.Contains(f.Volume.Rebuild, node) {
		member.Reasons |= Rebuilding
	}

	if view, ok := reach.DecodeView([]byte(report.View)); ok {
		member.View = &view
	}
	return member
}

// peer assesses a member other than the leader.
func (f *Facts) peer(status *core.PeerStatus) Member {
	node := status.ID.Node()
	switch {
	case durable.IsWitness(node):
		return Member{Node: node, Reasons: Witness, Links: unknownLinks}
	case !status.Active: // its last report is stale
		return Member{Node: node, Reasons: Silent, Links: unknownLinks}
	}

	report, _ := peerreport.Decode(status.Report) // empty if there is none yet
	// A member that is not Ready, as during a snapshot, gets the stronger reason CatchingUp below.
	if status.Incomplete || (status.Ready && !status.Complete) {
		// Raft's view is more recent than the report. Any missing byte makes the member Incomplete.
		report.Missing = max(report.Missing, 1)
	}
	member := f.member(node, &report)
	member.Match = status.Match
	member.Applied = status.Applied
	member.diskDistrusted = status.DiskDistrusted

	// A partial view of the networks counts against a member only if the leader does better.
	member.missesNetwork = member.Reasons&Partial != 0
	if f.Leader.Reasons&Partial != 0 {
		member.Reasons &^= Partial
	}

	switch {
	case status.DiskHangs:
		member.Reasons |= DiskHangs
	case !status.Ready:
		member.Reasons |= CatchingUp
	case !status.InSync:
		member.Reasons |= Lagging
	}
	return member
}

// MarkOutdated gives the reason Outdated to the members whose cluster state has a Count below due.
// A member of an older release reports none, and is not marked.
func (f *Facts) MarkOutdated(due uint64) {
	mark := func(member *Member) {
		if member.count != 0 && member.count < due {
			member.Reasons |= Outdated
		}
	}

	mark(&f.Leader)
	for i := range f.Others {
		mark(&f.Others[i])
	}
}

// Other returns the member on the given node, or nil if there is none or it is the leader.
func (f *Facts) Other(node uint64) *Member {
	return lists.Find(f.Others, func(m *Member) bool { return m.Node == node })
}

// candidates returns the other members whose reasons are all tolerated.
func (f *Facts) candidates(tolerated Reasons) []Member {
	return slices.DeleteFunc(slices.Clone(f.Others), func(m Member) bool { return !m.Reasons.within(tolerated) })
}

// betterConnected reports whether m is eligible to lead and reaches more peers than the leader
// does. Such a member could replicate writes to peers that the leader cannot.
func (f *Facts) betterConnected(m Member) bool {
	return m.Reasons == 0 && f.Leader.Links > unknownLinks && m.Links > f.Leader.Links
}

// hasMoreCPU reports whether m is eligible to lead, and could give the volume at least twice the
// CPU that the leader gets. That a follower keeps time proves nothing, because it has no clients.
func (f *Facts) hasMoreCPU(m Member) bool {
	switch {
	case m.Reasons != 0 || m.cpuLimit == 0 || f.CPU.Limit == 0:
		return false
	case f.CPU.Throttled:
		// Bursts can exhaust a quota that is far above the average use.
		return m.cpuLimit >= 2*f.CPU.Limit && m.cpuAvailable >= 2*f.CPU.Used
	}
	return m.cpuAvailable >= 2*f.CPU.Used
}
