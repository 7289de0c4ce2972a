package reach

import (
	"slices"
	"time"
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
	// Shunned: it gave up the lead a while ago, as it could not serve, and does not know whether it
	// could now.
	Shunned bool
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

// Pauses between moves: who leads again and gives up the lead again, at once, leads for longer each
// time before it may, so that a fault that no member is spared does not chase the lead around.
const (
	freeMoves  = 2
	firstPause = 5 * time.Second
	maxPause   = 10 * time.Minute
	// calm is how long a lead lasts at least, beyond the pause, that ends by a new fault and not by
	// the old one.
	calm = 5 * time.Second
	// forgetAfter is after how long without a move the next one is free again.
	forgetAfter = 20 * time.Minute
	// firstShun is for how long a member keeps away from the lead that others took from it because
	// nobody reached it. It cannot see by itself whether that is over.
	firstShun = 5 * time.Minute
	maxShun   = time.Hour
)

// Judge decides for one member when it gives up the lead, and to whom. Times are of any monotonic
// clock.
type Judge struct {
	leads time.Duration // since when it leads
	moves int           // in a row
	last  time.Duration // of the last move
	shuns int
	until time.Duration // keeps away from the lead
	// Moves for BrokenPath and Blocked rest on how clients behave, so a client could bring them
	// about. They become rarer each time, and hold up no others.
	suspicions int
	suspected  time.Duration
}

// Leads notes that this member leads now.
func (j *Judge) Leads(now time.Duration) {
	j.leads = now
	j.until = 0 // it was told to, or nobody else could
}

// Decide says to whom the lead should go, and why; it is to stay where it is if the reason is Stay.
// others are in the order of preference.
func (j *Judge) Decide(now time.Duration, l *Leader, others []Member) (to uint64, why Reason) {
	if now-j.leads < j.pause(now) {
		return 0, Stay
	}
	able := slices.DeleteFunc(slices.Clone(others), func(m Member) bool { return !m.Able || !m.Known || !m.View.Up })
	switch {
	case len(able) == 0:
		return 0, Stay
	case l.Hindered:
		return widest(able), Hindered
	case !l.Up:
		return widest(able), NoCarrier
	case l.lostMust(able) != 0:
		return l.lostMust(able), CutOff
	case l.Partial && len(complete(able)) > 0:
		return widest(complete(able)), Incomplete
	case l.Clients == ClientsHeard || l.Clients == ClientsAsked:
		return j.suspect(now, l, able)
	}
	better := slices.DeleteFunc(slices.Clone(able), func(m Member) bool { return !l.surpassedBy(&m.View) })
	if len(better) > 0 {
		return widest(better), CutOff
	}
	if l.Settled && !l.Contested && l.unanswerable(others) {
		seeing := slices.DeleteFunc(able, func(m Member) bool { return !l.sharedWith(&m.View) })
		return widest(seeing), Unanswerable
	}
	return j.suspect(now, l, able)
}

// suspect decides by what only the clients show: to the other members, the leader looks well.
func (j *Judge) suspect(now time.Duration, l *Leader, able []Member) (to uint64, why Reason) {
	if j.suspicions > 0 && now-j.suspected < min(firstPause<<min(j.suspicions-1, 10), maxPause) {
		return 0, Stay
	}
	if better := slices.DeleteFunc(slices.Clone(able), func(m Member) bool { return !l.Paths.surpassedBy(m.View.Paths) }); len(better) > 0 {
		return widest(better), BrokenPath
	}
	seeing := slices.DeleteFunc(able, func(m Member) bool { return !l.sharedWith(&m.View) })
	if l.Clients == ClientsBlocked && !l.Contested && len(seeing) > 0 {
		return widest(seeing), Blocked
	}
	return 0, Stay
}

// Moved notes that the lead was given up.
func (j *Judge) Moved(now time.Duration, why Reason) {
	if now-j.leads > j.pause(now)+calm {
		j.moves = 0
	}
	j.moves++
	j.last = now
	suspected := why == BrokenPath || why == Blocked
	if suspected {
		if now-j.suspected > forgetAfter {
			j.suspicions = 0
		}
		j.suspicions++
		j.suspected = now
	}
	if suspected || why == CutOff || why == Unanswerable {
		if now-j.until > maxShun {
			j.shuns = 0
		}
		j.until = now + min(firstShun<<min(j.shuns, 10), maxShun)
		j.shuns++
	}
}

// Shunned reports whether this member should rather not lead, because it was cut off from clients a
// while ago.
func (j *Judge) Shunned(now time.Duration) bool { return now < j.until }

// pause is how long this member has to lead before it may give up the lead.
func (j *Judge) pause(now time.Duration) time.Duration {
	if j.moves < freeMoves || now-j.last > forgetAfter {
		return 0
	}
	return min(firstPause<<min(j.moves-freeMoves, 10), maxPause)
}

// complete returns those that reach all networks of the clients.
func complete(members []Member) []Member {
	return slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m.Partial })
}

// widest returns who reaches most, the first of those that reach as many. One that could not serve
// a while ago comes after all others.
func widest(members []Member) uint64 {
	best := &members[0]
	for i := range members {
		m := &members[i]
		if best.Shunned && !m.Shunned || best.Shunned == m.Shunned && len(m.View.Reached) > len(best.View.Reached) {
			best = m
		}
	}
	return best.Node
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

// lostMust returns a member that reaches what the leader must reach and has lost, and all else that
// it must reach; 0 if there is none.
func (l *Leader) lostMust(able []Member) uint64 {
	if !slices.ContainsFunc(l.Must, func(id ID) bool { return slices.Contains(l.Lost, id) }) {
		return 0
	}
	better := slices.DeleteFunc(slices.Clone(able), func(m Member) bool {
		return slices.ContainsFunc(l.Must, func(id ID) bool { return !slices.Contains(m.View.Reached, id) })
	})
	if len(better) == 0 {
		return 0
	}
	return widest(better)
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
