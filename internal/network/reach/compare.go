package reach

import (
	"cmp"
	"net/netip"
	"slices"
)

// Clients describes whether the leader receives traffic from clients, which is the surest sign that
// they can reach it.
type Clients uint8

// The values of Clients.
const (
	// NoClients means that no client is connected.
	NoClients Clients = iota
	// ClientsAsked means that the clients were just probed, as far as the kernel allows, and still
	// have time to respond.
	ClientsAsked
	// ClientsHeard means that a client recently sent something.
	ClientsHeard
	// ClientsSilent means that no connected client is sending anything.
	ClientsSilent
	// ClientsBlocked means that the clients are silent although their machines respond, which is
	// typical of a firewall.
	ClientsBlocked
)

// Leader is the leader's view of its own state.
type Leader struct {
	// CannotServe means that the leader cannot serve even the clients that reach it, because
	// another program has the port.
	CannotServe bool
	// Up reports whether its client-facing interface exists and has a link.
	Up bool
	// Partial means that it reaches clients, but not in every network in which the volume has an
	// address.
	Partial bool
	Clients Clients
	Paths   Paths
	Own     []ID
	// Reached lists the addresses that responded recently, and Lost the addresses that have not
	// responded for a while. Addresses in between are in neither list.
	Reached, Doubtful, Lost []ID
	// Required lists the addresses that an administrator requires the leader to reach, regardless
	// of which other members reach them.
	Required []ID
	// Contested means that another machine also has the leader's address, and would conflict with
	// the next leader too.
	Contested bool
	// Settled means that the leader has served long enough for other members to tell whether its
	// address responds.
	Settled bool
}

// Member is the leader's view of another member of the volume.
type Member struct {
	Node uint64
	// Eligible means that the member could take over now and serve clients.
	Eligible bool
	// Partial has the same meaning as in Leader.
	Partial bool
	// View is the member's report. Known is set if there is a report.
	View  View
	Known bool
}

// Reason is the reason why leadership should move.
type Reason uint8

// The values of Reason.
const (
	Stay         Reason = iota
	CannotServe         // the leader cannot serve clients
	NoCarrier           // its client-facing interface has no link, or is gone
	CutOff              // it cannot reach machines on the client network that another member reaches
	Unresponsive        // its address responds to no other member, and no client traffic arrives
	Incomplete          // it does not reach all client networks, but another member does
	BrokenPath          // full-size packets do not pass between it and clients, but do for another member
	Blocked             // nothing arrives on the connections of clients whose machines respond
)

// Observation holds the leader's findings about the client network.
type Observation struct {
	Leader
	// Obstacles describes why the leader cannot serve, and Path describes the problem on the path
	// to its clients. Each is empty if there is no such problem.
	Obstacles, Path string
}

// Describe explains why leadership should move away from the named node, which serves the address.
func (o *Observation) Describe(why Reason, node string, address netip.AddrPort) string {
	switch why {
	case CutOff:
		return "node " + node + " is cut off from the clients' network"
	case BrokenPath:
		return cmp.Or(o.Path, "full-size packets do not pass between node "+node+" and clients")
	case Blocked:
		return DescribeBlocked(node)
	case Unresponsive:
		return "clients got no response from " + address.String() + " on node " + node
	}
	return o.Obstacles
}

// DescribeBlocked describes ClientsBlocked on the named node.
func DescribeBlocked(node string) string {
	return "nothing arrives at node " + node + " on client connections, although the client machines respond"
}

// Compare returns the members that clients can reach better than the leader, and the reason.
// Members that reach the most machines come first; ties keep their order. The reason is Stay if
// there is no such member.
func Compare(l *Leader, others []Member) (better []uint64, why Reason) {
	eligible := slices.DeleteFunc(slices.Clone(others), func(m Member) bool { return !m.Eligible || !m.Known || !m.View.Up })
	switch {
	case len(eligible) == 0:
		return nil, Stay
	case l.CannotServe:
		return sortByReach(eligible), CannotServe
	case !l.Up:
		return sortByReach(eligible), NoCarrier
	case len(l.lostRequired(eligible)) > 0:
		return sortByReach(l.lostRequired(eligible)), CutOff
	case l.Partial && len(complete(eligible)) > 0:
		return sortByReach(complete(eligible)), Incomplete
	case l.Clients == ClientsHeard || l.Clients == ClientsAsked:
		return l.compareClientPaths(eligible)
	}
	if further := slices.DeleteFunc(slices.Clone(eligible), func(m Member) bool { return !l.surpassedBy(&m.View) }); len(further) > 0 {
		return sortByReach(further), CutOff
	}
	if l.Settled && !l.Contested && l.unresponsive(others) {
		seeing := slices.DeleteFunc(eligible, func(m Member) bool { return !l.sharedWith(&m.View) })
		return sortByReach(seeing), Unresponsive
	}
	return l.compareClientPaths(eligible)
}

// compareClientPaths checks for problems that show only in traffic with clients, when the leader
// looks healthy to the other members.
func (l *Leader) compareClientPaths(eligible []Member) (better []uint64, why Reason) {
	if clearer := slices.DeleteFunc(slices.Clone(eligible), func(m Member) bool { return !l.Paths.surpassedBy(m.View.Paths) }); len(clearer) > 0 {
		return sortByReach(clearer), BrokenPath
	}
	seeing := slices.DeleteFunc(eligible, func(m Member) bool { return !l.sharedWith(&m.View) })
	if l.Clients == ClientsBlocked && !l.Contested && len(seeing) > 0 {
		return sortByReach(seeing), Blocked
	}
	return nil, Stay
}

// complete returns the members that reach all client networks.
func complete(members []Member) []Member {
	return slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m.Partial })
}

// sortByReach sorts members by the number of machines that they reach, and returns their node IDs.
func sortByReach(members []Member) []uint64 {
	slices.SortStableFunc(members, func(a, b Member) int { return len(b.View.Reached) - len(a.View.Reached) })
	nodes := make([]uint64, len(members))
	for i := range members {
		nodes[i] = members[i].Node
	}
	return nodes
}

// surpassedBy reports whether a member reaches everything that the leader reaches, plus an address
// that the leader has lost. Their own addresses do not count, because losing each other does not
// show which of the two is cut off.
func (l *Leader) surpassedBy(v *View) bool {
	counts := func(id ID) bool { return !slices.Contains(v.Own, id) && !slices.Contains(l.Own, id) }
	for _, ids := range [][]ID{l.Reached, l.Doubtful} {
		if slices.ContainsFunc(ids, func(id ID) bool { return counts(id) && !slices.Contains(v.Reached, id) }) {
			return false
		}
	}
	return slices.ContainsFunc(l.Lost, func(id ID) bool { return counts(id) && slices.Contains(v.Reached, id) })
}

// lostRequired returns the members that reach all required addresses, if the leader has lost any of
// these addresses.
func (l *Leader) lostRequired(eligible []Member) []Member {
	if !slices.ContainsFunc(l.Required, func(id ID) bool { return slices.Contains(l.Lost, id) }) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(eligible), func(m Member) bool {
		return slices.ContainsFunc(l.Required, func(id ID) bool { return !slices.Contains(m.View.Reached, id) })
	})
}

// sharedWith reports whether a member and the leader reach a common machine, which shows that they
// are on the same network.
func (l *Leader) sharedWith(v *View) bool {
	return slices.ContainsFunc(l.Reached, func(id ID) bool {
		return !slices.Contains(v.Own, id) && !slices.Contains(l.Own, id) && slices.Contains(v.Reached, id)
	})
}

// unresponsive reports whether the leader's address does not respond although nothing else is
// wrong, as with a firewall. All members on the leader's network must agree. A single member is
// trusted only if the clients are also silent.
func (l *Leader) unresponsive(others []Member) bool {
	silent := 0
	for i := range others {
		switch m := &others[i]; {
		case !m.Known || !m.View.Up || !l.sharedWith(&m.View):
		case m.View.Answer == Silent && m.Eligible:
			silent++
		case m.View.Answer != Silent:
			return false
		}
	}
	return silent > 1 || silent == 1 && l.Clients >= ClientsSilent
}
