package core

import (
	"bytes"
	"cmp"
	"container/heap"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/durable/durabletest"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/wal"
	"holdfast/test/tier"
)

// sim simulates a whole group in one goroutine, deterministically from one seed. It has Cores with
// toy state machines, a network that delays, drops and duplicates messages, slow disks, drifting
// clocks, and nodes that crash and lose their disks. At every step it checks that
//
//   - no two nodes may serve at the same time, and no lease outlasts the promises for it,
//   - a node that may serve has applied everything that was ever acknowledged,
//   - all nodes apply the same entries, and no acknowledged entry is ever missing,
//   - no entry is reported reusable while it still has to be written, applied or sent.
type sim struct {
	t     testing.TB
	rng   *rand.Rand
	now   int64 // real time
	queue eventQueue
	seq   int
	nodes []*simNode
	trace uint64 // digest of everything that happened

	// timing is the timing with which the nodes start. floor, unless it is zero, then replaces it.
	timing, floor Timing
	// mutate, if not nil, injects a bug before a node's output is processed.
	mutate func(*simNode)
	// truth maps each index applied on any node to the state hash after that index.
	truth map[uint64]uint64
	acked uint64 // highest index acknowledged to its proposer
	count uint64 // proposals

	drop, dup float64
	slow      float64            // fraction of messages that are greatly delayed
	cut       map[[2]uint64]bool // from, to
	ready     map[uint64]uint64  // term of LeaderReady -> node
	doubts    int                // NoNewerReplica events
	stats     struct{ readies, transfers, snapshots, wipes, crashes, applied, beats, passed int }
	chaos     bool
	steady    bool   // no write takes much longer than the others
	wiped     uint64 // node that lost its disk and has not recovered
	lastReady int64
	byID      map[uint64]*simNode
	first     []uint64 // members of the initial configuration
	// changing enables random membership changes. want is the target membership, or nil once it is
	// reached, and members is the membership that was last reached.
	changing      bool
	want, members []uint64
	changes       int
	ahead         bool // witnesses run ahead, on purpose
	power         power

	// zones, if not nil, allows a cascade. wires, if not nil, replaces the random network.
	zones         map[uint64]string
	wires         *wires
	inflightBytes uint64
}

type simNode struct {
	s        *sim
	id       uint64
	core     *Core // nil while down
	life     int   // counts starts
	boots    int   // counts power failures
	fetching bool  // see Config.Incomplete
	// fetchesAfterInstall makes the installation of a snapshot set fetching.
	fetchesAfterInstall bool
	log                 *durabletest.MemLog
	meta                *durabletest.MemMeta
	sm                  *durabletest.ToySM
	witness             *durable.WitnessStateMachine // used instead of sm; recreated on each start
	rate                float64                      // of its clock
	offset              int64
	succession          *Succession // from its last LeaderReady
	appends             []AppendWork
	applies             []ApplyWork
	sending             []*raftpb.Message // messages with entries that have not arrived yet
	writing             bool
	applying            bool
	commit              raftpb.HardState
	proposed            map[uint64]bool // numbers proposed since the last start
	onInstallable       func()
	fresh               bool  // has never hosted the group
	lost                bool  // permanently
	outs                int   // OutOfSync events
	paused              int64 // stalled until this time
	change              *MemberChange
	slow                int64 // minimum time to apply
	unread              bool  // its state is unreadable, so it cannot produce snapshots
	hangs               bool  // its disk is hung
	crawls              int64 // maximum duration of each write
	oldRelease          bool  // it does not know the messages of a cascade
	// garble, if set, changes each message that the node passes on, as faulty memory would.
	garble func(*raftpb.Message)
}

type simEvent struct {
	at  int64
	seq int
	fn  func()
}

type eventQueue []simEvent

func (q eventQueue) Len() int { return len(q) }
func (q eventQueue) Less(i, j int) bool {
	if q[i].at != q[j].at {
		return q[i].at < q[j].at
	}
	return q[i].seq < q[j].seq
}
func (q eventQueue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *eventQueue) Push(x any)   { *q = append(*q, x.(simEvent)) }
func (q *eventQueue) Pop() any {
	old := *q
	event := old[len(old)-1]
	*q = old[:len(old)-1]
	return event
}

const simMS = int64(time.Millisecond)

func newSim(t testing.TB, seed uint64, n int) *sim {
	group := &sim{
		t:      t,
		rng:    rand.New(rand.NewPCG(seed, 7)),
		timing: DefaultTiming(),
		truth:  map[uint64]uint64{0: 0},
		cut:    map[[2]uint64]bool{},
		ready:  map[uint64]uint64{},
		byID:   map[uint64]*simNode{},
	}
	for i := 1; i <= n; i++ {
		group.add(uint64(i)).fresh = true
		group.first = append(group.first, uint64(i))
	}
	return group.begin()
}

// begin starts the existing nodes.
func (s *sim) begin() *sim {
	s.members = s.first
	for _, node := range s.nodes {
		s.after(s.rng.Int64N(50*simMS), node.start)
	}
	return s
}

// add creates a node without starting it.
func (s *sim) add(id uint64) *simNode {
	node := &simNode{
		s:      s,
		id:     id,
		log:    &durabletest.MemLog{},
		meta:   &durabletest.MemMeta{},
		sm:     durabletest.NewToySM(),
		offset: s.rng.Int64N(1e15),
	}
	// The drift allowed is 10 ms in 160 ms: two clocks may differ by 6 %.
	node.rate = 1 + 0.03*(2*s.rng.Float64()-1)
	s.nodes = append(s.nodes, node)
	s.byID[id] = node
	return node
}

func (s *sim) after(d int64, fn func()) {
	s.seq++
	heap.Push(&s.queue, simEvent{at: s.now + d, seq: s.seq, fn: fn})
}

// The kinds of events in the trace.
const (
	traceStart = iota + 1
	traceCrash
	traceWipe
	traceSend
	traceChange
)

// note adds an event to the trace.
func (s *sim) note(parts ...uint64) {
	const prime = 1099511628211 // of FNV-1a, here applied to whole words
	for _, part := range parts {
		s.trace = (s.trace ^ part) * prime
	}
	s.trace = (s.trace ^ uint64(s.now)) * prime
}

// run runs for d of real time.
func (s *sim) run(d time.Duration) {
	end := s.now + int64(d)
	for len(s.queue) > 0 && s.queue[0].at <= end && !s.t.Failed() {
		event := heap.Pop(&s.queue).(simEvent)
		s.now = event.at
		event.fn()
		s.check()
	}
	s.now = end
}

// until runs until ok returns true, for at most d.
func (s *sim) until(d time.Duration, ok func() bool) bool {
	for end := s.now + int64(d); s.now < end; {
		if ok() {
			return true
		}
		s.run(time.Millisecond)
	}
	return ok()
}

// check verifies the invariants.
func (s *sim) check() {
	var serving *simNode
	for _, node := range s.nodes {
		if node.core == nil || !node.core.Serving(node.clock()) {
			continue
		}
		if serving != nil {
			s.t.Fatalf("%v: nodes %d (term %d) and %d (term %d) both serve",
				time.Duration(s.now), serving.id, serving.core.state.term, node.id, node.core.state.term)
		}
		serving = node

		s.checkPromises(node)
		s.checkLosses(node)
		if a := node.sm.Applied(); a < s.acked {
			s.t.Fatalf("%v: node %d serves at %d, but %d was acknowledged", time.Duration(s.now), node.id, a, s.acked)
		}
	}
}

// leader returns the node that may serve, or nil.
func (s *sim) leader() *simNode {
	for _, node := range s.nodes {
		if node.core != nil && node.core.Serving(node.clock()) {
			return node
		}
	}
	return nil
}

func (s *sim) hasLeader() bool { return s.leader() != nil }

// cutLink drops the messages between two nodes, in both directions.
func (s *sim) cutLink(a, b uint64) {
	s.cut[[2]uint64{a, b}] = true
	s.cut[[2]uint64{b, a}] = true
}

func (n *simNode) clock() int64 { return n.offset + int64(float64(n.s.now)*n.rate) }

func (n *simNode) start() {
	if n.core != nil || n.lost {
		return
	}

	group := n.s
	n.life++
	if durable.IsWitness(n.id) {
		n.witness = durable.NewWitnessStateMachine(n.log)
	}
	_ = n.log.Sync() // as opening a log does
	cfg, err := load(durable.Config{
		ID:           transport.MemberID(n.id),
		Peers:        durable.MemberIDs(group.first),
		Fresh:        n.fresh,
		Boot:         n.boot(),
		Log:          n.log,
		Meta:         n.meta,
		StateMachine: n.machine(),
	})
	if err != nil {
		group.t.Fatalf("node %d: %v", n.id, err)
	}

	cfg.Timing = group.timing
	cfg.MessageBytes = simMessageBytes
	cfg.InflightBytes = cmp.Or(group.inflightBytes, 4096)
	cfg.Zone = func(member uint64) (string, bool) { return group.zones[member], group.zones != nil }
	cfg.ApplyBytes = 1024
	cfg.Seed = group.rng.Uint64()
	cfg.Incomplete = func() bool { return n.fetching }
	cfg.MayBuffer = func(entry []byte) bool { return len(entry)%32 != 0 }
	cfg.LossEntry = func() []byte { return []byte(group.power.lossEntry) }
	if n.core, err = New(n.clock(), cfg); err != nil {
		group.t.Fatalf("node %d: %v", n.id, err)
	}
	n.setFloor()
	n.core.insync.runAhead = group.ahead
	n.core.SetBuffering(n.clock(), group.power.buffering)

	n.appends = nil
	n.applies = nil
	n.writing = false
	n.applying = false
	n.commit = raftpb.HardState{}
	n.onInstallable = nil
	n.proposed = map[uint64]bool{}
	n.change = nil
	n.fresh = false
	n.sending = nil

	group.note(traceStart, n.id)
	n.flush()
	n.tick()
}

// machine returns the node's state machine.
func (n *simNode) machine() durable.StateMachine {
	if n.witness != nil {
		return n.witness
	}
	return n.sm
}

// guarded runs fn after d, unless the node has crashed or restarted in the meantime.
func (n *simNode) guarded(d int64, fn func()) {
	life := n.life
	n.s.after(d, func() {
		if n.core == nil || n.life != life {
			return
		}
		if n.s.now < n.paused {
			n.guarded(n.paused-n.s.now+n.s.rng.Int64N(2*simMS), fn)
			return
		}
		fn()
	})
}

// onDisk runs fn when a disk operation of duration d completes.
func (n *simNode) onDisk(d int64, fn func()) {
	n.guarded(d, func() {
		if n.hangs {
			n.onDisk(simMS, fn)
			return
		}
		fn()
	})
}

// tick schedules the node's ticks until it crashes.
func (n *simNode) tick() {
	d := int64(float64(n.core.TickInterval()) / n.rate)
	if n.s.chaos && n.s.rng.IntN(500) == 0 {
		d += n.s.rng.Int64N(400 * simMS) // the process stalls, and so, roughly, do its other inputs
	}

	n.guarded(d, func() {
		n.core.Tick(n.clock())
		n.flush()
		n.changeMembers()
		n.tick()
	})
}

// crash discards the state that is not durable. Some of the work in progress completes and some
// does not.
func (n *simNode) crash() {
	group := n.s
	if n.core == nil {
		return
	}

	group.stats.crashes++
	group.note(traceCrash, n.id)
	n.core = nil
	n.life++

	for i := range n.appends {
		if group.rng.IntN(2) == 0 {
			break
		}
		n.write(&n.appends[i])
	}
	n.appends = nil
	if n.witness == nil && n.sm.State.Applied > n.sm.Durable.Applied && group.rng.IntN(2) == 0 {
		n.sm.State = n.sm.Durable
	}

	// Some of the other nodes notice the crash.
	for _, other := range group.nodes {
		if other != n && other.core != nil && group.rng.IntN(2) == 0 {
			other.guarded(group.rng.Int64N(20*simMS), func() {
				if n.core == nil {
					other.core.PeerGone(other.clock(), n.id)
					other.flush()
				}
			})
		}
	}
}

// wipe erases the disk.
func (n *simNode) wipe() {
	n.crash()
	n.s.note(traceWipe, n.id)
	n.s.stats.wipes++
	n.log = &durabletest.MemLog{}
	n.meta = &durabletest.MemMeta{}
	n.sm = durabletest.NewToySM()
}

// write stores one unit of the core's work on the node's disk.
func (n *simNode) write(work *AppendWork) {
	group := n.s
	fail := func(err error) {
		if err != nil {
			n.s.t.Fatalf("node %d: %v", n.id, err)
		}
	}

	if work.Meta != nil {
		fail(n.meta.Save(work.Meta))
	}
	if work.PromiseBound != 0 {
		stored, _ := n.meta.Load()
		stored.PromiseBound = work.PromiseBound
		fail(n.meta.Save(stored))
	}
	if work.Recover != 0 {
		stored, _ := n.meta.Load()
		stored.Recover = work.Recover
		stored.RolledBack = work.RolledBack
		stored.PowerLost = false
		fail(n.meta.Save(stored))
	}
	if work.Snapshot != nil {
		fail(n.log.Reset(work.Snapshot.Index, work.Snapshot.Term))
		stored, _ := n.meta.Load()
		stored.Conf = work.Snapshot.Conf
		stored.ConfIndex = work.Snapshot.ConfIndex
		stored.Installing = nil
		fail(n.meta.Save(stored))
	}

	if work.HardState != (raftpb.HardState{}) {
		n.commit = work.HardState
	}
	if work.Buffered {
		n.markBuffering(n.boot())
	}
	if work.Settle {
		defer n.markBuffering("")
	}
	if work.Sync {
		neverFlushed := group.power.neverFlush && len(work.Entries) > 0
		fail(n.log.Append(wal.Batch{
			Entries:   work.Entries,
			HardState: n.commit,
			Buffered:  work.Buffered || neverFlushed,
		}))
		n.commit = raftpb.HardState{}
	} else if len(work.Entries) > 0 {
		n.s.t.Fatalf("node %d was told to append %d entries without a sync", n.id, len(work.Entries))
	}
}

// flush processes the core's output.
func (n *simNode) flush() {
	group := n.s
	if group.mutate != nil {
		group.mutate(n)
	}

	for _, event := range n.core.out.Events {
		switch event.Kind {
		case OutOfSync:
			n.outs++
		case NoNewerReplica:
			group.doubts++
		case MayHaveLost:
			group.forgetLost(n)
		case LeaderReady:
			if other, ok := group.ready[event.Term]; ok && other != n.id {
				group.t.Fatalf("nodes %d and %d both lead term %d", other, n.id, event.Term)
			}
			group.ready[event.Term] = n.id
			group.stats.readies++
			group.lastReady = group.now
		}
	}

	out := n.core.Take()
	for _, event := range out.Events {
		if event.Kind == LeaderReady {
			n.succession = event.Succession
		}
	}

	for _, msg := range out.Messages {
		group.send(msg)
	}
	n.appends = append(n.appends, out.Appends...)
	n.applies = append(n.applies, out.Applies...)
	n.checkReusable(out.Reusable)
	if out.Flush {
		n.flushLog()
	}
	for _, work := range out.Snapshots {
		n.sendSnapshot(work)
	}

	n.pump()
	if n.onInstallable != nil && n.core.Installable() {
		install := n.onInstallable
		n.onInstallable = nil
		install()
	}
}

// checkReusable looks for the given entries everywhere a real node would still reference them.
func (n *simNode) checkReusable(reusable Reusable) {
	if reusable.UpTo == 0 {
		return
	}

	look := func(where string, entries []raftpb.Entry) {
		for _, entry := range entries {
			if entry.Index > reusable.After && entry.Index <= reusable.UpTo && len(entry.Data) > 0 {
				n.s.t.Fatalf("node %d reports entry %d as reusable while it is being %s", n.id, entry.Index, where)
			}
		}
	}

	for _, work := range n.appends {
		look("written", work.Entries)
	}
	for _, work := range slices.Concat(n.applies, n.core.install.heldWork) {
		look("applied", work.Entries)
	}
	for _, msg := range n.sending {
		look("sent", msg.Entries)
	}
}

// pump keeps the two workers busy.
func (n *simNode) pump() {
	if !n.writing && len(n.appends) > 0 {
		n.startWriting()
	}
	if !n.applying && len(n.applies) > 0 {
		n.startApplying()
	}
}

// startWriting writes some of the queued appends as one batch.
func (n *simNode) startWriting() {
	group := n.s
	n.writing = true
	batch := 1 + group.rng.IntN(len(n.appends))
	d := 50000 + group.rng.Int64N(2*simMS)
	if n.crawls > 0 {
		d += n.crawls/10 + group.rng.Int64N(n.crawls)
	}
	if group.rng.IntN(200) == 0 && !group.steady {
		d += group.rng.Int64N(100 * simMS)
	}

	n.onDisk(d, func() {
		works := slices.Clone(n.appends[:batch])
		n.appends = n.appends[batch:]
		n.writing = false

		for i := range works {
			n.write(&works[i])
		}
		for i := range works {
			n.core.AppendDone(n.clock(), &works[i])
		}
		n.flush()
	})
}

// startApplying applies the first of the queued entries.
func (n *simNode) startApplying() {
	n.applying = true
	n.onDisk(n.slow+n.s.rng.Int64N(simMS), func() {
		work := n.applies[0]
		n.applies = n.applies[1:]
		n.applying = false
		n.apply(work.Entries)
		n.core.ApplyDone(n.clock(), &work)
		n.flush()
	})
}

// apply applies entries, and compares the outcome of each with that on the other nodes.
func (n *simNode) apply(entries []raftpb.Entry) {
	group := n.s
	have := n.machine().Applied()
	for _, entry := range entries {
		if entry.Index <= have {
			continue
		}

		var err error
		if entry.Type == raftpb.EntryNormal {
			_, err = n.machine().Apply(entry.Index, entry.Data)
		} else {
			err = n.machine().AdvanceTo(entry.Index)
		}
		if err != nil {
			group.t.Fatalf("node %d: %v", n.id, err)
		}

		if n.witness != nil {
			if entry.Type == raftpb.EntryNormal && len(entry.Data) > 0 {
				group.t.Fatalf("witness %d was sent what entry %d holds", n.id, entry.Index)
			}
			continue
		}

		_, hash := n.sm.Hash()
		if want, ok := group.truth[entry.Index]; ok && want != hash {
			group.t.Fatalf("%v: node %d applied another entry at %d", time.Duration(group.now), n.id, entry.Index)
		}
		group.truth[entry.Index] = hash
		group.stats.applied++

		if string(entry.Data) == lossEntry && entry.Index >= group.power.lostFrom {
			group.power.lostFrom = 0
		}
		if len(entry.Data) >= 8 && n.proposed[binary.BigEndian.Uint64(entry.Data)] {
			// The client gets its reply now.
			group.acked = max(group.acked, entry.Index)
		}
	}
}

// send passes a message to the network, which may drop, duplicate and delay it.
func (s *sim) send(msg raftpb.Message) {
	if msg.Type == raftpb.MsgHeartbeat {
		s.stats.beats++
	}
	if msg.Type == transport.MsgPassed {
		s.stats.passed++
		if garble := s.byID[msg.From].garble; garble != nil {
			msg.Entries = slices.Clone(msg.Entries)
			garble(&msg)
		}
	}
	if msg.Type == raftpb.MsgHeartbeatResp && s.byID[msg.From].oldRelease {
		msg.Vote = 0
	}

	s.note(traceSend, msg.From, msg.To, uint64(msg.Type), msg.Index)
	if s.wires != nil {
		s.wires.send(msg)
		return
	}
	if s.cut[[2]uint64{msg.From, msg.To}] || s.rng.Float64() < s.drop {
		return
	}

	copies := 1
	if s.rng.Float64() < s.dup {
		copies = 2
	}
	from := s.byID[msg.From]
	if len(msg.Entries) > 0 {
		from.sending = append(from.sending, &msg)
	}

	for range copies {
		delay := 100000 + s.rng.Int64N(2*simMS)
		if s.rng.Float64() < s.slow {
			delay += s.rng.Int64N(500 * simMS)
		}
		s.after(delay, func() {
			from.sending = slices.DeleteFunc(from.sending, func(other *raftpb.Message) bool { return other == &msg })
			s.byID[msg.To].receive(msg)
		})
	}
}

// receive processes a message that has arrived, as soon as the node runs.
func (n *simNode) receive(msg raftpb.Message) {
	unknownType := n.oldRelease && (msg.Type == transport.MsgPassOn || msg.Type == transport.MsgPassed)
	if n.core == nil || unknownType {
		return
	}

	msg.Context = slices.Clone(msg.Context)
	msg.Entries = slices.Clone(msg.Entries)
	take := func() {
		n.core.Step(n.clock(), msg)
		n.flush()
	}
	if n.s.now < n.paused {
		n.guarded(0, take)
		return
	}
	take()
}

func (n *simNode) sendSnapshot(work SnapshotWork) {
	group := n.s
	group.stats.snapshots++
	life := n.life
	done := func(ok bool) {
		if n.core != nil && n.life == life {
			if n.unread {
				n.core.SnapshotUnreadable(n.clock(), work.To)
			}
			n.core.SnapshotDone(n.clock(), work.To, ok)
			n.flush()
		}
	}

	group.after(group.rng.Int64N(5*simMS), func() {
		to := group.byID[work.To]
		if to.core == nil || n.unread || group.cut[[2]uint64{n.id, work.To}] {
			done(false)
			return
		}
		if err := to.core.BeginInstall(to.clock(), n.id, work.Term, work.Index); err != nil {
			done(false)
			return
		}

		toLife := to.life
		to.onInstallable = func() {
			if n.core == nil || n.life != life {
				to.core.EndInstall(to.clock(), n.id, nil, to.machine().Applied(), to.unfinished())
				to.flush()
				return
			}

			_ = n.log.Sync() // see store.WriteAhead
			snap, _ := n.machine().Snapshot(to.machine().Applied())
			if to.witness != nil {
				snap = durable.SnapshotForWitness(work.Index)
			}
			group.awaitMeta(n, life, snap, func(meta durable.SnapshotMeta, ok bool) {
				group.install(n, to, toLife, snap, meta, ok, done)
			})
		}
		to.flush()
	})
}

// awaitMeta waits until the sender's core knows that the snapshot's index is applied.
func (s *sim) awaitMeta(node *simNode, life int, snap durable.Snapshot, then func(durable.SnapshotMeta, bool)) {
	if node.core == nil || node.life != life {
		then(durable.SnapshotMeta{}, false)
		return
	}

	meta, err := node.core.SnapshotMeta(snap.Index())
	if err == nil {
		then(meta, true)
		return
	}
	if snap.Index() <= node.core.applied {
		then(durable.SnapshotMeta{}, false)
		return
	}
	s.after(simMS, func() { s.awaitMeta(node, life, snap, then) })
}

// install transfers a snapshot, and reports the outcome to done. It fails if ok is false, and
// sometimes at random.
func (s *sim) install(
	node, to *simNode, toLife int, snap durable.Snapshot, meta durable.SnapshotMeta, ok bool, done func(bool),
) {
	if to.core == nil || to.life != toLife {
		done(false)
		return
	}

	if part := to.unfinished(); part != nil && meta.Index < part.Index {
		ok = false // a volume cannot go back
	}
	if ok && meta.Index > to.machine().Applied() && meta.Conf.Has(to.id) {
		stored, _ := to.meta.Load()
		stored.Installing = &meta
		_ = to.meta.Save(stored)
		// From here on the state is invalid until the installation is complete.
		if to.witness == nil {
			to.sm.State = durabletest.NewToySM().State
			to.sm.Durable = durabletest.NewToySM().State
		}
	} else {
		ok = false
	}

	s.after(s.rng.Int64N(300*simMS), func() {
		if to.core == nil || to.life != toLife {
			done(false)
			return
		}

		if ok && s.rng.IntN(5) > 0 {
			var b bytes.Buffer
			_, _ = snap.WriteTo(&b)
			if err := to.machine().Install(&b); err != nil {
				s.t.Fatal(err)
			}
			to.fetching = to.fetching || to.fetchesAfterInstall
			to.core.EndInstall(to.clock(), node.id, &meta, to.machine().Applied(), nil)
			to.flush()
			done(true)
			return
		}

		to.core.EndInstall(to.clock(), node.id, nil, to.machine().Applied(), to.unfinished())
		to.flush()
		done(false)
	})
}

// unfinished returns the snapshot of which the node has installed only a part, or nil.
func (n *simNode) unfinished() *durable.SnapshotMeta {
	if n.witness != nil || n.sm.Applied() != 0 {
		return nil
	}
	stored, _ := n.meta.Load()
	return stored.Installing
}

// propose proposes an entry on the serving node.
func (s *sim) propose() {
	node := s.leader()
	if node == nil {
		return
	}

	var batch [][]byte
	for range 1 + s.rng.IntN(4) {
		s.count++
		number := binary.BigEndian.AppendUint64(nil, s.count)
		padding := make([]byte, s.rng.IntN(300))
		batch = append(batch, append(number, padding...))
	}

	taken, err := node.core.Propose(node.clock(), batch)
	if err != nil && !errors.Is(err, ErrTransferring) && !errors.Is(err, ErrNotLeader) {
		s.t.Fatal(err)
	}

	for _, d := range batch[:taken] {
		node.proposed[binary.BigEndian.Uint64(d)] = true
	}
	node.flush()
}

// participates reports whether the node is up and takes part in Raft.
func (n *simNode) participates() bool { return n.core != nil && n.core.rawNode != nil }

// checkpoint makes the node's state durable, and truncates its log as far as the core allows.
func (n *simNode) checkpoint() {
	group := n.s
	if !n.participates() || n.core.install.active || n.machine().Applied() == 0 {
		return
	}

	_ = n.log.Sync() // see store.WriteAhead
	index, _ := n.machine().Checkpoint(context.Background())
	n.rememberAcks()

	const retained = 40
	limit := index - min(index, retained)
	hardLimit := limit - min(limit, retained)
	upTo := min(index, n.core.KeepFrom(index, limit, hardLimit)-1)
	if upTo < n.log.FirstIndex() {
		return
	}

	conf, confIndex := n.core.Conf()
	stored, _ := n.meta.Load()
	if confIndex > stored.ConfIndex {
		stored.Conf = conf
		stored.ConfIndex = confIndex
		_ = n.meta.Save(stored)
	}
	if err := n.log.TruncatePrefix(upTo); err != nil {
		group.t.Fatal(err)
	}
}

// injectFaults repeatedly injects random faults.
func (s *sim) injectFaults() {
	if !s.chaos {
		return
	}

	node := s.nodes[s.rng.IntN(len(s.nodes))]
	if s.wiped != 0 {
		wiped := s.byID[s.wiped]
		if wiped.participates() && wiped.core.recoverTerm == 0 && !wiped.core.install.needed {
			s.wiped = 0
		}
	}

	switch s.rng.IntN(14) {
	case 0, 1:
		node.crash()
		s.after(s.rng.Int64N(1500*simMS), node.start)
	case 2:
		for _, other := range s.nodes {
			s.cut[[2]uint64{node.id, other.id}] = s.rng.IntN(3) > 0
			s.cut[[2]uint64{other.id, node.id}] = s.rng.IntN(3) > 0
		}
	case 3, 4, 5:
		clear(s.cut)
	case 6, 7:
		s.transferAtRandom()
	case 8, 9:
		node.checkpoint()
	case 10:
		s.drop = 0.1 * s.rng.Float64()
		s.dup = 0.05 * s.rng.Float64()
		s.slow = 0.02 * s.rng.Float64()
	case 12, 13:
		// Two members cannot reach each other, but the others can reach both.
		clear(s.cut)
		if leader := s.leader(); leader != nil && leader != node {
			s.cutLink(node.id, leader.id)
		}
	case 11:
		if s.changing {
			s.newMembers()
		} else if s.survivesWipe() && node.participates() {
			s.wiped = node.id
			node.wipe()
			s.after(s.rng.Int64N(500*simMS), node.start)
		}
	}

	s.after(s.rng.Int64N(300*simMS), s.injectFaults)
}

// transferAtRandom starts a transfer to a random node, or to one that the leader chooses.
func (s *sim) transferAtRandom() {
	leader := s.leader()
	if leader == nil {
		return
	}

	to := uint64(0)
	if k := s.rng.IntN(len(s.nodes) + 1); k > 0 {
		to = s.nodes[k-1].id
	}
	if _, err := leader.core.TransferLeader(leader.clock(), to, ""); err == nil {
		s.stats.transfers++
		if s.rng.IntN(2) == 0 {
			s.after(s.rng.Int64N(60*simMS), func() { s.isolate(leader) }) // the worst moment
		}
	}
	leader.flush()
}

// survivesWipe reports whether the group is expected to survive the loss of a disk now.
func (s *sim) survivesWipe() bool {
	sameMembers := len(s.byID) == len(s.first)
	hasWitness := len(s.first) > 0 && durable.IsWitness(s.first[len(s.first)-1])
	redundant := sameMembers && !hasWitness && len(s.nodes) > 1
	otherLosses := s.wiped != 0 || s.power.fails
	return redundant && !otherLosses && s.now > 3000*simMS
}

// isolate cuts all links of a node. It does nothing without chaos.
func (s *sim) isolate(node *simNode) {
	if !s.chaos {
		return
	}
	for _, other := range s.nodes {
		s.cutLink(node.id, other.id)
	}
}

// load keeps proposing entries until the chaos ends.
func (s *sim) load() {
	if !s.chaos {
		return
	}
	s.propose()

	pause := s.rng.Int64N(20 * simMS)
	if s.rng.IntN(50) == 0 {
		pause += s.rng.Int64N(1500 * simMS) // long enough for an isolated member to catch up
	}
	s.after(pause, s.load)
}

// settle heals all faults and expects the group to converge.
func (s *sim) settle() {
	s.chaos = false
	s.drop = 0
	s.dup = 0
	s.slow = 0
	clear(s.cut)
	for _, node := range s.nodes {
		node.start()
	}

	agreed := func() bool {
		leader := s.leader()
		if leader == nil || s.want != nil {
			return false
		}

		want, _ := leader.sm.Hash()
		for _, node := range s.nodes {
			if !slices.Contains(s.members, node.id) {
				continue
			}
			if node.witness != nil {
				if node.witness.Applied() != want {
					return false
				}
				continue
			}
			if got, _ := node.sm.Hash(); got != want || node.core.lastIndex != leader.core.lastIndex ||
				node.core.recoverTerm != 0 {
				return false
			}
		}
		return want >= s.acked
	}

	if !s.until(20*time.Second, agreed) && !s.t.Failed() {
		for _, node := range s.nodes {
			if node.core != nil {
				s.t.Logf("%+v", node.core.Status(node.clock()))
			}
		}
		s.t.Fatalf("the group does not come together; members %v, wanted %v", s.members, s.want)
	}
	if s.t.Failed() {
		return
	}
	if a := s.leader().sm.Applied(); a < s.acked {
		s.t.Fatalf("applied %d, but %d was acknowledged", a, s.acked)
	}
}

func runChaos(t *testing.T, seed uint64, n int, d time.Duration) *sim {
	group := newSim(t, seed, n)
	group.chaos = true
	group.after(0, group.load)
	group.after(simMS*500, group.injectFaults)
	group.run(d)
	group.settle()
	return group
}

// firstSeed lets a long run try other seeds.
var firstSeed = flag.Uint64("sim.first", 0, "the first seed of simulations")

// seeds returns the number of histories that a test tries, given that of the long tier.
func seeds(long uint64) uint64 { return tier.Size(long/10, long) }

func TestSimulation(t *testing.T) {
	total := 0
	for seed := *firstSeed; seed < *firstSeed+seeds(100); seed++ {
		n := []int{3, 3, 5, 2, 1}[seed%5]
		t.Run(fmt.Sprintf("seed=%d,nodes=%d", seed, n), func(t *testing.T) {
			group := runChaos(t, seed, n, 15*time.Second)
			total += group.stats.applied
			if testing.Verbose() {
				t.Logf("%+v acked %d", group.stats, group.acked)
			}
		})
	}

	if total == 0 {
		t.Error("nothing was ever applied")
	}
}

func TestSimulationIsDeterministic(t *testing.T) {
	a := runChaos(t, 42, 3, 5*time.Second)
	b := runChaos(t, 42, 3, 5*time.Second)
	if a.trace != b.trace {
		t.Errorf("two runs of one seed have the traces %x and %x, want them equal", a.trace, b.trace)
	}
}

var quiet = slog.New(slog.DiscardHandler)

// load recovers a member's files and returns the configuration of its Core.
func load(cfg durable.Config) (Config, error) {
	cfg.Stateless = durable.IsWitness(uint64(cfg.ID))
	state, err := durable.Load(cfg)
	return Config{ID: uint64(cfg.ID), Peers: durable.RaftIDs(cfg.Peers), Log: cfg.Log, State: state, Logger: quiet}, err
}
