package reach

import (
	"cmp"
	"net/netip"
	"slices"
)

// Clients is whether clients are heard of at the leader: the surest sign that they reach it.
type Clients uint8

// The values of Clients.
const (
	// NoClients: none is connected.
	NoClients Clients = iota
	// ClientsAsked: they were asked a moment ago, as far as the kernel can ask, and have time to
	// answer.
	ClientsAsked
	// ClientsHeard: something came from one of them a moment ago.
	ClientsHeard
	// ClientsSilent: nothing comes from any of those that are connected.
	ClientsSilent
	// ClientsBlocked: the same, though their machines answer. That is what a firewall does.
	ClientsBlocked
)

// Leader is what the leader knows of itself.
type Leader struct {
	// Hindered: it cannot serve clients, whoever reaches it: another program has the port.
	Hindered bool
	// Up tells that its interface towards the clients is there and has a carrier.
	Up bool
	// Partial: it reaches clients, but not in all of the networks that the volume has addresses in.
	Partial bool
	Clients Clients
	Paths   Paths
	Own     []ID
	// Reached answered a moment ago, Lost have not answered for a while. Those in between are in
	// neither.
	Reached, Doubtful, Lost []ID
	// Must are those among them that an administrator wants the leader to reach, whoever else does.
	Must []ID
	// Contested: another machine has the leader's address, too, and would have that of the next
	// one.
	Contested bool
	// Settled: it has served for long enough that others can tell whether its address answers.
	Settled bool
}

// Member is another member of the volume, as the leader knows it.
type Member struct {
	Node uint64
	// Able: it could take over now and serve clients.
	Able bool
	// Partial: as of a Leader.
	Partial bool
	// View is what it told; Known that it did.
	View  View
	Known bool
}

// Reason is why the lead should go elsewhere.
type Reason uint8

// The values of Reason.
const (
	Stay         Reason = iota
	Hindered            // the leader cannot serve clients
	NoCarrier           // its interface towards the clients has no carrier, or is gone
	CutOff              // it does not reach those on the clients' network that another member reaches
	Unanswerable        // its address answers none of the others, and no client is heard of
	Incomplete          // it does not reach all networks of the clients, and another member does
	BrokenPath          // packets of full size do not get between it and clients, and do for another member
	Blocked             // nothing comes by the connections of clients whose machines answer
)

// Observation is what the leader has found out about the clients' network.
type Observation struct {
	Leader
	// Obstacles and Path describe what keeps the leader from serving, and what is wrong with the
	// path to its clients. They are empty if nothing is.
	Obstacles, Path string
}

// Describe says why leadership should leave the node of that name, which serves an address.
func (o *Observation) Describe(why Reason, node string, address netip.AddrPort) string {
	switch why {
	case CutOff:
		return "node " + node + " is cut off from the clients' network"
	case BrokenPath:
		return cmp.Or(o.Path, "packets of full size do not get between node "+node+" and clients")
	case Blocked:
		return DescribeBlocked(node)
	case Unanswerable:
		return "clients got no answer from " + address.String() + " at node " + node
	}
	return o.Obstacles
}

// DescribeBlocked describes ClientsBlocked at the node of that name.
func DescribeBlocked(node string) string {
	return "nothing arrives at node " + node + " on the connections of clients, though their machines answer"
}

// Compare returns the members that clients reach better than the leader, and why. Those that reach
// the most machines come first, otherwise they keep their order. The reason is Stay if there is no
// such member.
func Compare(l *Leader, others []Member) (better []uint64, why Reason) {
	able := slices.DeleteFunc(slices.Clone(others), func(m Member) bool { return !m.Able || !m.Known || !m.View.Up })
	switch {
	case len(able) == 0:
		return nil, Stay
	case l.Hindered:
		return widest(able), Hindered
	case !l.Up:
		return widest(able), NoCarrier
	case len(l.lostMust(able)) > 0:
		return widest(l.lostMust(able)), CutOff
	case l.Partial && len(complete(able)) > 0:
		return widest(complete(able)), Incomplete
	case l.Clients == ClientsHeard || l.Clients == ClientsAsked:
		return l.suspect(able)
	}
	if further := slices.DeleteFunc(slices.Clone(able), func(m Member) bool { return !l.surpassedBy(&m.View) }); len(further) > 0 {
		return widest(further), CutOff
	}
	if l.Settled && !l.Contested && l.unanswerable(others) {
		seeing := slices.DeleteFunc(able, func(m Member) bool { return !l.sharedWith(&m.View) })
		return widest(seeing), Unanswerable
	}
	return l.suspect(able)
}

// suspect compares by what only the clients show: to the other members, the leader looks well.
func (l *Leader) suspect(able []Member) (better []uint64, why Reason) {
	if clearer := slices.DeleteFunc(slices.Clone(able), func(m Member) bool { return !l.Paths.surpassedBy(m.View.Paths) }); len(clearer) > 0 {
		return widest(clearer), BrokenPath
	}
	seeing := slices.DeleteFunc(able, func(m Member) bool { return !l.sharedWith(&m.View) })
	if l.Clients == ClientsBlocked && !l.Contested && len(seeing) > 0 {
		return widest(seeing), Blocked
	}
	return nil, Stay
}

// complete returns those that reach all networks of the clients.
func complete(members []Member) []Member {
	return slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m.Partial })
}

// widest sorts members by how many machines they reach, and returns their nodes.
func widest(members []Member) []uint64 {
	slices.SortStableFunc(members, func(a, b Member) int { return len(b.View.Reached) - len(a.View.Reached) })
	nodes := make([]uint64, len(members))
	for i := range members {
		nodes[i] = members[i].Node
	}
	return nodes
}

// surpassedBy reports whether a member reaches all that the leader reaches, and something that the
// leader has lost. Addresses of the two themselves do not count: that they have lost each other
// says nothing about who of them is cut off.
func (l *Leader) surpassedBy(v *View) bool {
	counts := func(id ID) bool { return !slices.Contains(v.Own, id) && !slices.Contains(l.Own, id) }
	for _, ids := range [][]ID{l.Reached, l.Doubtful} {
		if slices.ContainsFunc(ids, func(id ID) bool { return counts(id) && !slices.Contains(v.Reached, id) }) {
			return false
		}
	}
	return slices.ContainsFunc(l.Lost, func(id ID) bool { return counts(id) && slices.Contains(v.Reached, id) })
}

// lostMust returns the members that reach everything that the leader must reach, if the leader has
// lost any of it.
func (l *Leader) lostMust(able []Member) []Member {
	if !slices.ContainsFunc(l.Must, func(id ID) bool { return slices.Contains(l.Lost, id) }) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(able), func(m Member) bool {
		return slices.ContainsFunc(l.Must, func(id ID) bool { return !slices.Contains(m.View.Reached, id) })
	})
}

// sharedWith reports whether a member reaches somebody whom the leader reaches too, so that it is
// on the same network.
func (l *Leader) sharedWith(v *View) bool {
	return slices.ContainsFunc(l.Reached, func(id ID) bool {
		return !slices.Contains(v.Own, id) && !slices.Contains(l.Own, id) && slices.Contains(v.Reached, id)
	})
}

// unanswerable reports whether the leader's address answers nobody, although nothing else is wrong:
// as with a firewall. All that are on the leader's network must say so; a single one is believed
// only if clients are silent, too.
func (l *Leader) unanswerable(others []Member) bool {
	silent := 0
	for i := range others {
		switch m := &others[i]; {
		case !m.Known || !m.View.Up || !l.sharedWith(&m.View):
		case m.View.Answer == Silent && m.Able:
			silent++
		case m.View.Answer != Silent:
			return false
		}
	}
	return silent > 1 || silent == 1 && l.Clients >= ClientsSilent
}
