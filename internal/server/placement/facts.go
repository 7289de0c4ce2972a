package placement

import (
	"slices"
	"time"

	"holdfast/internal/base/lists"
	"holdfast/internal/cluster"
	"holdfast/internal/network/reach"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/peerreport"
)

// Member is the leader's view of a volume member.
type Member struct {
	Node    uint64
	Reasons Reasons
	// Match is the last index that is known to be in the member's log.
	Match uint64
	// Links is the number of other members with which this member has two-way connectivity, or -1
	// if unknown.
	Links int
	// View is the member's view of the clients' network, or nil if it is unknown.
	View *reach.View

	// partial is set if the member cannot reach an additional network, whether or not the leader
	// can.
	partial bool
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
}

// Gather assesses the members of volume v from the cluster state, the leader's own report, and the
// leader's Raft status. The caller adds Network and Stall.
func Gather(now time.Time, state *cluster.State, v *cluster.Volume, own *peerreport.Report, st *core.Status) *Facts {
	f := &Facts{Now: now, Term: st.Term, State: state, Volume: v}
	peers := st.Peers
	f.Leader = f.member(st.ID.Node(), own)
	nodes := make([]uint64, len(peers))
	for i := range peers {
		nodes[i] = peers[i].ID.Node()
	}
	for _, node := range slices.Compact(state.Ranked(v.Resource(), nodes)) {
		f.Others = append(f.Others, f.peer(&peers[slices.Index(nodes, node)]))
	}
	return f
}

// member assesses a node by its configuration and by its own report.
func (f *Facts) member(node uint64, r *peerreport.Report) Member {
	m := Member{Node: node, Reasons: Reasons(r.Obstacles) & obstacles, Links: int(r.Reaches) - 1}
	n := f.State.Node(node)
	if n == nil || n.Leaving || !slices.Contains(f.Volume.Members, node) {
		m.Reasons |= Leaving
	}
	if n != nil && n.Standby {
		m.Reasons |= Standby
	}
	if r.Damaged {
		m.Reasons |= Damaged
	}
	if r.Missing > 0 {
		m.Reasons |= Incomplete
	}
	if slices.Contains(f.Volume.Rebuild, node) {
		m.Reasons |= Rebuilding
	}
	if view, ok := reach.DecodeView([]byte(r.View)); ok {
		m.View = &view
	}
	return m
}

// peer assesses a member other than the leader.
func (f *Facts) peer(p *core.PeerStatus) Member {
	node := p.ID.Node()
	switch {
	case durable.IsWitness(node):
		return Member{Node: node, Reasons: Witness, Links: -1}
	case !p.Active: // its last report is stale
		return Member{Node: node, Reasons: Silent, Links: -1}
	}
	report, _ := peerreport.Decode(p.Report)
	if p.Incomplete { // the flag is more recent than the report
		report.Missing = max(report.Missing, 1)
	}
	m := f.member(node, &report)
	m.Match = p.Match
	m.partial = m.Reasons&Partial != 0
	m.Reasons &^= f.Leader.Reasons & Partial
	switch {
	case p.DiskHangs:
		m.Reasons |= DiskHangs
	case !p.Ready:
		m.Reasons |= CatchingUp
	case !p.InSync:
		m.Reasons |= Lagging
	}
	return m
}

// Other returns the member on the given node, or nil if there is none or it is the leader.
func (f *Facts) Other(node uint64) *Member {
	return lists.Find(f.Others, func(m *Member) bool { return m.Node == node })
}

// candidates returns the other members whose reasons are all tolerated.
func (f *Facts) candidates(tolerated Reasons) []Member {
	return slices.DeleteFunc(slices.Clone(f.Others), func(m Member) bool { return m.Reasons&^tolerated != 0 })
}

// betterConnected reports whether m is eligible to lead and reaches more peers than the leader
// does. Such a member could replicate writes to peers that the leader cannot.
func (f *Facts) betterConnected(m Member) bool {
	return m.Reasons == 0 && f.Leader.Links >= 0 && m.Links > f.Leader.Links
}
