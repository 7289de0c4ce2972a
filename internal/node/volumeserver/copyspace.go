package volumeserver

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/capacity"
	"holdfast/internal/node/peerreport"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
)

const (
	// spaceAsk is how often a node that has no part in a volume's group yet is asked for its room,
	// and spaceForget how long what was found counts.
	spaceAsk    = 2 * time.Second
	spaceForget = 10 * time.Second
	// askPatience is how long it may take to answer.
	askPatience = 800 * time.Millisecond
	// spacePatience is how long a snapshot waits for room at its receiver before that counts as an
	// attempt that failed, and spacePoll how often the leader looks.
	spacePatience = 30 * time.Second
	spacePoll     = 500 * time.Millisecond
	// reportPatience is how long a member is waited for that has not reported yet, and reportPoll
	// how often the leader looks.
	reportPatience = 2 * time.Second
	reportPoll     = 20 * time.Millisecond
)

// fullNodes are the nodes that have no room for the copy that they should get, as the volume's
// leader sees it.
type fullNodes struct {
	mu    sync.Mutex
	nodes map[uint64]finding
	// sending: a snapshot waits for its receiver to have room. One at a time does, so that others
	// can be sent.
	sending sync.Mutex
}

// finding is what was found out about a node's room.
type finding struct {
	at  time.Time
	why string // "" if it has room, or nothing is known of it
}

// note remembers what was found out, and reports whether the node had room until now and has none
// any more.
func (c *fullNodes) note(node uint64, why string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	was := c.nodes[node]
	if c.nodes == nil {
		c.nodes = map[uint64]finding{}
	}
	c.nodes[node] = finding{at: time.Now(), why: why}
	return why != "" && (was.why == "" || time.Since(was.at) > spaceForget)
}

// get returns what was found out about a node; asked tells whether that was a moment ago.
func (c *fullNodes) get(node uint64) (why string, asked bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.nodes[node]
	age := time.Since(f.at)
	if age > spaceForget {
		return "", false
	}
	return f.why, age < spaceAsk
}

// list says of each node that has no room why that is so.
func (c *fullNodes) list(state *cluster.State) []api.Fault {
	c.mu.Lock()
	defer c.mu.Unlock()
	var all []api.Fault
	for node, f := range c.nodes {
		if f.why != "" && time.Since(f.at) < spaceForget {
			all = append(all, api.Fault{Kind: api.FaultNoRoom, Node: state.NodeName(node), Detail: f.why})
		}
	}
	return all
}

// lackingSpace says that a node has not enough room for a copy, and for a log as it is here unless
// it has begun its own; "" if it has.
func (s *Server) lackingSpace(free uint64, begun bool) string {
	used, _ := s.volume.Usage()
	rest := max(uint64(s.spec.Load().Reserve), capacity.KeptFree)
	with := ""
	if !begun {
		// It may get the log rather than a snapshot.
		l := s.wal.Stats()
		log := uint64(l.DiskBytes())
		rest, with = rest+log, fmt.Sprintf("its log, %s, ", capacity.Text(log))
	}
	if free >= used+rest {
		return ""
	}
	return fmt.Sprintf("%s are free, and a copy needs %s: what the volume uses, %s, %sand what stays free",
		capacity.Text(free), capacity.Text(used+rest), capacity.Text(used), with)
}

// lacksSpace says why a member's node has no room for the snapshot that it needs, "" if it has, or
// nothing is known of it.
func (s *Server) lacksSpace(p *replica.PeerStatus) string {
	r, ok := peerreport.Decode(p.Report)
	switch {
	case !ok || !p.Active:
		return ""
	case r.NoRoom:
		return fmt.Sprintf("what it was sent does not fit, %s are free now; it gets another try later", capacity.Text(r.Free))
	case p.Applied == 0:
		return s.lackingSpace(r.Free, true)
	}
	// What it has of the volume goes, bit by bit; how much that is nobody knows but itself, and it
	// stops in time.
	return s.lackingSpace(r.Total, true)
}

// askSpace asks a node that is not a member of the group yet whether it has room for a copy.
func (s *Server) askSpace(ctx context.Context, node uint64) string {
	c, err := s.host.Peer(node)
	if err != nil {
		return ""
	}
	limited, cancel := context.WithTimeout(ctx, askPatience)
	defer cancel()
	st, err := c.Status(limited, true)
	if err != nil {
		return "" // it is waited for, as a member that does not answer is
	}
	at := slices.IndexFunc(st.Volumes, func(v api.VolumeStatus) bool { return v.ID == s.number })
	lacks := ""
	if at >= 0 {
		if f := report.FaultAt(&st.Volumes[at], api.FaultNoRoom, st.Node); f != nil {
			lacks = f.Detail
		}
	}
	if at >= 0 && st.Volumes[at].Role != "none" && lacks != "" {
		return lacks
	}
	if at >= 0 && st.Volumes[at].Applied > 0 {
		return "" // it has been a member
	}
	if st.DiskTotalBytes > 0 {
		if why := s.lackingSpace(st.DiskFreeBytes, at >= 0 && st.Volumes[at].Role != "none"); why != "" {
			return why
		}
	}
	return lacks
}

// noteSpace notes what was found out about a node's room, and tells everybody when it has none.
func (s *Server) noteSpace(node uint64, why string) {
	if !s.fullNodes.note(node, why) {
		return
	}
	s.log.Warn("a node has too little room for its copy: it gets none before it has", "node", s.nodeName(node), "why", why)
	s.host.Note(cluster.Event{Kind: cluster.EventMember, Volume: s.name, Node: s.nodeName(node), Text: "no copy is begun on node " + s.nodeName(node) + ": " + why})
}

// membersWithSpace returns the members that the group can have now: those that are wanted, and,
// while nodes that are to come have no room for a copy, those that it has in their stead.
func (s *Server) membersWithSpace(ctx context.Context, st *replica.Status, want []replica.MemberID) []replica.MemberID {
	var lacking []replica.MemberID
	for _, id := range want {
		node := id.Node()
		if slices.Contains(st.Voters, id) || replica.IsWitness(node) || node == s.node.Number {
			continue
		}
		why, asked := s.fullNodes.get(node)
		// Of a learner that takes part the sending of the snapshot finds it out.
		for _, p := range st.Peers {
			if r, ok := peerreport.Decode(p.Report); ok && p.ID == id && p.Learner && p.Active && r.NoRoom {
				why = s.lacksSpace(&p)
				s.noteSpace(node, why)
			}
		}
		takesPart := slices.ContainsFunc(st.Peers, func(p replica.PeerStatus) bool { return p.ID == id && p.Active })
		if !asked && !takesPart {
			why = s.askSpace(ctx, node)
			s.noteSpace(node, why)
		}
		if why != "" {
			lacking = append(lacking, id)
		}
	}
	return withSpace(st.Voters, want, lacking)
}

// withSpace returns the members of want that are not lacking, and those of have that must stay
// because of that: all of them. Both are sorted, and so is the result.
func withSpace(have, want, lacking []replica.MemberID) []replica.MemberID {
	if len(lacking) == 0 {
		return want
	}
	var fit []replica.MemberID
	for _, id := range want {
		// A witness would be of no use yet: it stands beside two copies.
		if !slices.Contains(lacking, id) && (slices.Contains(have, id) || !replica.IsWitness(id.Node())) {
			fit = append(fit, id)
		}
	}
	nodes := replica.NodesOf(fit)
	for _, id := range have {
		if !slices.Contains(nodes, id.Node()) {
			fit = append(fit, id)
		}
	}
	slices.Sort(fit)
	return fit
}

// volumeLink is a volume's connection to the other nodes: it does not begin to send a copy where
// that has no room.
type volumeLink struct {
	groupLink
	s *Server
}

// OpenSnapshot implements replica.Transport.
func (l *volumeLink) OpenSnapshot(ctx context.Context, to replica.MemberID) (transport.Stream, error) {
	if err := l.s.awaitSpace(ctx, to); err != nil {
		return nil, err
	}
	return l.groupLink.OpenSnapshot(ctx, to)
}

// awaitSpace waits, for a while, until a member has room for a snapshot, while this node leads and
// it is a member.
func (s *Server) awaitSpace(ctx context.Context, to replica.MemberID) error {
	if replica.IsWitness(to.Node()) {
		return nil
	}
	end, waiting := time.Now().Add(spacePatience), false
	for {
		st := s.replica.Status()
		at := slices.IndexFunc(st.Peers, func(p replica.PeerStatus) bool { return p.ID == to })
		if at < 0 {
			return fmt.Errorf("%d is no member any more", to)
		}
		p := st.Peers[at]
		if len(p.Report) == 0 && time.Until(end) > spacePatience-reportPatience {
			// It has just started: its report is on its way.
			if wait.Pause(ctx, reportPoll); ctx.Err() != nil {
				return ctx.Err()
			}
			continue
		}
		why := s.lacksSpace(&p)
		s.noteSpace(to.Node(), why)
		if why == "" {
			return nil
		}
		s.kick() // one that has no vote yet need not be a member meanwhile
		if !waiting && !s.fullNodes.sending.TryLock() || st.Role != replica.RoleLeader || time.Now().After(end) {
			return fmt.Errorf("%w: %s", capacity.ErrNoSpace, why)
		}
		if !waiting {
			waiting = true
			defer s.fullNodes.sending.Unlock()
		}
		if wait.Pause(ctx, spacePoll); ctx.Err() != nil {
			return ctx.Err()
		}
	}
}
