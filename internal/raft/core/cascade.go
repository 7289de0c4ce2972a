package core

import (
	"cmp"
	"math"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/wal"
)

// cascade makes a stream of entries leave the leader once, instead of once for each follower
// (DESIGN.md, "The cascade"). The followers form a chain. Its head gets the entries from the
// leader, and each other member from the one before it, its upstream.
//
// Raft knows nothing of this. It produces a MsgApp for each follower as always, and the leader
// replaces it by a small order to the follower's upstream, which adds the entries from its own log
// (see passer). Responses go straight to the leader. To Raft, a cascade is thus a network that may
// delay, reorder or lose messages. Safety does not depend on the rules in this file, and progress
// needs only one: what Raft sends again goes directly (see observe).
type cascade struct {
	*member
	stream *stream
	reuse  *reuse

	// chain is empty, or has at least two members.
	chain []hop
	// joins counts how often a member has joined a chain in this term.
	joins uint64
	// ending means that entries go directly again, and that the chain is only watched until those
	// in it have arrived.
	ending bool
	speed  speedWatch

	// period measures the stream. streaming means that it was fast enough in the previous period.
	period    meter
	streaming bool
	// pauses holds the links that have failed.
	pauses map[link]backoff
	// stalled is the last link between followers that has held up the commits, and retry delays the
	// next chain after that.
	stalled link
	retry   backoff
	// orders holds the orders of the current call, which are sent after its entries.
	orders []raftpb.Message
	// notStuck holds, for each member that the current call has rewound, the last entry that it has
	// received or will receive without the chain.
	notStuck map[uint64]uint64
}

// hop is a member of the chain.
type hop struct {
	id uint64
	// join is the value of cascade.joins for the member's place in the chain. The entries after
	// joinedIndex have been sent to it from this place only.
	join, joinedIndex uint64
	// Its upstream was ordered to pass on the entries after orderedAfter, up to orderedIndex. Both
	// are 0 before the first order.
	orderedAfter, orderedIndex uint64
	// broken means that Raft has sent the member something other than the next entries.
	broken bool

	// beatAt is the last heartbeat that the member has answered, heardAt is when that was noticed,
	// and silentTicks counts the ticks since.
	beatAt, heardAt int64
	silentTicks     int

	// goal is a committed entry that the upstream had received at goalAt.
	goal   uint64
	goalAt int64
}

// link is the path from one member to another.
type link struct{ from, to uint64 }

const (
	// A stream is at least streamMessages full messages within streamPeriod, for all followers
	// together. Two followers on 100 Mbit/s reach that. Slower writes gain nothing from a cascade,
	// and without one they do not depend on any single follower.
	streamMessages = 8
	streamPeriod   = int64(time.Second)
	// minTicks is the least number of ticks on which a verdict about a follower rests.
	minTicks = 3
)

// startTerm forgets the chain and the failures of an earlier term.
func (cs *cascade) startTerm() {
	*cs = cascade{member: cs.member, stream: cs.stream, reuse: cs.reuse}
	cs.startPeriod()
}

// membersChanged ends the chain, which may contain a member that has left. That is rare enough to
// leave what is in transit to Raft's own repair.
func (cs *cascade) membersChanged() {
	cs.setChain(0 /* kept */, nil)
	cs.pauses = nil
}

// chainTimeout returns how long a member of the chain may hold up the others, in nanoseconds. That
// is as long as a calm group waits for its leader. It does not grow with the timing, because a
// needless return to direct messages costs little.
func (mb *member) chainTimeout() int64 { return int64(mb.pacing.floor.ElectionTimeout()) }

// position returns a member's position in the chain, or -1.
func (cs *cascade) position(id uint64) int {
	if !cs.isLeader() {
		return -1
	}
	return slices.IndexFunc(cs.chain, func(h hop) bool { return h.id == id })
}

// upstream returns the follower through which a member gets its entries, or 0 if there is none.
func (cs *cascade) upstream(id uint64) uint64 {
	if at := cs.position(id); at > 0 {
		return cs.chain[at-1].id
	}
	return 0
}

// isWatching reports whether this replica is a leader with a chain. It then needs answers to
// heartbeats at each tick, however long the lease is.
func (cs *cascade) isWatching() bool { return cs.isLeader() && len(cs.chain) > 0 }

// keepsUp reports whether a voter gets its entries through the cascade, and on time. Such a member
// is always missing the last committed entries.
func (cs *cascade) keepsUp(id uint64) bool {
	return cs.inVoters(id) && cs.upstream(id) != 0 && !cs.stream.isBehind(cs.peer(id))
}

// observe must see each MsgApp before peer.sentIndex is updated for it. Raft goes back after a
// loss, and skips entries after a snapshot. Either ends the member's place in the chain.
func (cs *cascade) observe(msg *raftpb.Message) {
	if at := cs.position(msg.To); at >= 0 && msg.Index != cs.peer(msg.To).sentIndex {
		cs.chain[at].broken = true
	}
}

// divert replaces a complete MsgApp by an order to its receiver's upstream, if there is one, and
// reports whether the message must no longer be sent.
func (cs *cascade) divert(msg *raftpb.Message) bool {
	peer := cs.peer(msg.To)
	last := msg.Index + uint64(len(msg.Entries))
	if index, rewound := cs.notStuck[msg.To]; rewound && last <= index {
		return true
	}

	at := cs.position(msg.To)
	if at < 1 || cs.chain[at].broken {
		return false
	}

	// An order needs a digest, which cannot be computed for entries that have left the log's cache.
	if len(msg.Entries) == 0 || cs.ending || wal.IsOutline(msg.Entries) {
		msg.RejectHint = mayBeEarly // it may overtake entries that are still in the chain
		return false
	}

	hop := &cs.chain[at]
	if hop.orderedIndex == 0 {
		hop.orderedAfter = msg.Index
	}
	hop.orderedIndex = last

	details := order{to: msg.To, sums: sealedContext(msg)}
	if msg.Index >= hop.joinedIndex {
		details.join = hop.join
		details.acked = peer.acks.index
	}

	passOn := *msg
	passOn.Type = transport.MsgPassOn
	passOn.To = cs.chain[at-1].id
	passOn.Entries = nil
	passOn.RejectHint = last
	passOn.Context = details.encode()
	cs.orders = append(cs.orders, passOn)
	return true
}

// endCall adds the orders of the current call to the output.
func (cs *cascade) endCall() {
	cs.out.Messages = append(cs.out.Messages, cs.orders...)
	clear(cs.orders)
	cs.orders = cs.orders[:0]
	cs.notStuck = nil
}

// onTick forms a chain for a stream, or watches the chain.
func (cs *cascade) onTick() {
	if len(cs.chain) > 0 {
		cs.watch()
	} else {
		cs.stream.trim(cs.applied)
		cs.compareFollowers()
		cs.tryForm()
	}

	// A period starts with its first entry, so that the time before it does not lower the rate.
	idle := !cs.streaming && cs.applied == cs.lastIndex && cs.stream.appliedBytes == cs.period.startBytes
	if idle || cs.now-cs.period.startedAt >= streamPeriod {
		cs.endPeriod()
	}
}

// periodMessages returns the size of the entries of this period, for all followers together, in
// full messages.
func (cs *cascade) periodMessages() uint64 {
	followers := uint64(len(cs.members) - 1)
	return (cs.stream.appliedBytes - cs.period.startBytes) * followers / cs.cfg.MessageBytes
}

// startPeriod starts to measure the stream and the followers anew.
func (cs *cascade) startPeriod() {
	cs.period = newMeter(cs.now, cs.stream.appliedBytes)
	for _, peer := range cs.peers {
		peer.missingEntries = 0
	}
}

// endPeriod adds the members that have become fit for the chain. It ends the chain if the stream
// has ended, or if a different chain is called for.
func (cs *cascade) endPeriod() {
	// The lower threshold keeps a stream at about the limit from starting and ending all the time.
	cs.streaming = cs.periodMessages() >= streamMessages/2 && (cs.streaming || cs.isStream())

	if len(cs.chain) > 0 && !cs.ending {
		candidates := cs.candidates()
		cs.setChain(len(cs.chain), cs.extend(cs.memberIDs(), candidates))

		longerChainExists := len(cs.plan(candidates)) > len(cs.chain)
		cs.ending = !cs.streaming || longerChainExists || !cs.fitsZones()
	}
	cs.startPeriod()
}

// memberIDs returns the members of the chain, in order.
func (cs *cascade) memberIDs() (ids []uint64) {
	for _, hop := range cs.chain {
		ids = append(ids, hop.id)
	}
	return ids
}

// setChain makes the chain consist of the given members, of which the first kept are in their
// places already. A single member needs no chain.
func (cs *cascade) setChain(kept int, ids []uint64) {
	if len(ids) < 2 {
		cs.chain = nil
		cs.ending = false
		cs.startPeriod()
		return
	}

	cs.chain = cs.chain[:kept]
	for _, id := range ids[kept:] {
		cs.joins++
		cs.chain = append(cs.chain, hop{id: id, join: cs.joins, joinedIndex: cs.lastIndex, heardAt: cs.now})
	}
}

// isStream reports whether this period has seen enough entries for a stream.
func (cs *cascade) isStream() bool { return cs.periodMessages() >= streamMessages }

// compareFollowers adds a sample of how many entries each follower has yet to acknowledge. That
// reflects its link, its processor and its disk. All are sampled at the same moments, so the sums
// can be compared although the load varies.
func (cs *cascade) compareFollowers() {
	for _, id := range cs.members {
		if id != cs.cfg.ID {
			peer := cs.peer(id)
			peer.missingEntries += cs.lastIndex - min(peer.acks.index, cs.lastIndex)
		}
	}
}

// tryForm forms a chain once a stream has shown how fast the followers are without one.
func (cs *cascade) tryForm() {
	measured := cs.now-cs.period.startedAt >= minTicks*int64(cs.pacing.floor.Tick)
	if !cs.isStream() || !measured {
		return
	}
	cs.streaming = true
	if cs.now < cs.retry.until {
		return
	}

	ids := cs.plan(cs.candidates())
	if len(ids) < 2 {
		return
	}

	cs.setChain(0 /* kept */, ids)
	cs.watchSpeed(cs.period.rate(cs.now, cs.stream.appliedBytes))
	cs.startPeriod()
	cs.cfg.Logger.Debug("sending a stream through a cascade", "members", ids)
}

// watchSpeed starts to watch the speed of a new chain. directRate is as in speedWatch.
func (cs *cascade) watchSpeed(directRate float64) {
	cs.stream.trim(cs.peer(cs.chain[cs.lastNeeded()].id).received)
	cs.speed = speedWatch{directRate: directRate, beatAt: cs.now, sample: newMeter(cs.now, 0 /* total */)}
}

// lastNeeded returns the position of the member that completes a quorum, or else the last position.
// Up to there, a member that is slow delays the commits. With three copies, that is the head.
func (cs *cascade) lastNeeded() int {
	ids := cs.memberIDs()
	for at := range ids {
		if cs.isQuorum(ids[:at+1]) {
			return at
		}
	}
	return len(ids) - 1
}

// isQuorum reports whether this leader and the given followers can commit an entry.
func (cs *cascade) isQuorum(followers []uint64) bool {
	for _, voters := range cs.voters {
		votes := 0
		for _, id := range voters {
			if id == cs.cfg.ID || slices.Contains(followers, id) {
				votes++
			}
		}
		if len(voters) > 0 && votes <= len(voters)/2 {
			return false
		}
	}
	return true
}

// plan returns the longest chain that can be formed of the candidates, with the earlier ones first.
func (cs *cascade) plan(candidates []uint64) (best []uint64) {
	for _, head := range candidates {
		if !cs.inVoters(head) || !cs.mayUse(link{from: cs.cfg.ID, to: head}) {
			continue
		}
		if chain := cs.extend([]uint64{head}, candidates); len(chain) > len(best) {
			best = chain
		}
	}
	return best
}

// extend appends as many of the candidates to a chain as it can. It finishes one zone before it
// enters the next. Learners come only after a quorum, so that no commit waits for one.
func (cs *cascade) extend(chain, candidates []uint64) []uint64 {
	for {
		tail := chain[len(chain)-1]
		needsVoter := !cs.isQuorum(chain)

		var next uint64
		for _, id := range candidates {
			if slices.Contains(chain, id) || !cs.mayUse(link{from: tail, to: id}) {
				continue
			}
			if needsVoter && !cs.inVoters(id) {
				continue
			}
			if next == 0 || (cs.sameZone(tail, id) && !cs.sameZone(tail, next)) {
				next = id
			}
		}

		if next == 0 {
			return chain
		}
		chain = append(chain, next)
	}
}

// candidates returns the followers that are fit for the chain, the fastest first. Either end of a
// link that has held up the commits may be the cause, so those two come last.
func (cs *cascade) candidates() (ids []uint64) {
	cs.rawNode.WithProgress(func(id uint64, _ raft.ProgressType, progress tracker.Progress) {
		if id == cs.cfg.ID || progress.State != tracker.StateReplicate {
			return
		}

		// A member of an earlier release reports no received entries.
		peer := cs.peer(id)
		responds := peer.received != 0 && !peer.gone && cs.now-peer.echoedBeatAt < cs.pacing.electionTimeout()
		if responds && peer.report.healthy() && !cs.stream.isBehind(peer) {
			ids = append(ids, id)
		}
	})

	rank := func(id uint64) uint64 {
		if id == cs.stalled.from || id == cs.stalled.to {
			return math.MaxUint64
		}
		return cs.peer(id).missingEntries
	}
	slices.SortStableFunc(ids, func(a, b uint64) int { return cmp.Compare(rank(a), rank(b)) })
	return ids
}

// mayUse reports whether a link may be part of a new chain.
func (cs *cascade) mayUse(path link) bool {
	return cs.now >= cs.pauses[path].until && cs.savesZones(path)
}

// savesZones reports whether a link sends no more data between zones than a direct message to its
// receiver would. That fails only for a receiver in the leader's zone with a sender outside it.
func (cs *cascade) savesZones(path link) bool {
	for _, id := range []uint64{cs.cfg.ID, path.from, path.to} {
		if _, known := cs.cfg.Zone(id); !known {
			return false
		}
	}
	return cs.sameZone(path.from, path.to) || !cs.sameZone(cs.cfg.ID, path.to)
}

func (cs *cascade) sameZone(a, b uint64) bool {
	zoneOfA, _ := cs.cfg.Zone(a)
	zoneOfB, _ := cs.cfg.Zone(b)
	return zoneOfA == zoneOfB
}

// fitsZones reports whether the chain still suits the zones, which an administrator may change.
func (cs *cascade) fitsZones() bool {
	for at := range cs.chain {
		if !cs.savesZones(cs.linkTo(at)) {
			return false
		}
	}
	return true
}

// linkTo returns the link on which the member at a position of the chain gets its entries.
func (cs *cascade) linkTo(at int) link {
	if at == 0 {
		return link{from: cs.cfg.ID, to: cs.chain[0].id}
	}
	return link{from: cs.chain[at-1].id, to: cs.chain[at].id}
}

// watch deals with the first member that has a fault or slows the stream down. It also drops a
// chain that is ending once its entries have arrived.
func (cs *cascade) watch() {
	cs.speed.update(cs.stream, cs.peer(cs.chain[cs.lastNeeded()].id))

	for at := range cs.chain {
		if reason := cs.fault(at); reason != "" {
			cs.pauseLink(cs.linkTo(at), reason)
			cs.rebuild(at, cs.responsiveAfter(at), cs.speed.directRate)
			return
		}
	}

	switch {
	case cs.speed.shortfall > cs.tolerance():
		cs.demote(cs.bottleneck())
	case cs.ending && !slices.ContainsFunc(cs.chain, cs.inTransit):
		cs.setChain(0 /* kept */, nil)
	}
}

// responsiveAfter returns the members after a position that show no sign of having failed together
// with the member there. In a new place, each of those would cost another timeout.
func (cs *cascade) responsiveAfter(at int) (ids []uint64) {
	for _, hop := range cs.chain[at+1:] {
		if cs.now-hop.heardAt < cs.chainTimeout()/2 {
			ids = append(ids, hop.id)
		}
	}
	return ids
}

// bottleneck returns the position of the member, up to lastNeeded, for which the most entries are
// waiting.
func (cs *cascade) bottleneck() (worst int) {
	var longestQueue uint64
	available := cs.lastIndex
	for at, hop := range cs.chain[:cs.lastNeeded()+1] {
		received := min(cs.peer(hop.id).received, available)
		if queue := available - received; queue > longestQueue {
			worst = at
			longestQueue = queue
		}
		available = received
	}
	return worst
}

// demote moves the member at a position, which has slowed the stream down, to the end of the chain.
// If nothing gets through from one follower to another, it suspends the chain instead.
func (cs *cascade) demote(at int) {
	directRate := cs.speed.directRate
	if at == 0 && cs.speed.hasHelped() {
		// The cause may as well be other traffic on the leader's link, which would slow down any
		// head, and direct messages too.
		directRate = min(directRate, cs.speed.bestRate/3)
	} else if !cs.ending {
		cs.pauseLink(cs.linkTo(at), "it slows the stream down")
	}

	if stuck := cs.speed.beatAt-cs.speed.progressAt >= cs.chainTimeout()/2; at > 0 && stuck {
		cs.suspend(at)
		return
	}
	cs.rebuild(at, append(cs.responsiveAfter(at), cs.chain[at].id), directRate)
}

// suspend ends the chain for a while, because the link from one follower to the member at a
// position has held up the commits. The leader cannot tell which other links between followers
// work, and trying one after another would add up their timeouts.
func (cs *cascade) suspend(at int) {
	cs.stalled = cs.linkTo(at)
	cs.retry = cs.retry.after(cs.now)
	cs.rewind(cs.chain)
	cs.setChain(0 /* kept */, nil)
}

// inTransit reports whether a member has yet to receive entries from its upstream.
func (cs *cascade) inTransit(h hop) bool { return cs.peer(h.id).received < h.orderedIndex }

// tolerance returns by how many nanoseconds a member may fall behind the one before it. A message
// counts only when all of it has arrived, which takes long on a slow link. That allowance is
// bounded, because the stream may also be slow because of its clients.
func (cs *cascade) tolerance() int64 {
	transfer := timeFor(cs.cfg.MessageBytes, cs.speed.requiredRate())
	return cs.chainTimeout() + min(transfer, cs.chainTimeout()*3/4)
}

// fault returns why the member at a position must leave the chain, or "" if it may stay.
func (cs *cascade) fault(at int) string {
	hop := &cs.chain[at]
	peer := cs.peer(hop.id)

	// Ticks are counted too, because a leader that was stalled has not read the answers yet.
	hop.silentTicks++
	if peer.echoedBeatAt > hop.beatAt {
		hop.beatAt = peer.echoedBeatAt
		hop.heardAt = cs.now
		hop.silentTicks = 0
	}
	silent := cs.now-hop.heardAt > cs.chainTimeout() && hop.silentTicks >= minTicks

	switch {
	case peer.gone || silent:
		return "it does not respond"
	case !peer.report.healthy():
		return "its copy or its disk has a problem"
	case hop.broken:
		return "entries were lost on the way to it"
	}

	// While commits wait for a member, it is not behind, however long the queue before it is.
	if peer.received >= hop.goal {
		hop.goal = cs.rawNode.BasicStatus().Commit
		if at > 0 {
			hop.goal = min(hop.goal, cs.peer(cs.chain[at-1].id).received)
		}
		hop.goalAt = cs.now
	}
	if peer.echoedBeatAt-hop.goalAt > cs.tolerance() {
		return "it falls behind"
	}
	return ""
}

// pauseLink leaves a link out of new chains for a while.
func (cs *cascade) pauseLink(path link, reason string) {
	if cs.pauses == nil {
		cs.pauses = make(map[link]backoff)
	}
	pause := cs.pauses[path].after(cs.now)
	cs.pauses[path] = pause

	// A link that keeps failing is logged only until its pause has stopped growing.
	if pause.length < maxBackoff {
		cs.cfg.Logger.Info("taking a link out of the cascade",
			"from", path.from, "to", path.to, "reason", reason, "for", pause.length)
	}
}

// rebuild replaces the members from a position on by as many of rest as it can, preferably in that
// order. directRate is as in speedWatch.
func (cs *cascade) rebuild(at int, rest []uint64, directRate float64) {
	watched := at <= cs.lastNeeded()
	cs.rewind(cs.chain[at:])

	if at == 0 {
		cs.setChain(0 /* kept */, cs.plan(rest))
	} else {
		cs.setChain(at, cs.extend(cs.memberIDs()[:at], rest))
	}
	if watched && len(cs.chain) > 0 {
		cs.watchSpeed(directRate)
	}
}

// rewind makes Raft send members again what may be stuck in the chain on its way to them.
func (cs *cascade) rewind(hops []hop) {
	cs.notStuck = make(map[uint64]uint64)
	for _, hop := range hops {
		// If the member is broken, Raft has gone back already.
		if hop.broken || !cs.inTransit(hop) {
			continue
		}

		cs.rawNode.ReportUnreachable(hop.id)
		cs.reuse.excludeExisting()
		peer := cs.peer(hop.id)
		peer.heldCommit = nil // it would follow entries that never arrive

		// Raft would now probe the member's log, and wait for its disk. Repeating the member's last
		// acknowledgment gives the answer at once.
		if cs.isActive(peer) {
			cs.stepRaft(raftpb.Message{
				Type:  raftpb.MsgAppResp,
				From:  hop.id,
				To:    cs.cfg.ID,
				Term:  cs.state.term,
				Index: cs.rawNode.Status().Progress[hop.id].Match,
			})
			peer.sentIndex = peer.acks.index
			cs.notStuck[hop.id] = max(peer.received, hop.orderedAfter)
		}
	}
}
