package core

import (
	"bytes"
	"container/heap"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"hash/fnv"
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
//   - no two nodes may serve at the same time,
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

	timing Timing
	// truth maps each index applied on any node to the state hash after that index.
	truth map[uint64]uint64
	acked uint64 // highest index acknowledged to its proposer
	count uint64 // proposals

	drop, dup float64
	slow      float64            // fraction of messages that are greatly delayed
	cut       map[[2]uint64]bool // from, to
	ready     map[uint64]uint64  // term of LeaderReady -> node
	doubts    int                // NoNewerReplica events
	stats     struct{ readies, transfers, snapshots, wipes, crashes, applied, beats int }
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
}

type simNode struct {
	s          *sim
	id         uint64
	core       *Core // nil while down
	life       int   // counts starts
	boots      int   // counts power failures
	fetching   bool  // see Config.Incomplete
	log        *durabletest.MemLog
	meta       *durabletest.MemMeta
	sm         *durabletest.ToySM
	witness    *durable.WitnessStateMachine // used instead of sm; recreated on each start
	rate       float64                      // of its clock
	offset     int64
	succession *Succession // from its last LeaderReady
	appends    []AppendWork
	applies    []ApplyWork
	sending    []*raftpb.Message // messages with entries that have not arrived yet
	writing    bool
	applying   bool
	commit     raftpb.HardState
	proposed   map[uint64]bool // numbers proposed since the last start
	onInstal   func()
	fresh      bool  // has never hosted the group
	lost       bool  // permanently
	outs       int   // OutOfSync events
	paused     int64 // stalled until this time
	change     *MemberChange
	slow       int64 // minimum time to apply
	unread     bool  // its state is unreadable, so it cannot produce snapshots
	hangs      bool  // its disk is hung
	crawls     int64 // maximum duration of each write
}

type simEvent struct {
	at  int64
	seq int
	fn  func()
}

type eventQueue []simEvent

func (q eventQueue) Len() int { return len(q) }
func (q eventQueue) Less(i, j int) bool {
	return q[i].at < q[j].at || (q[i].at == q[j].at && q[i].seq < q[j].seq)
}
func (q eventQueue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *eventQueue) Push(x any)   { *q = append(*q, x.(simEvent)) }
func (q *eventQueue) Pop() any {
	old := *q
	e := old[len(old)-1]
	*q = old[:len(old)-1]
	return e
}

const simMS = int64(time.Millisecond)

func newSim(t testing.TB, seed uint64, n int) *sim {
	s := &sim{t: t, rng: rand.New(rand.NewPCG(seed, 7)), timing: DefaultTiming(), truth: map[uint64]uint64{0: 0}, cut: map[[2]uint64]bool{}, ready: map[uint64]uint64{}, byID: map[uint64]*simNode{}}
	for i := 1; i <= n; i++ {
		s.add(uint64(i)).fresh = true
		s.first = append(s.first, uint64(i))
	}
	return s.begin()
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
	node := &simNode{s: s, id: id, log: &durabletest.MemLog{}, meta: &durabletest.MemMeta{}, sm: durabletest.NewToySM(), offset: s.rng.Int64N(1e15)}
	// The drift allowed is 10 ms in 160 ms: two clocks may differ by 6 %.
	node.rate = 1 + 0.03*(2*s.rng.Float64()-1)
	s.nodes = append(s.nodes, node)
	s.byID[id] = node
	return node
}

func (s *sim) after(d int64, fn func()) {
	s.seq++
	heap.Push(&s.queue, simEvent{s.now + d, s.seq, fn})
}

func (s *sim) note(parts ...uint64) {
	h := fnv.New64a()
	for _, p := range append(parts, s.trace, uint64(s.now)) {
		h.Write(binary.BigEndian.AppendUint64(nil, p))
	}
	s.trace = h.Sum64()
}

// run runs for d of real time.
func (s *sim) run(d time.Duration) {
	end := s.now + int64(d)
	for len(s.queue) > 0 && s.queue[0].at <= end && !s.t.Failed() {
		e := heap.Pop(&s.queue).(simEvent)
		s.now = e.at
		e.fn()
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
	for _, n := range s.nodes {
		if n.core == nil || !n.core.Serving(n.clock()) {
			continue
		}
		if serving != nil {
			s.t.Fatalf("%v: nodes %d (term %d) and %d (term %d) both serve", time.Duration(s.now), serving.id, serving.core.state.term, n.id, n.core.state.term)
		}
		serving = n
		s.checkLosses(n)
		if a := n.sm.Applied(); a < s.acked {
			s.t.Fatalf("%v: node %d serves at %d, but %d was acknowledged", time.Duration(s.now), n.id, a, s.acked)
		}
	}
}

func (s *sim) leader() *simNode {
	for _, n := range s.nodes {
		if n.core != nil && n.core.Serving(n.clock()) {
			return n
		}
	}
	return nil
}

func (n *simNode) clock() int64 { return n.offset + int64(float64(n.s.now)*n.rate) }

func (n *simNode) start() {
	if n.core != nil || n.lost {
		return
	}
	s := n.s
	n.life++
	if durable.IsWitness(n.id) {
		n.witness = durable.NewWitnessStateMachine(n.log)
	}
	_ = n.log.Sync() // as opening a log does
	cfg, err := load(durable.Config{ID: transport.MemberID(n.id), Peers: durable.MemberIDs(s.first), Fresh: n.fresh, Boot: n.boot(), Log: n.log, Meta: n.meta, StateMachine: n.machine()})
	if err != nil {
		s.t.Fatalf("node %d: %v", n.id, err)
	}
	cfg.Timing = s.timing
	cfg.MessageBytes = 512
	cfg.InflightBytes = 4096
	cfg.ApplyBytes = 1024
	cfg.Seed = s.rng.Uint64()
	cfg.Incomplete = func() bool { return n.fetching }
	cfg.MayBuffer = func(entry []byte) bool { return len(entry)%32 != 0 }
	cfg.LossEntry = func() []byte { return []byte(s.power.lossEntry) }
	if n.core, err = New(n.clock(), cfg); err != nil {
		s.t.Fatalf("node %d: %v", n.id, err)
	}
	n.core.insync.runAhead = s.ahead
	n.core.SetBuffering(n.clock(), s.power.buffering)
	n.appends = nil
	n.applies = nil
	n.writing = false
	n.applying = false
	n.commit = raftpb.HardState{}
	n.onInstal = nil
	n.proposed = map[uint64]bool{}
	n.change = nil
	n.fresh = false
	n.sending = nil
	s.note(1, n.id)
	n.flush()
	n.tick(n.life)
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
		switch {
		case n.core == nil || n.life != life:
		case n.s.now < n.paused:
			n.guarded(n.paused-n.s.now+n.s.rng.Int64N(2*simMS), fn)
		default:
			fn()
		}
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

func (n *simNode) tick(int) {
	d := int64(float64(n.s.timing.Tick) / n.rate)
	if n.s.chaos && n.s.rng.IntN(500) == 0 {
		d += n.s.rng.Int64N(400 * simMS) // the process stalls, and so, roughly, do its other inputs
	}
	n.guarded(d, func() {
		n.core.Tick(n.clock())
		n.flush()
		n.changeMembers()
		n.tick(0)
	})
}

// crash discards the state that is not durable. Some of the work in progress completes and some
// does not.
func (n *simNode) crash() {
	s := n.s
	if n.core == nil {
		return
	}
	s.stats.crashes++
	s.note(2, n.id)
	n.core = nil
	n.life++
	for i := range n.appends {
		if s.rng.IntN(2) == 0 {
			break
		}
		n.write(&n.appends[i])
	}
	n.appends = nil
	if n.witness == nil && n.sm.State.Applied > n.sm.Durable.Applied && s.rng.IntN(2) == 0 {
		n.sm.State = n.sm.Durable
	}
	for _, o := range s.nodes {
		if o != n && o.core != nil && s.rng.IntN(2) == 0 {
			o := o
			o.guarded(s.rng.Int64N(20*simMS), func() {
				if n.core == nil {
					o.core.PeerGone(o.clock(), n.id)
					o.flush()
				}
			})
		}
	}
}

// wipe erases the disk.
func (n *simNode) wipe() {
	n.crash()
	n.s.note(3, n.id)
	n.s.stats.wipes++
	n.log, n.meta, n.sm = &durabletest.MemLog{}, &durabletest.MemMeta{}, durabletest.NewToySM()
}

func (n *simNode) write(w *AppendWork) {
	s := n.s
	fail := func(err error) {
		if err != nil {
			n.s.t.Fatalf("node %d: %v", n.id, err)
		}
	}
	if w.Meta != nil {
		fail(n.meta.Save(w.Meta))
	}
	if w.Recover != 0 {
		m, _ := n.meta.Load()
		m.Recover = w.Recover
		m.RolledBack = w.RolledBack
		m.PowerLost = false
		fail(n.meta.Save(m))
	}
	if w.Snapshot != nil {
		fail(n.log.Reset(w.Snapshot.Index, w.Snapshot.Term))
		m, _ := n.meta.Load()
		m.Conf = w.Snapshot.Conf
		m.ConfIndex = w.Snapshot.ConfIndex
		m.Installing = nil
		fail(n.meta.Save(m))
	}
	if w.HardState != (raftpb.HardState{}) {
		n.commit = w.HardState
	}
	if w.Buffered {
		n.markBuffering(n.boot())
	}
	if w.Settle {
		defer n.markBuffering("")
	}
	if w.Sync {
		fail(n.log.Append(wal.Batch{Entries: w.Entries, HardState: n.commit, Buffered: w.Buffered || (s.power.neverFlush && len(w.Entries) > 0)}))
		n.commit = raftpb.HardState{}
	} else if len(w.Entries) > 0 {
		n.s.t.Fatalf("entries without a sync")
	}
}

// flush processes the core's output.
func (n *simNode) flush() {
	s := n.s
	for _, e := range n.core.out.Events {
		if e.Kind == OutOfSync {
			n.outs++
		}
		if e.Kind == NoNewerReplica {
			n.s.doubts++
		}
		if e.Kind == MayHaveLost {
			s.forgetLost(n)
		}
		if e.Kind == LeaderReady {
			if other, ok := s.ready[e.Term]; ok && other != n.id {
				s.t.Fatalf("nodes %d and %d both lead term %d", other, n.id, e.Term)
			}
			s.ready[e.Term] = n.id
			s.stats.readies++
			s.lastReady = s.now
		}
	}
	out := n.core.Take()
	for _, e := range out.Events {
		if e.Kind == LeaderReady {
			n.succession = e.Succession
		}
	}
	for _, m := range out.Messages {
		s.send(m)
	}
	n.appends = append(n.appends, out.Appends...)
	n.applies = append(n.applies, out.Applies...)
	n.checkReusable(out.Reusable)
	if out.Flush {
		n.flushLog()
	}
	for _, w := range out.Snapshots {
		n.sendSnapshot(w)
	}
	n.pump()
	if n.onInstal != nil && n.core.Installable() {
		f := n.onInstal
		n.onInstal = nil
		f()
	}
}

// checkReusable looks for the given entries everywhere a real node would still reference them.
func (n *simNode) checkReusable(reusable Reusable) {
	if reusable.UpTo == 0 {
		return
	}
	look := func(where string, entries []raftpb.Entry) {
		for _, e := range entries {
			if e.Index > reusable.After && e.Index <= reusable.UpTo && len(e.Data) > 0 {
				n.s.t.Fatalf("node %d calls entry %d spent, which is being %s", n.id, e.Index, where)
			}
		}
	}
	for _, w := range n.appends {
		look("written", w.Entries)
	}
	for _, w := range slices.Concat(n.applies, n.core.install.heldWork) {
		look("applied", w.Entries)
	}
	for _, m := range n.sending {
		look("sent", m.Entries)
	}
}

// pump keeps the two workers busy.
func (n *simNode) pump() {
	s := n.s
	if !n.writing && len(n.appends) > 0 {
		n.writing = true
		batch := 1 + s.rng.IntN(len(n.appends))
		d := 50000 + s.rng.Int64N(2*simMS)
		if n.crawls > 0 {
			d += n.crawls/10 + s.rng.Int64N(n.crawls)
		}
		if s.rng.IntN(200) == 0 && !s.steady {
			d += s.rng.Int64N(100 * simMS)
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
	if !n.applying && len(n.applies) > 0 {
		n.applying = true
		n.onDisk(n.slow+s.rng.Int64N(simMS), func() {
			w := n.applies[0]
			n.applies = n.applies[1:]
			n.applying = false
			n.apply(w.Entries)
			n.core.ApplyDone(n.clock(), &w)
			n.flush()
		})
	}
}

func (n *simNode) apply(entries []raftpb.Entry) {
	s := n.s
	have := n.machine().Applied()
	for _, e := range entries {
		if e.Index <= have {
			continue
		}
		var err error
		if e.Type == raftpb.EntryNormal {
			_, err = n.machine().Apply(e.Index, e.Data)
		} else {
			err = n.machine().AdvanceTo(e.Index)
		}
		if err != nil {
			s.t.Fatalf("node %d: %v", n.id, err)
		}
		if n.witness != nil {
			if e.Type == raftpb.EntryNormal && len(e.Data) > 0 {
				s.t.Fatalf("witness %d was sent what entry %d holds", n.id, e.Index)
			}
			continue
		}
		_, hash := n.sm.Hash()
		if want, ok := s.truth[e.Index]; ok && want != hash {
			s.t.Fatalf("%v: node %d applied another entry at %d", time.Duration(s.now), n.id, e.Index)
		}
		s.truth[e.Index] = hash
		s.stats.applied++
		if string(e.Data) == lossEntry && e.Index >= s.power.lostFrom {
			s.power.lostFrom = 0
		}
		if len(e.Data) >= 8 && n.proposed[binary.BigEndian.Uint64(e.Data)] {
			// The client gets its reply now.
			s.acked = max(s.acked, e.Index)
		}
	}
}

func (s *sim) send(m raftpb.Message) {
	if m.Type == raftpb.MsgHeartbeat {
		s.stats.beats++
	}
	s.note(4, m.From, m.To, uint64(m.Type), m.Index)
	if s.cut[[2]uint64{m.From, m.To}] || s.rng.Float64() < s.drop {
		return
	}
	copies := 1
	if s.rng.Float64() < s.dup {
		copies = 2
	}
	from := s.byID[m.From]
	if len(m.Entries) > 0 {
		from.sending = append(from.sending, &m)
	}
	for range copies {
		d := 100000 + s.rng.Int64N(2*simMS)
		if s.rng.Float64() < s.slow {
			d += s.rng.Int64N(500 * simMS)
		}
		s.after(d, func() {
			from.sending = slices.DeleteFunc(from.sending, func(other *raftpb.Message) bool { return other == &m })
			to := s.byID[m.To]
			if to.core == nil {
				return
			}
			c := m
			c.Context = slices.Clone(m.Context)
			c.Entries = slices.Clone(m.Entries)
			take := func() {
				to.core.Step(to.clock(), c)
				to.flush()
			}
			if s.now < to.paused {
				to.guarded(0, take)
				return
			}
			take()
		})
	}
}

func (n *simNode) sendSnapshot(w SnapshotWork) {
	s := n.s
	s.stats.snapshots++
	life := n.life
	done := func(ok bool) {
		if n.core != nil && n.life == life {
			if n.unread {
				n.core.SnapshotUnreadable(n.clock(), w.To)
			}
			n.core.SnapshotDone(n.clock(), w.To, ok)
			n.flush()
		}
	}
	s.after(s.rng.Int64N(5*simMS), func() {
		to := s.byID[w.To]
		if to.core == nil || n.unread || s.cut[[2]uint64{n.id, w.To}] || to.core.BeginInstall(to.clock(), n.id, w.Term, w.Index) != nil {
			done(false)
			return
		}
		toLife := to.life
		to.onInstal = func() {
			if n.core == nil || n.life != life {
				to.core.EndInstall(to.clock(), n.id, nil, to.machine().Applied(), to.unfinished())
				to.flush()
				return
			}
			_ = n.log.Sync() // see store.WriteAhead
			snap, _ := n.machine().Snapshot(to.machine().Applied())
			if to.witness != nil {
				snap = durable.SnapshotForWitness(w.Index)
			}
			s.awaitMeta(n, life, snap, func(meta durable.SnapshotMeta, ok bool) { s.install(n, to, toLife, snap, meta, ok, done) })
		}
		to.flush()
	})
}

// awaitMeta waits until the sender's core knows that the snapshot's index is applied.
func (s *sim) awaitMeta(n *simNode, life int, snap durable.Snapshot, then func(durable.SnapshotMeta, bool)) {
	if n.core == nil || n.life != life {
		then(durable.SnapshotMeta{}, false)
		return
	}
	meta, err := n.core.SnapshotMeta(snap.Index())
	if err == nil {
		then(meta, true)
		return
	}
	if snap.Index() <= n.core.applied {
		then(durable.SnapshotMeta{}, false)
		return
	}
	s.after(simMS, func() { s.awaitMeta(n, life, snap, then) })
}

func (s *sim) install(n, to *simNode, toLife int, snap durable.Snapshot, meta durable.SnapshotMeta, ok bool, done func(bool)) {
	if to.core == nil || to.life != toLife {
		done(false)
		return
	}
	if part := to.unfinished(); part != nil && meta.Index < part.Index {
		ok = false // a volume cannot go back
	}
	if ok && meta.Index > to.machine().Applied() && meta.Conf.Has(to.id) {
		m, _ := to.meta.Load()
		m.Installing = &meta
		_ = to.meta.Save(m)
		// From here on the state is invalid until the installation is complete.
		if to.witness == nil {
			to.sm.State, to.sm.Durable = durabletest.NewToySM().State, durabletest.NewToySM().State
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
			to.core.EndInstall(to.clock(), n.id, &meta, to.machine().Applied(), nil)
			to.flush()
			done(true)
			return
		}
		to.core.EndInstall(to.clock(), n.id, nil, to.machine().Applied(), to.unfinished())
		to.flush()
		done(false)
	})
}

// unfinished returns the snapshot of which the node has installed only a part, or nil.
func (n *simNode) unfinished() *durable.SnapshotMeta {
	if m, _ := n.meta.Load(); n.witness == nil && n.sm.Applied() == 0 {
		return m.Installing
	}
	return nil
}

// propose proposes an entry on the serving node.
func (s *sim) propose() {
	n := s.leader()
	if n == nil {
		return
	}
	var batch [][]byte
	for range 1 + s.rng.IntN(4) {
		s.count++
		batch = append(batch, append(binary.BigEndian.AppendUint64(nil, s.count), make([]byte, s.rng.IntN(300))...))
	}
	taken, err := n.core.Propose(n.clock(), batch)
	if err != nil && !errors.Is(err, ErrTransferring) && !errors.Is(err, ErrNotLeader) {
		s.t.Fatal(err)
	}
	for _, d := range batch[:taken] {
		n.proposed[binary.BigEndian.Uint64(d)] = true
	}
	n.flush()
}

func (n *simNode) checkpoint() {
	s := n.s
	if n.core == nil || n.core.rawNode == nil || n.core.install.active || n.machine().Applied() == 0 {
		return
	}
	_ = n.log.Sync() // see store.WriteAhead
	index, _ := n.machine().Checkpoint(context.Background())
	n.rememberAcks()
	laggards := uint64(0)
	if index > 40 {
		laggards = index - 40
	}
	upTo := min(index, n.core.KeepFrom(index, laggards, laggards-min(laggards, 40))-1)
	if upTo < n.log.FirstIndex() {
		return
	}
	conf, confIndex := n.core.Conf()
	m, _ := n.meta.Load()
	if confIndex > m.ConfIndex {
		m.Conf = conf
		m.ConfIndex = confIndex
		_ = n.meta.Save(m)
	}
	if err := n.log.TruncatePrefix(upTo); err != nil {
		s.t.Fatal(err)
	}
}

// injectFaults repeatedly injects random faults.
func (s *sim) injectFaults() {
	if !s.chaos {
		return
	}
	n := s.nodes[s.rng.IntN(len(s.nodes))]
	if s.wiped != 0 {
		w := s.byID[s.wiped]
		if w.core != nil && w.core.rawNode != nil && w.core.recoverTerm == 0 && !w.core.install.needed {
			s.wiped = 0
		}
	}
	switch s.rng.IntN(14) {
	case 0, 1:
		n.crash()
		s.after(s.rng.Int64N(1500*simMS), n.start)
	case 2:
		for _, o := range s.nodes {
			s.cut[[2]uint64{n.id, o.id}] = s.rng.IntN(3) > 0
			s.cut[[2]uint64{o.id, n.id}] = s.rng.IntN(3) > 0
		}
	case 3, 4, 5:
		clear(s.cut)
	case 6, 7:
		if l := s.leader(); l != nil {
			to := uint64(0)
			if k := s.rng.IntN(len(s.nodes) + 1); k > 0 {
				to = s.nodes[k-1].id
			}
			if _, err := l.core.TransferLeader(l.clock(), to, ""); err == nil {
				s.stats.transfers++
				if s.rng.IntN(2) == 0 {
					s.after(s.rng.Int64N(60*simMS), func() { s.isolate(l) }) // the worst moment
				}
			}
			l.flush()
		}
	case 8, 9:
		n.checkpoint()
	case 10:
		s.drop, s.dup, s.slow = 0.1*s.rng.Float64(), 0.05*s.rng.Float64(), 0.02*s.rng.Float64()
	case 12, 13:
		// Two members cannot reach each other, but the others can reach both.
		clear(s.cut)
		if l := s.leader(); l != nil && l != n {
			s.cut[[2]uint64{n.id, l.id}] = true
			s.cut[[2]uint64{l.id, n.id}] = true
		}
	case 11:
		if s.changing {
			s.newMembers()
		} else if len(s.byID) == len(s.first) && (len(s.first) == 0 || !durable.IsWitness(s.first[len(s.first)-1])) && len(s.nodes) > 1 && s.wiped == 0 && !s.power.fails && s.now > 3000*simMS && n.core != nil && n.core.rawNode != nil {
			s.wiped = n.id
			n.wipe()
			s.after(s.rng.Int64N(500*simMS), n.start)
		}
	}
	s.after(s.rng.Int64N(300*simMS), s.injectFaults)
}

func (s *sim) isolate(n *simNode) {
	if !s.chaos {
		return
	}
	for _, o := range s.nodes {
		s.cut[[2]uint64{n.id, o.id}] = true
		s.cut[[2]uint64{o.id, n.id}] = true
	}
}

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
	for _, n := range s.nodes {
		n.start()
	}
	agreed := func() bool {
		l := s.leader()
		if l == nil || s.want != nil {
			return false
		}
		want, _ := l.sm.Hash()
		for _, n := range s.nodes {
			if !slices.Contains(s.members, n.id) {
				continue
			}
			if n.witness != nil {
				if n.witness.Applied() != want {
					return false
				}
				continue
			}
			if got, _ := n.sm.Hash(); got != want || n.core.last != l.core.last || n.core.recoverTerm != 0 {
				return false
			}
		}
		return want >= s.acked
	}
	if !s.until(20*time.Second, agreed) && !s.t.Failed() {
		for _, n := range s.nodes {
			if n.core != nil {
				s.t.Logf("%+v", n.core.Status(n.clock()))
			}
		}
		s.t.Fatalf("the group does not come together; members %v, wanted %v", s.members, s.want)
	}
	if a := s.leader().sm.Applied(); a < s.acked {
		s.t.Fatalf("applied %d, but %d was acknowledged", a, s.acked)
	}
}

func runChaos(t *testing.T, seed uint64, n int, d time.Duration) *sim {
	s := newSim(t, seed, n)
	s.chaos = true
	s.after(0, s.load)
	s.after(simMS*500, s.injectFaults)
	s.run(d)
	s.settle()
	return s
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
			s := runChaos(t, seed, n, 15*time.Second)
			total += s.stats.applied
			if testing.Verbose() {
				t.Logf("%+v acked %d", s.stats, s.acked)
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
		t.Error("two runs of one seed differ")
	}
}

var quiet = slog.New(slog.DiscardHandler)

// load recovers a member's files and returns the configuration of its Core.
func load(cfg durable.Config) (Config, error) {
	cfg.Stateless = durable.IsWitness(uint64(cfg.ID))
	state, err := durable.Load(cfg)
	return Config{ID: uint64(cfg.ID), Peers: durable.RaftIDs(cfg.Peers), Log: cfg.Log, State: state, Logger: quiet}, err
}
