package reach

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
)

// Clients describes whether the leader receives traffic from clients, which is the surest sign that
// they can reach it.
type Clients uint8

// The values of Clients.
const (
	// NoClients means that no client is connected.
	NoClients Clients = iota
	// ClientsAsked means that the clients were just probed (if the kernel supports that) and still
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
	// Up reports whether the leader's client-facing interface exists and has a link.
	Up bool
	// Partial means that the leader reaches clients in only some of the networks in which the
	// volume has an address.
	Partial bool
	Clients Clients
	Paths   Paths
	Own     []ID
	// Reached lists the addresses that responded recently, and Lost lists the addresses that have
	// not responded for a while. Doubtful lists the addresses in between.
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
	// Partial means that the member reaches only some of the volume's client networks.
	Partial bool
	// View is the member's report. Known is set if there is a report.
	View  View
	Known bool
}

// Reason explains why leadership should move.
type Reason uint8

// The values of Reason.
const (
	Stay         Reason = iota
	CannotServe         // the leader cannot serve clients
	NoCarrier           // the leader's client-facing interface has no link, or is gone
	CutOff              // another member reaches machines on the client network that the leader cannot
	Unresponsive        // no other member gets a response from the volume's address, and no client traffic arrives
	Incomplete          // another member reaches all client networks, but the leader does not
	BrokenPath          // full-size packets pass between the clients and another member, but not the leader
	Blocked             // the client machines respond, but no data arrives on their connections
)

// Observation holds the leader's findings about the client network.
type Observation struct {
	Leader
	// Obstacles describes why the leader cannot serve, and Path describes the problem on the path
	// to its clients. Each is empty if there is no such problem.
	Obstacles, Path string
	// Silent lists the client machines that respond although their connections do not.
	Silent []netip.Addr
}

// Describe explains why leadership should move away from node, the current leader, which serves the
// volume at address.
func (o *Observation) Describe(why Reason, node string, address netip.AddrPort) string {
	switch why {
	case CutOff:
		return "node " + node + " is cut off from the clients' network"
	case BrokenPath:
		return cmp.Or(o.Path, "full-size packets do not pass between node "+node+" and clients")
	case Blocked:
		return DescribeBlocked(node, o.Silent)
	case Unresponsive:
		return "clients got no response from " + address.String() + " on node " + node
	}

	// The remaining reasons lie with the leader's own port or interfaces.
	return o.Obstacles
}

// DescribeBlocked returns a message that explains the ClientsBlocked state on the named node.
func DescribeBlocked(node string, clients []netip.Addr) string {
	var addresses []string
	for _, client := range clients {
		addresses = append(addresses, client.String())
	}
	return "nothing arrives at node " + node + " on client connections, although the client machines respond (" +
		strings.Join(addresses, ", ") + ")"
}

// Compare returns the members that clients can reach better than they can reach the leader, and the
// reason. The members that reach the most machines come first; ties keep their order. If no member
// is better, the reason is Stay. The checks are ranked, and the first that finds a better member
// decides. The leader's own port and interface come first, then required addresses, missing client
// networks, the probes of neighbors and of the volume's address, and last the paths to clients.
func Compare(leader *Leader, others []Member) (better []uint64, why Reason) {
	eligible := filter(others, func(m Member) bool { return m.Eligible && m.Known && m.View.Up })
	if len(eligible) == 0 {
		return nil, Stay
	}

	if leader.CannotServe {
		return sortByReach(eligible), CannotServe
	}
	if !leader.Up {
		return sortByReach(eligible), NoCarrier
	}
	if reaching := leader.membersReachingRequired(eligible); len(reaching) > 0 {
		return sortByReach(reaching), CutOff
	}
	if leader.Partial {
		if members := reachingAllNetworks(eligible); len(members) > 0 {
			return sortByReach(members), Incomplete
		}
	}

	// Traffic from clients outweighs the probes of neighbors and of the volume's address.
	if leader.Clients == ClientsHeard || leader.Clients == ClientsAsked {
		return leader.compareClientPaths(eligible)
	}

	reachingMore := filter(eligible, func(m Member) bool { return leader.surpassedBy(&m.View) })
	if len(reachingMore) > 0 {
		return sortByReach(reachingMore), CutOff
	}

	// A silent address counts against the leader only once the others have had time to probe it,
	// and only if no conflict explains it. A conflict would follow the address to the next leader.
	accountable := leader.Settled && !leader.Contested
	if accountable && leader.unresponsive(others) {
		return sortByReach(leader.membersOnSameNetwork(eligible)), Unresponsive
	}
	return leader.compareClientPaths(eligible)
}

// compareClientPaths checks for problems that show only in traffic with clients, when the leader
// looks healthy to the other members.
func (l *Leader) compareClientPaths(eligible []Member) (better []uint64, why Reason) {
	clearer := filter(eligible, func(m Member) bool { return l.Paths.surpassedBy(m.View.Paths) })
	if len(clearer) > 0 {
		return sortByReach(clearer), BrokenPath
	}

	// If another machine has the address too, that may explain the clients' silence, and the next
	// leader would have the same conflict.
	neighbors := l.membersOnSameNetwork(eligible)
	blockedHere := l.Clients == ClientsBlocked && !l.Contested
	if blockedHere && len(neighbors) > 0 {
		return sortByReach(neighbors), Blocked
	}
	return nil, Stay
}

// filter returns a new slice of the members for which keep returns true.
func filter(members []Member, keep func(Member) bool) []Member {
	return slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return !keep(m) })
}

// reachingAllNetworks returns the members that reach all client networks.
func reachingAllNetworks(members []Member) []Member {
	return filter(members, func(m Member) bool { return !m.Partial })
}

// sortByReach sorts members in place, starting with the one that reaches the most machines, and
// returns their node IDs in that order.
func sortByReach(members []Member) []uint64 {
	slices.SortStableFunc(members, func(a, b Member) int { return len(b.View.Reached) - len(a.View.Reached) })

	nodes := make([]uint64, len(members))
	for i := range members {
		nodes[i] = members[i].Node
	}
	return nodes
}

// surpassedBy reports whether the member with the given view reaches everything that the leader
// reaches, plus an address that the leader has lost. Only the addresses of third parties count.
func (l *Leader) surpassedBy(view *View) bool {
	memberMisses := func(id ID) bool { return l.isThirdParty(view, id) && !slices.Contains(view.Reached, id) }
	if slices.ContainsFunc(l.Reached, memberMisses) || slices.ContainsFunc(l.Doubtful, memberMisses) {
		return false
	}

	memberReaches := func(id ID) bool { return l.isThirdParty(view, id) && slices.Contains(view.Reached, id) }
	return slices.ContainsFunc(l.Lost, memberReaches)
}

// isThirdParty reports whether an address belongs neither to the leader nor to the member with the
// given view. If those two cannot reach each other, that does not show which of them is cut off.
func (l *Leader) isThirdParty(view *View, id ID) bool {
	return !slices.Contains(view.Own, id) && !slices.Contains(l.Own, id)
}

// membersReachingRequired returns the members that reach all required addresses. It returns nil
// unless the leader has lost a required address.
func (l *Leader) membersReachingRequired(eligible []Member) []Member {
	leaderLost := func(id ID) bool { return slices.Contains(l.Lost, id) }
	if !slices.ContainsFunc(l.Required, leaderLost) {
		return nil
	}

	return filter(eligible, func(m Member) bool {
		for _, id := range l.Required {
			if !slices.Contains(m.View.Reached, id) {
				return false
			}
		}
		return true
	})
}

// membersOnSameNetwork returns the members that share a network with the leader.
func (l *Leader) membersOnSameNetwork(eligible []Member) []Member {
	return filter(eligible, func(m Member) bool { return l.sharesNetworkWith(&m.View) })
}

// sharesNetworkWith reports whether a member and the leader reach a common machine, which shows
// that they are on the same network.
func (l *Leader) sharesNetworkWith(view *View) bool {
	return slices.ContainsFunc(l.Reached, func(id ID) bool {
		return l.isThirdParty(view, id) && slices.Contains(view.Reached, id)
	})
}

// unresponsive reports whether the volume's address fails to respond on an otherwise healthy
// leader, for example because of a firewall. All members on the leader's network must agree. If
// only one member reports the failure, the clients must also be silent.
func (l *Leader) unresponsive(others []Member) bool {
	failureReports := 0
	for i := range others {
		member := &others[i]
		onSameNetwork := member.Known && member.View.Up && l.sharesNetworkWith(&member.View)
		if !onSameNetwork {
			continue
		}

		if member.View.Answer != Silent {
			return false
		}
		if member.Eligible {
			failureReports++
		}
	}

	if failureReports == 1 {
		return l.Clients == ClientsSilent || l.Clients == ClientsBlocked
	}
	return failureReports > 1
}
