package replica

import (
	"context"
	"fmt"
	"math"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/wait"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
)

// inbox holds the input for the next loop iteration. After adding input, a goroutine either calls
// Replica.tryIteration to run the iteration itself, or calls signal to leave it to the run loop.
type inbox struct {
	wake chan struct{} // holds at most one token
	// puts grows whenever there is input that needs an iteration. An iteration that finds it
	// changed at its end has the run loop run another.
	puts atomic.Uint64

	mu       sync.Mutex
	messages []raftpb.Message
	bytes    int64 // total size of messages
	appended []core.AppendWork
	applied  []core.ApplyWork
	calls    []func(now int64)
	tick     bool
	round    uint64 // number of the pending tick
}

// maxInboxBytes bounds the messages waiting for the loop. Excess messages are dropped, as a network
// would drop them, and Raft resends them.
const maxInboxBytes = 128 << 20

// inboxOverhead is the size that a message or an entry counts as in the inbox, apart from its data.
const inboxOverhead = 64

// signal wakes the run loop.
func (b *inbox) signal() {
	b.puts.Add(1)
	wait.Notify(b.wake)
}

// call queues f for the next loop iteration. It does not wake the run loop.
func (b *inbox) call(f func(now int64)) {
	b.mu.Lock()
	b.calls = append(b.calls, f)
	b.mu.Unlock()
	b.puts.Add(1)
}

// receive adds messages to the inbox, and drops those that exceed maxInboxBytes. It returns the
// size of the data that it has dropped.
func (b *inbox) receive(msgs []raftpb.Message) (droppedBytes int) {
	b.mu.Lock()
	for i := range msgs {
		size := int64(inboxOverhead)
		for j := range msgs[i].Entries {
			size += int64(len(msgs[i].Entries[j].Data)) + inboxOverhead
		}
		if b.bytes+size > maxInboxBytes {
			droppedBytes += dataBytes(msgs[i].Entries)
			continue
		}

		b.bytes += size
		b.messages = append(b.messages, msgs[i])
	}
	b.mu.Unlock()

	b.puts.Add(1)
	return droppedBytes
}

func (b *inbox) appendDone(works []core.AppendWork) {
	b.mu.Lock()
	b.appended = append(b.appended, works...)
	b.mu.Unlock()
	b.puts.Add(1)
}

func (b *inbox) applyDone(w core.ApplyWork) {
	b.mu.Lock()
	b.applied = append(b.applied, w)
	b.mu.Unlock()
	b.puts.Add(1)
}

// tickDue records that tick number round is due. missed reports whether the previous tick is still
// unprocessed, and alone whether the inbox holds nothing but the tick.
func (b *inbox) tickDue(round uint64) (missed, alone bool) {
	b.mu.Lock()
	missed = b.tick
	b.tick = true
	b.round = round
	alone = len(b.messages)+len(b.appended)+len(b.applied)+len(b.calls) == 0
	b.mu.Unlock()

	b.puts.Add(1)
	return missed, alone
}

// iteration is the input of one loop iteration.
type iteration struct {
	messages []raftpb.Message
	appended []core.AppendWork
	applied  []core.ApplyWork
	calls    []func(now int64)
	tick     bool
	round    uint64
}

// take empties the inbox and gives it spare as the buffer for the next messages.
func (b *inbox) take(spare []raftpb.Message) iteration {
	b.mu.Lock()
	defer b.mu.Unlock()

	input := iteration{
		messages: b.messages,
		appended: b.appended,
		applied:  b.applied,
		calls:    b.calls,
		tick:     b.tick,
		round:    b.round,
	}

	b.messages = spare
	b.appended = nil
	b.applied = nil
	b.calls = nil
	b.tick = false
	b.bytes = 0
	return input
}

// catch recovers from a panic and fails the replica.
func (r *Replica) catch() {
	if p := recover(); p != nil {
		r.fail(fmt.Errorf("replica: %v\n%s", p, debug.Stack()))
	}
}

// run is the run loop. It handles the input that other goroutines leave to it: input that arrived
// during another iteration, and ticks that came while other work was pending.
func (r *Replica) run() {
	r.loopMu.Lock()
	r.open = true
	r.dispatch(r.cfg.Clock.MonotonicNS()) // a group of one has work from the start
	r.loopMu.Unlock()
	r.inbox.signal() // for the input that has arrived before the start

	for {
		select {
		case <-r.inbox.wake:
		case <-r.ctx.Done():
			return
		}

		r.loopMu.Lock()
		r.iteration() // releases loopMu
	}
}

// tryIteration runs a loop iteration. If one is already running, the run loop runs another
// afterwards instead. Goroutines call work after adding to the inbox, so that a request does not
// wait for the run loop to wake up at each step.
func (r *Replica) tryIteration() {
	if r.loopMu.TryLock() {
		r.iteration()
	}
}

// iteration runs one loop iteration. It is called with loopMu held and releases it.
func (r *Replica) iteration() {
	seen := r.inbox.puts.Load()
	r.processAndUnlock()

	// A goroutine that added input in the meantime could not acquire loopMu.
	if r.inbox.puts.Load() != seen {
		r.inbox.signal()
	}
}

// processAndUnlock processes the inbox if the replica is running. It releases loopMu even after a
// panic.
func (r *Replica) processAndUnlock() {
	defer r.loopMu.Unlock()
	defer r.catch()

	running := r.open && r.ctx.Err() == nil
	if running {
		r.processInbox()
	}
}

// processInbox feeds all pending input to the Core and dispatches its output.
func (r *Replica) processInbox() {
	input := r.inbox.take(r.spareMessages)
	// Entries that wait for earlier ones count as received by the iteration in which they stop.
	waitedBytes, _ := r.core.Waiting()
	receivedBytes := entryBytes(input.messages) + int(waitedBytes)
	// Read the time after taking the messages, so that no promise starts before its heartbeat
	// arrived.
	now := r.cfg.Clock.MonotonicNS()

	for i := range input.appended {
		r.pendingAppends.Add(-1)
		r.recordMilestone(entryFlushed, input.appended[i].Entries, now)
		r.core.AppendDone(now, &input.appended[i])
	}

	for i := range input.applied {
		if entries := input.applied[i].Entries; len(entries) > 0 {
			r.timeline.forget(entries[len(entries)-1].Index)
		}
		r.core.ApplyDone(now, &input.applied[i])
	}

	// News is signaled for ticks and for the members' reports, which arrive in heartbeat responses.
	news := input.tick
	for i := range input.messages {
		if input.messages[i].Type == raftpb.MsgHeartbeatResp {
			news = true
		}
		r.core.Step(now, input.messages[i])
	}
	r.spareMessages = resetForReuse(input.messages)

	if input.tick {
		r.wakeApplies()
		r.core.SetRound(input.round)
		r.reportProgress(now)
		r.core.Tick(now)
	}

	for _, f := range input.calls {
		f(now)
	}

	if !r.batchesProposals(&input) {
		r.propose(now)
	}
	r.dispatch(now)

	waitingBytes, gapIndex := r.core.Waiting()
	receivedBytes -= int(waitingBytes)
	r.unwritten.setWaiting(waitingBytes, gapIndex)
	r.unwritten.advance(receivedBytes, len(input.appended), r.pendingAppends.Load())
	if news {
		r.news.Signal()
	}
}

// call schedules f to run in a loop iteration, where it may use the Core. If no iteration is
// running, the calling goroutine runs one, and with it f. Otherwise call does not wait for f.
func (r *Replica) call(f func(now int64)) {
	r.inbox.call(f)
	r.tryIteration()
}

// busyEntries is the number of unapplied entries from which a group is busy. It then forms larger
// batches, which saves CPU time but can add a few percent to the latency.
const busyEntries = 16

// batchesProposals reports whether an iteration leaves new proposals to the end of the log write in
// progress, as onProposal does. Each batch causes several iterations, for its acknowledgments and
// its apply. If each of those started another batch, batches would shrink until the loop was never
// idle.
func (r *Replica) batchesProposals(input *iteration) bool {
	stillWriting := len(input.appended) == 0 && r.pendingAppends.Load() > 0
	if !stillWriting || !r.busy.Load() {
		return false
	}

	// A call may start a leadership transfer, which must find the accepted proposals in the log.
	if input.tick || len(input.calls) > 0 {
		return false
	}
	return r.fairQueue.Len() == 0 && r.proposals.waitingBytes() <= core.SmallBytes
}

// propose passes as many proposals to Raft as it has capacity for.
func (r *Replica) propose(now int64) {
	entries, sums := r.proposals.take()
	if len(entries) == 0 && r.fairQueue.Len() == 0 {
		return
	}

	// Proposals count against Config.QueueBytes until Raft has accepted them.
	r.fairQueue.AddSums(sums)
	freed := r.fairQueue.Propose(r.core, now, entries)
	r.proposals.release(freed)
	r.hasQueuedProposals.Store(r.fairQueue.Len() > 0)
}

// dispatch hands out the Core's output until there is none left, and then advances the waiters.
func (r *Replica) dispatch(now int64) {
	for {
		done := r.dispatchOnce(now)
		if len(done) == 0 {
			break
		}

		// Reporting these may cause more output.
		for i := range done {
			r.core.AppendDone(now, &done[i])
		}
	}
	r.waiters.advance()
}

// dispatchOnce publishes state changes and then hands out work and sends messages. This order
// ensures that other members never learn of a change before it is visible locally. It returns the
// appends that are done already, because they needed no write.
func (r *Replica) dispatchOnce(now int64) []core.AppendWork {
	out := r.core.Take()
	r.publishState()
	r.publishEvents(out.Events)

	for i := range out.Appends {
		r.recordMilestone(entryAccepted, out.Appends[i].Entries, now)
	}
	for i := range out.Applies {
		r.recordMilestone(entryCommitted, out.Applies[i].Entries, now)
	}

	done := r.putAppends(out.Appends)
	r.putApplies(out.Applies, r.core.Role() == core.RoleFollower)
	if out.Flush {
		r.flushes.put([]struct{}{{}}) // A request to flush has no content.
	}
	if out.StopInstall && r.stopInstall != nil {
		r.stopInstall()
	}

	r.send(now, out.Messages)
	r.core.Recycle(resetForReuse(out.Messages))
	if span := out.Reusable; span.UpTo > 0 && r.cfg.Reuse != nil {
		r.cfg.Log.Release(span.After, span.UpTo, r.cfg.Reuse)
	}
	for _, work := range out.Snapshots {
		r.startSnapshot(work)
	}
	return done
}

// publishState copies the Core's state to the fields that are read without loopMu.
func (r *Replica) publishState() {
	// The term is stored first, so that ServingTerm never pairs a new lease with an old term.
	r.servingTerm.Store(r.core.Term())
	r.servingUntil.Store(r.core.ServingUntil())
	// fail and Close clear servingUntil without loopMu, so the store above may have overwritten
	// that.
	if r.failure.Load() != nil || r.ctx.Err() != nil {
		r.servingUntil.Store(0)
	}

	r.diskLatency.Store(r.core.DiskLatency())
	r.busy.Store(r.core.Unapplied() >= busyEntries)
	r.quiescent.Store(r.core.Quiescent())
	r.timing.publish(r.core)
	if _, index := r.core.Conf(); index != r.votersIndex {
		r.publishVoters()
	}
}

// publishEvents opens or closes the queue of proposals as leadership changes, and then passes the
// events to the event worker.
func (r *Replica) publishEvents(events []core.Event) {
	for _, event := range events {
		switch event.Kind {
		case core.LeaderReady:
			r.proposals.open()
		case core.LeaderLost:
			// Nothing that was proposed in this term may be carried into a later one.
			r.proposals.close(core.ErrNotLeader)
			r.fairQueue.Drop()
			r.timeline.forget(math.MaxUint64)
			r.hasQueuedProposals.Store(false)
		}
		r.cfg.Logger.Debug("raft", "event", event.Kind.String(), "term", event.Term, "leader", event.Leader)
		r.news.Signal()
	}

	r.events.put(events)
}

// startSnapshot starts a goroutine that sends a snapshot.
func (r *Replica) startSnapshot(work core.SnapshotWork) {
	ctx, stop := context.WithCancel(r.ctx)
	send := &snapshotSend{term: work.Term, stop: stop, beganNS: r.cfg.Clock.MonotonicNS()}
	r.snapshotSends[work.To] = send

	r.goRun(func() {
		defer stop()
		r.sendSnapshot(ctx, work, send)
	})
}

// waiters holds the functions that are called after each dispatch until they return true.
type waiters []func() (finished bool)

// advance calls each waiter, and drops the waiters that have finished.
func (w *waiters) advance() {
	waiting := (*w)[:0]
	for _, advance := range *w {
		if finished := advance(); !finished {
			waiting = append(waiting, advance)
		}
	}
	*w = waiting
}

// recordMilestone records for Stages that entries have reached a milestone, such as entryFlushed.
// Only a leader does so, because no client waits for a follower to apply them.
func (r *Replica) recordMilestone(milestone int, entries []raftpb.Entry, now int64) {
	if r.core.Role() == core.RoleLeader {
		r.timeline.reach(milestone, entries, now)
	}
}

// putAppends passes work items to the append worker, and returns the items that need no write. An
// item needs no write if it changes only the commit index and the worker has no earlier items. The
// commit index is saved with the next write.
func (r *Replica) putAppends(works []core.AppendWork) (done []core.AppendWork) {
	for len(works) > 0 && works[0].CommitOnly() && r.pendingAppends.Load() == 0 {
		if state := works[0].HardState; !raft.IsEmptyHardState(state) {
			r.heldCommitState = state
		}
		done = append(done, works[0])
		works = works[1:]
	}

	if len(works) == 0 {
		return done
	}

	// The commit index that was held back goes out with this write, unless that has a newer state.
	if raft.IsEmptyHardState(works[0].HardState) {
		works[0].HardState = r.heldCommitState
	}
	r.heldCommitState = raftpb.HardState{}

	r.pendingAppends.Add(int64(len(works)))
	r.appends.put(works)
	return done
}

// applyBatchEntries is the number of small entries that a follower batches before it applies them.
const applyBatchEntries = 64

// putApplies passes work items to the apply worker. A follower can batch them, because no client
// waits for it to apply entries. While more entries are arriving, it wakes its worker only once per
// applyBatchEntries entries, or at the next tick at the latest.
func (r *Replica) putApplies(works []core.ApplyWork, follower bool) {
	if len(works) == 0 {
		return
	}
	r.applies.add(works)

	moreArriving := r.pendingAppends.Load() > 0
	urgent := !follower || !moreArriving
	for _, work := range works {
		r.entriesSinceWake += len(work.Entries)
		urgent = urgent || slices.ContainsFunc(work.Entries, isUrgent)
	}

	if urgent || r.entriesSinceWake >= applyBatchEntries {
		r.wakeApplies()
	}
}

// isUrgent reports whether a follower applies an entry without waiting for a full batch.
func isUrgent(entry raftpb.Entry) bool {
	return entry.Type != raftpb.EntryNormal || len(entry.Data) > core.SmallBytes
}

// wakeApplies wakes the apply worker if putApplies has batched entries for it.
func (r *Replica) wakeApplies() {
	if r.entriesSinceWake > 0 {
		r.entriesSinceWake = 0
		r.applies.signal()
	}
}

// eventWorker calls Config.Event.
func (r *Replica) eventWorker() {
	r.events.serve(r.ctx.Done(), func(events []core.Event) bool {
		for _, e := range events {
			r.cfg.Event(e)
		}
		return true
	})
}

// Receive accepts messages from the transport. It implements transport.Handler.
func (r *Replica) Receive(msgs []raftpb.Message) {
	if taken := r.unwritten.acquire(r.ctx, entryBytes(msgs), previousIndex(msgs)); !taken {
		hasData := func(msg raftpb.Message) bool { return dataBytes(msg.Entries) > 0 }
		msgs = slices.DeleteFunc(slices.Clone(msgs), hasData)
	}

	droppedBytes := r.inbox.receive(msgs)
	r.unwritten.release(droppedBytes)
	r.tryIteration()
}

// Unreachable is called by the transport when messages to a node were lost.
func (r *Replica) Unreachable(node uint64) {
	r.call(func(now int64) {
		for _, id := range r.core.MembersOn(node) {
			r.core.Unreachable(now, id)
		}
	})
}

// PeerGone is called by the transport when a node's process is dead.
func (r *Replica) PeerGone(node uint64) {
	r.cfg.Logger.Info("a member's process has exited", "peer", r.cfg.Name(transport.MemberID(node)))
	r.call(func(now int64) {
		for _, id := range r.core.MembersOn(node) {
			r.core.PeerGone(now, id)
		}
	})
}

// resetForReuse clears msgs and returns it for reuse. It returns nil if the slice is too large to
// be worth keeping.
func resetForReuse(msgs []raftpb.Message) []raftpb.Message {
	const maxKept = 16
	if cap(msgs) > maxKept {
		return nil
	}
	clear(msgs)
	return msgs[:0]
}
