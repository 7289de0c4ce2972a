package replica

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/wait"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
)

const (
	// A batch ends after maxBatchEntries entries or batchTime, because readers wait for its end.
	maxBatchEntries = 32
	batchTime       = 500 * time.Microsecond
	// maxBatchedReplies is the maximum number of replies that are sent together.
	maxBatchedReplies = 32
	// maxUnfinishedBytes bounds how far execution runs ahead. An entry counts as its reply, plus
	// unfinishedOverhead for what the state machine keeps of it.
	maxUnfinishedBytes = 1 << 20
	unfinishedOverhead = 4 << 10
)

// applier applies committed entries in the two stages of a durable.Pipeline. The apply worker
// executes them in batches, and the finish worker completes them and passes on their replies. Both
// stages keep the order of the log. The apply worker does the second stage too when it has nothing
// else to do, so that a lone request does not wait for another goroutine to wake up.
//
// The Core learns that a work item is done only when its entries are finished. Until then, it
// neither releases their buffers nor lets a snapshot be installed.
type applier struct {
	cfg     *Config
	machine durable.Pipeline
	done    func(work core.ApplyWork)
	wake    chan struct{} // wakes the finish worker; holds at most one token
	// finishedEntries counts the entries that have been through both stages.
	finishedEntries atomic.Uint64

	// These are owned by the apply worker, and describe the current batch.
	batchData  [][]byte
	replies    [][]byte
	replyBytes int
	deadlineNS int64
	onReply    func(reply []byte) (more bool) // takeReply, which is bound only once

	finishMu wait.Mutex   // held while entries are finished; taken before mu
	spare    []unfinished // the next array for queue; guarded by finishMu
	err      error        // of an entry that could not be finished; guarded by finishMu

	mu          sync.Mutex
	queue       []unfinished
	queuedBytes int
}

// unfinished is an executed entry with its reply, or else the end of a work item.
type unfinished struct {
	entry *raftpb.Entry
	reply []byte
	work  *core.ApplyWork
}

// init prepares the applier. done is called with each work item that is finished.
func (a *applier) init(cfg *Config, done func(work core.ApplyWork)) {
	a.cfg = cfg
	a.machine = durable.PipelineOf(cfg.StateMachine)
	a.done = done
	a.wake = make(chan struct{}, 1)
	a.onReply = a.takeReply
}

// applyWorker executes committed entries.
func (r *Replica) applyWorker() {
	r.applies.serve(r.ctx.Done(), r.doApplies)

	// The finish worker may have ended before the last entries reached it.
	r.doFinishes()
}

// doApplies executes work items. After an error, it fails the replica and returns false, which ends
// the worker.
func (r *Replica) doApplies(works []core.ApplyWork) (ok bool) {
	for i := range works {
		if err := r.applier.execute(&works[i]); err != nil {
			r.fail(fmt.Errorf("replica: apply: %w", err))
			return false
		}
	}

	if r.applies.isEmpty() && r.applier.isIdle() {
		return r.doFinishes()
	}
	wait.Notify(r.applier.wake)
	return true
}

// finishWorker finishes the entries that the apply worker leaves to it.
func (r *Replica) finishWorker() {
	for wait.For(r.ctx, r.applier.wake) == nil {
		if ok := r.doFinishes(); !ok {
			return
		}
	}
}

// doFinishes finishes the executed entries, and reports their work items to the Core as done. After
// an error, it fails the replica and returns false.
func (r *Replica) doFinishes() (ok bool) {
	if err := r.applier.finish(); err != nil {
		r.fail(fmt.Errorf("replica: apply: %w", err))
		return false
	}

	r.tryIteration()
	return true
}

// execute takes the entries of a work item through the first stage. The caller must see to it that
// finish is called afterward.
func (a *applier) execute(work *core.ApplyWork) error {
	// An installed snapshot may already cover some of the entries.
	entries := work.Entries
	applied := a.cfg.StateMachine.Applied()
	for len(entries) > 0 && entries[0].Index <= applied {
		entries = entries[1:]
	}

	// The Core does not wait for the disk, so the entries may still lack their data.
	entries, err := a.cfg.Log.Complete(entries)
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}

	for len(entries) > 0 {
		if a.backlogBytes() > 0 {
			wait.Notify(a.wake) // The earlier entries need not wait for the next batch.
		}

		count, err := a.executeBatch(entries)
		if err != nil {
			return fmt.Errorf("entry %d: %w", entries[0].Index+uint64(count), err)
		}

		if !a.mayOverlap(&entries[0]) || a.backlogBytes() >= maxUnfinishedBytes {
			if err := a.finish(); err != nil {
				return err
			}
		}
		entries = entries[count:]
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	a.queue = append(a.queue, unfinished{work: work})
	return nil
}

// executeBatch executes the first entry, and as many others as can go with it. It returns their
// number, also after an error.
func (a *applier) executeBatch(entries []raftpb.Entry) (count int, err error) {
	first := &entries[0]
	if first.Type != raftpb.EntryNormal {
		if err := a.cfg.StateMachine.AdvanceTo(first.Index); err != nil {
			return 0, err
		}
		return 1, nil
	}

	a.collectBatch(entries)
	a.replies = a.replies[:0]
	a.replyBytes = 0
	a.deadlineNS = a.cfg.Clock.MonotonicNS() + int64(batchTime)
	if err := a.machine.Execute(first.Index, a.batchData, a.onReply); err != nil {
		return len(a.replies), err
	}

	a.mu.Lock()
	for i, reply := range a.replies {
		a.queue = append(a.queue, unfinished{entry: &entries[i], reply: reply})
		a.queuedBytes += len(reply) + unfinishedOverhead
	}
	a.mu.Unlock()

	// The arrays are reused, and must not keep the buffers alive.
	clear(a.batchData)
	clear(a.replies)
	return len(a.replies), nil
}

// collectBatch sets batchData to the data of the first entry, and of those that may go with it.
func (a *applier) collectBatch(entries []raftpb.Entry) {
	a.batchData = append(a.batchData[:0], entries[0].Data)
	if !a.mayOverlap(&entries[0]) {
		return
	}

	for i := 1; i < min(len(entries), maxBatchEntries); i++ {
		if !isSmall(&entries[i]) || !a.mayOverlap(&entries[i]) {
			return
		}
		a.batchData = append(a.batchData, entries[i].Data)
	}
}

// takeReply receives the reply of an executed entry, and decides whether the batch goes on.
func (a *applier) takeReply(reply []byte) (more bool) {
	a.replies = append(a.replies, reply)
	a.replyBytes += len(reply)

	if len(a.replies) == len(a.batchData) || a.replyBytes > core.SmallBytes {
		return false
	}
	return a.cfg.Clock.MonotonicNS() < a.deadlineNS
}

func (a *applier) mayOverlap(entry *raftpb.Entry) bool {
	return entry.Type == raftpb.EntryNormal && a.machine.MayOverlap(entry.Data)
}

// backlogBytes returns the size of the entries that the second stage has yet to take.
func (a *applier) backlogBytes() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.queuedBytes
}

// isIdle reports whether no goroutine is finishing entries at this moment.
func (a *applier) isIdle() bool {
	if !a.finishMu.TryLock() {
		return false
	}
	a.finishMu.Unlock()
	return true
}

// finish returns when all entries that were executed before the call have been through the second
// stage.
func (a *applier) finish() error {
	a.finishMu.Lock()
	defer a.finishMu.Unlock()
	if a.err != nil {
		return a.err
	}

	a.mu.Lock()
	items := a.queue
	a.queue = a.spare
	a.queuedBytes = 0
	a.mu.Unlock()

	// This error remains after a panic, so that no later entry overtakes these.
	a.err = ErrStopped
	a.err = a.finishItems(items)

	clear(items)
	a.spare = items[:0]
	return a.err
}

func (a *applier) finishItems(items []unfinished) error {
	heldReplies := 0
	for i, item := range items {
		entry := item.entry
		if entry == nil {
			a.done(*item.work)
			continue
		}

		if err := a.machine.Finish(entry.Index); err != nil {
			return fmt.Errorf("entry %d: %w", entry.Index, err)
		}
		a.finishedEntries.Add(1)
		if len(entry.Data) == 0 {
			continue
		}

		heldReplies++
		more := heldReplies < maxBatchedReplies && a.nextIsQuick(items[i+1:])
		a.cfg.Applied(entry.Index, entry.Data, item.reply, more)
		if !more {
			heldReplies = 0
		}
	}
	return nil
}

// nextIsQuick reports whether a reply may wait to be sent with that of the first entry in items.
func (a *applier) nextIsQuick(items []unfinished) bool {
	for _, item := range items {
		if item.entry != nil {
			return isSmall(item.entry) && a.mayOverlap(item.entry)
		}
	}
	return false
}

// isSmall reports whether e is a small state machine entry, which is usually applied very quickly.
func isSmall(e *raftpb.Entry) bool {
	return e.Type == raftpb.EntryNormal && len(e.Data) > 0 && len(e.Data) <= core.SmallBytes
}
