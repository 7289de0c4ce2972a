package replica

import (
	"fmt"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// inbox is what the next turn has to look at. Whoever puts something in calls Replica.work, or
// signal if it does not want to do the work itself.
type inbox struct {
	wake chan struct{} // holds at most one token
	// puts counts what was ever put in, proposals included.
	puts atomic.Uint64

	mu       sync.Mutex
	messages []Message
	bytes    int64 // of messages
	appended []AppendWork
	applied  []ApplyWork
	calls    []func(now int64)
	tick     bool
	round    uint64 // the number of that tick
}

// maxInboxBytes bounds messages that wait for the loop. Those beyond are dropped, as a network
// would; raft sends again.
const maxInboxBytes = 128 << 20

// signal wakes the run loop.
func (b *inbox) signal() {
	b.puts.Add(1)
	select {
	case b.wake <- struct{}{}:
	default:
	}
}

func (b *inbox) call(f func(now int64)) {
	b.mu.Lock()
	b.calls = append(b.calls, f)
	b.mu.Unlock()
	b.puts.Add(1)
}

func (b *inbox) receive(msgs []Message) {
	b.mu.Lock()
	for i := range msgs {
		size := int64(64)
		for j := range msgs[i].Entries {
			size += int64(len(msgs[i].Entries[j].Data)) + 64
		}
		if b.bytes+size > maxInboxBytes {
			continue
		}
		b.bytes += size
		b.messages = append(b.messages, msgs[i])
	}
	b.mu.Unlock()
	b.puts.Add(1)
}

func (b *inbox) appendDone(works []AppendWork) {
	b.mu.Lock()
	b.appended = append(b.appended, works...)
	b.mu.Unlock()
	b.puts.Add(1)
}

func (b *inbox) applyDone(w ApplyWork) {
	b.mu.Lock()
	b.applied = append(b.applied, w)
	b.mu.Unlock()
	b.puts.Add(1)
}

// tickDue notes that a tick is due. It reports whether the last one was not looked at yet, and
// whether there is nothing else to look at.
func (b *inbox) tickDue(round uint64) (missed, alone bool) {
	b.mu.Lock()
	missed = b.tick
	b.tick, b.round = true, round
	alone = len(b.messages)+len(b.appended)+len(b.applied)+len(b.calls) == 0
	b.mu.Unlock()
	b.puts.Add(1)
	return missed, alone
}

// turn is the content of an inbox.
type turn struct {
	messages []Message
	appended []AppendWork
	applied  []ApplyWork
	calls    []func(now int64)
	tick     bool
	round    uint64
}

// take empties the inbox, which puts the next messages into spare.
func (b *inbox) take(spare []Message) turn {
	b.mu.Lock()
	defer b.mu.Unlock()
	t := turn{b.messages, b.appended, b.applied, b.calls, b.tick, b.round}
	b.messages, b.appended, b.applied, b.calls, b.tick, b.bytes = spare, nil, nil, nil, false, 0
	return t
}

// catch turns a panic into the end of the replica.
func (r *Replica) catch() {
	if p := recover(); p != nil {
		r.fail(fmt.Errorf("replica: %v\n%s", p, debug.Stack()))
	}
}

// run takes the turns that nobody else takes: those for what came while somebody else was taking
// one, and those after a tick that found more to do.
func (r *Replica) run() {
	r.turning.Lock()
	r.open = true
	r.dispatch(r.cfg.Clock.MonotonicNS()) // a group of one has work from the beginning
	r.turning.Unlock()
	for {
		select {
		case <-r.inbox.wake:
		case <-r.ctx.Done():
			return
		}
		r.turning.Lock()
		r.turn()
	}
}

// work takes a turn, unless somebody else is taking one; then the run loop takes another one
// afterwards. Those who put something into the inbox call it, so that a request on its way through
// this replica does not wait for the run loop to wake up at each step.
func (r *Replica) work() {
	if r.turning.TryLock() {
		r.turn()
	}
}

// turn does what the inbox asks for. It is called with turning held and releases it.
func (r *Replica) turn() {
	seen := r.inbox.puts.Load()
	func() {
		defer r.turning.Unlock()
		defer r.catch()
		if r.open && r.ctx.Err() == nil {
			r.takeTurn()
		}
	}()
	// Who put something in meanwhile did not get turning.
	if r.inbox.puts.Load() != seen {
		r.inbox.signal()
	}
}

func (r *Replica) takeTurn() {
	t := r.inbox.take(r.spare)
	// The time is read after the messages were taken, so that no promise begins before its
	// heartbeat came.
	now := r.cfg.Clock.MonotonicNS()
	r.core.Wake(now)
	for i := range t.appended {
		r.appending.Add(-1)
		r.core.AppendDone(now, &t.appended[i])
	}
	for i := range t.applied {
		r.core.ApplyDone(now, &t.applied[i])
	}
	for i := range t.messages {
		r.core.Step(now, t.messages[i])
	}
	r.spare = emptied(t.messages)
	if t.tick {
		r.appends.withdraw() // who has offered help may be held up
		r.applies.withdraw()
		r.wakeApplies()
		r.core.quiet.round = t.round
		r.noteProgress(now)
		r.core.Tick(now)
	}
	for _, f := range t.calls {
		f(now)
	}
	r.propose(now)
	r.dispatch(now)
}

// call lets a turn run f. It does not wait for that.
func (r *Replica) call(f func(now int64)) {
	r.inbox.call(f)
	r.work()
}

// propose hands proposals to raft as far as it has room.
func (r *Replica) propose(now int64) {
	if entries := r.proposals.take(); len(entries) > 0 || r.turns.Len() > 0 {
		r.proposals.release(r.turns.Propose(r.core, now, entries))
		r.queued.Store(r.turns.Len() > 0)
	}
}

// dispatch publishes what has changed and hands out what there is to do, in this order: nothing
// that the others learn may be untrue here.
func (r *Replica) dispatch(now int64) {
	out := r.core.Take()
	r.servingTerm.Store(r.core.Term())
	r.servingUntil.Store(r.core.ServingUntil())
	if r.failed.Load() != nil || r.ctx.Err() != nil {
		r.servingUntil.Store(0)
	}
	r.diskTakes.Store(r.core.disk.usual)
	r.atEase.Store(r.core.atEase())
	r.cfg.Ticks.setStride(r, r.core.stride())
	if r.core.confIndex != r.votersIndex {
		r.publishVoters()
	}
	for _, e := range out.Events {
		switch e.Kind {
		case LeaderReady:
			r.proposals.open()
		case LeaderLost:
			r.proposals.close(ErrNotLeader)
			r.turns.Drop()
			r.queued.Store(false)
		}
		r.cfg.Logger.Debug("raft", "event", e.Kind.String(), "term", e.Term, "leader", e.Leader)
	}
	r.events.put(out.Events)
	done := r.putAppends(out.Appends)
	r.putApplies(out.Applies)
	if out.StopInstall && r.stopInstall != nil {
		r.stopInstall()
	}
	r.send(now, out.Messages)
	r.core.recycle(out.Messages)
	if s := out.Spent; s.UpTo > 0 && r.cfg.Reuse != nil {
		r.cfg.Log.Release(s.After, s.UpTo, r.cfg.Reuse)
	}
	r.setAlarm(now, out.Wake)
	for _, w := range out.Snapshots {
		sent := new(atomic.Int64)
		r.sentBytes[w.To] = sent
		r.goRun(func() { r.sendSnapshot(w, sent) })
	}
	if len(done) > 0 {
		for i := range done {
			r.core.AppendDone(now, &done[i])
		}
		r.dispatch(now)
		return
	}
	if len(r.waiters) > 0 {
		waiting := r.waiters[:0]
		for _, done := range r.waiters {
			if !done() {
				waiting = append(waiting, done)
			}
		}
		r.waiters = waiting
	}
}

// alarmDelay lets the next request come before the alarm, which then need not wake anybody.
const alarmDelay = time.Millisecond

// setAlarm has a turn taken soon after a time, in place of the one that was set before; 0: none.
func (r *Replica) setAlarm(now, at int64) {
	switch after := time.Duration(at-now) + alarmDelay; {
	case at == r.alarmAt:
	case at == 0:
		r.alarm.Stop()
	case r.alarm == nil:
		r.alarm = time.AfterFunc(after, r.inbox.signal)
	default:
		r.alarm.Reset(after)
	}
	r.alarmAt = at
}

// putAppends hands works to the append worker, and returns those that are done already: they only
// change the commit index, which goes with the next write anyway, and the worker has nothing before
// them.
func (r *Replica) putAppends(works []AppendWork) (done []AppendWork) {
	for len(works) > 0 && works[0].commitOnly() && r.appending.Load() == 0 {
		if hs := works[0].HardState; !raft.IsEmptyHardState(hs) {
			r.commit = hs
		}
		done, works = append(done, works[0]), works[1:]
	}
	if len(works) == 0 {
		return done
	}
	if raft.IsEmptyHardState(works[0].HardState) {
		works[0].HardState = r.commit
	}
	r.commit = raftpb.HardState{}
	r.appending.Add(int64(len(works)))
	r.appends.put(works)
	return done
}

// applyBulk is how many small entries a follower gathers before it applies them.
const applyBulk = 64

// putApplies hands works to the apply worker. Nobody waits for a follower that applies, so while
// more entries are coming its worker is woken for several at once, and at the next tick at the
// latest.
func (r *Replica) putApplies(works []ApplyWork) {
	if len(works) == 0 {
		return
	}
	r.applies.add(works)
	patient := r.core.state.role == raft.StateFollower && r.appending.Load() > 0
	for _, w := range works {
		r.unapplied += len(w.Entries)
		patient = patient && !slices.ContainsFunc(w.Entries, func(e raftpb.Entry) bool {
			return e.Type != raftpb.EntryNormal || len(e.Data) > smallBytes
		})
	}
	if !patient || r.unapplied >= applyBulk {
		r.wakeApplies()
	}
}

func (r *Replica) wakeApplies() {
	if r.unapplied > 0 {
		r.unapplied = 0
		r.applies.signal()
	}
}

// eventWorker calls Config.Event.
func (r *Replica) eventWorker() {
	r.events.serve(r.ctx.Done(), func(events []Event) bool {
		for _, e := range events {
			r.cfg.Event(e)
		}
		return true
	}, nil)
}

// Receive takes messages from the transport (transport.Handler).
func (r *Replica) Receive(msgs []Message) {
	r.inbox.receive(msgs)
	r.work()
}

// Unreachable takes from the transport that messages to a node were lost.
func (r *Replica) Unreachable(node uint64) {
	r.call(func(now int64) {
		for _, id := range r.core.on(node) {
			r.core.Unreachable(now, id)
		}
	})
}

// PeerGone takes from the transport that a node's process is dead.
func (r *Replica) PeerGone(node uint64) {
	r.cfg.Logger.Info("a member's process is gone", "peer", r.cfg.Name(MemberID(node)))
	r.call(func(now int64) {
		for _, id := range r.core.on(node) {
			r.core.PeerGone(now, id)
		}
	})
}
