package txn

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
)

// backlog holds the changes of objects that published entries have yet to make, so that the next
// entries need not wait for the host's file system. A crash can leave the objects behind the
// metadata anyway, and Redo repairs that, on a full disk through the backlog. While the volume
// runs, four rules hide the lag:
//
//  1. The changes are made in the order of the log, by any goroutine that needs them.
//  2. An entry is answered only after its changes have been made, unless the backlog is detached.
//  3. A client reads the newest data from the backlog itself (ObjectsFor), because reading must not
//     wait for space. Whatever verifies or repairs a block first waits until it has been written.
//  4. A checkpoint stops short of the backlog. It must not wait, because on a full disk the backlog
//     waits for the space that the checkpoint frees.
//
// Repairs, and entries that write at once (filedata.Files.FlushObjects), wait for the backlog while
// they hold off other entries. Only then can a sweep or a repeated read wait for it too.
type backlog struct {
	// oldest is the index of the first entry in changes, or 0. It spares most readers the locks.
	oldest      atomic.Uint64
	bytes       atomic.Int64  // see Backlog.Bytes
	memoryBytes atomic.Int64  // see Backlog.MemoryBytes
	detached    atomic.Bool   // see Backlog.Detach
	replayEnd   uint64        // see Backlog.SetReplayEnd
	readEntry   EntryReader   // see Backlog.AllowRedo; nil unless that was called
	startsFull  atomic.Bool   // see Backlog.DetachOnFullDisk
	flushBefore atomic.Uint64 // the last entry that has called PostponeUntilFlushed
	flushed     uint64        // the entries up to this one need no flush any more; guarded by writeMu

	writeMu wait.Mutex // held while changes are made; taken before mu
	err     error      // of the first change, which then stays in the backlog; guarded by writeMu

	mu      sync.Mutex
	changes []objectChange // each stays until it has been made
}

// EntryReader reads the data of an entry from the log.
type EntryReader func(index uint64) ([]byte, error)

// objectChange is a change in the backlog. It refers to the data in the log entry, or to a copy if
// the backlog is detached.
type objectChange struct {
	op           content.Op
	index        uint64
	loggedBefore uint64 // State.Logged before the entry
	// effect is set if op has left its data in the log. It is the result of content.AppendOps.
	effect []byte
}

// bytes returns what the change counts for. Even one without data may cost a block and a seek.
func (c *objectChange) bytes() int64 { return int64(c.op.Bytes()) + content.BlockBytes }

// memoryBytes is like bytes, but is 0 if the data is only in the log.
func (c *objectChange) memoryBytes() int64 {
	if c.effect != nil {
		return 0
	}
	return c.bytes()
}

// load returns the change with its data. The log has the entry for as long as the change is in the
// backlog, because no checkpoint covers it.
func (b *backlog) load(change *objectChange) (content.Op, error) {
	if change.effect == nil {
		return change.op, nil
	}

	entry, err := b.readEntry(change.index)
	if err != nil {
		return content.Op{}, fmt.Errorf("read entry %d again: %w", change.index, err)
	}
	ops, err := content.DecodeOps(change.effect, entry)
	if err != nil {
		return content.Op{}, fmt.Errorf("entry %d: %w", change.index, err)
	}
	return ops[0], nil
}

// Backlog lets the owner of a volume make the changes of objects after their entries have been
// answered. That is worth a copy of the data if the objects are on a slower disk than the log.
type Backlog struct{ base *Base }

// NewBacklog returns the backlog of base.
func NewBacklog(base *Base) Backlog { return Backlog{base: base} }

// Detach makes the caller responsible for calling WriteNext, and for bounding Bytes. No entry may
// be unfinished.
func (b Backlog) Detach() { b.base.backlog.detached.Store(true) }

// Attach is the inverse of Detach, and may be called at any time. The caller remains responsible
// for the changes of the entries that are already finished.
func (b Backlog) Attach() { b.base.backlog.detached.Store(false) }

// AllowRedo lets Redo leave its changes in the backlog if the disk is full. If it does, the caller
// must call DetachOnFullDisk before the first entry. Any amount of data may be waiting, so it stays
// in the log, from which readEntry gets it when it is needed.
func (b Backlog) AllowRedo(readEntry EntryReader) { b.base.backlog.readEntry = readEntry }

// DetachOnFullDisk is like Detach, but the entries up to SetReplayEnd leave their data in the log
// too, and never wait for the backlog. It needs AllowRedo.
func (b Backlog) DetachOnFullDisk() {
	b.Detach()
	b.base.backlog.startsFull.Store(true)
}

// SetReplayEnd says that the entries up to index may have been applied before a crash, so that the
// host may have their blocks on the disk; see content.WholeBlocks. It must precede all entries.
func (b Backlog) SetReplayEnd(index uint64) { b.base.backlog.replayEnd = index }

// Lags reports whether entries are finished without their changes of objects.
func (b Backlog) Lags() bool { return b.base.backlog.detached.Load() }

// Bytes returns a bound on the memory of the changes, and on the disk space that they will take. It
// is 0 only if there are none, and never waits.
func (b Backlog) Bytes() int64 { return b.base.backlog.bytes.Load() }

// MemoryBytes is like Bytes, but leaves out the data that is only in the log; see AllowRedo.
func (b Backlog) MemoryBytes() int64 { return b.base.backlog.memoryBytes.Load() }

// WriteNext makes the changes of the oldest entry, if there is one. See Base.WriteBacklog.
func (b Backlog) WriteNext() error {
	err := b.base.WriteBacklog(b.base.backlog.oldest.Load())
	return b.base.ReportDamage(err, true /* stops */)
}

// errAbandoned is the error of a change that has panicked.
var errAbandoned = errors.New("an earlier attempt has panicked")

// Postpone adds the last changes of an entry to the backlog. The entry must be committed before the
// volume's lock is released, and its bytes must stay valid until it is finished.
func (tx *Tx) Postpone(ops []content.Op) {
	if len(ops) == 0 {
		return
	}
	tx.Base.NoteChanges(ops)

	switch {
	case tx.ReplaysOnFullDisk():
		tx.Base.postpone(ops, tx.Index, tx.Entry)
	case tx.Index <= tx.Base.backlog.replayEnd:
		// The entry has yet to record ops as its effects.
		tx.Base.postpone(content.WholeBlocks(slices.Clone(ops)), tx.Index, nil /* leftInLog */)
	default:
		tx.Base.postpone(ops, tx.Index, nil /* leftInLog */)
	}
}

// ReplaysOnFullDisk reports whether the entry must not wait for the backlog, because the volume
// cannot serve before it is applied; see Backlog.DetachOnFullDisk.
func (tx *Tx) ReplaysOnFullDisk() bool {
	return tx.Index <= tx.Base.backlog.replayEnd && tx.Base.backlog.startsFull.Load()
}

// PostponeUntilFlushed is like Postpone, but the changes wait until the entry's records are
// durable.
func (tx *Tx) PostponeUntilFlushed(ops []content.Op) {
	tx.Base.backlog.flushBefore.Store(tx.Index)
	tx.Postpone(ops)
}

// flushIfWanted makes the records durable if a change has asked for that. It needs writeMu.
func (base *Base) flushIfWanted() error {
	pending := &base.backlog
	wanted := pending.flushBefore.Load()
	if wanted == pending.flushed {
		return nil
	}

	// The entry is committed once the lock is free, unless it has failed.
	var applied uint64
	base.View(func() { applied = base.State.Applied })
	if applied < wanted {
		return ErrInvalid
	}

	if err := base.Store.FlushMeta(context.Background()); err != nil {
		return err
	}
	pending.flushed = wanted
	return nil
}

// PostponeLocal adds changes that no reader can notice to the backlog, ahead of those of the next
// entry. It returns the index for WriteBacklog, and needs a View within BetweenEntries.
func (base *Base) PostponeLocal(ops []content.Op) (index uint64) {
	// With the applied index, the changes would set the next checkpoint back behind the last.
	index = base.State.Applied + 1
	if len(ops) > 0 {
		base.postpone(ops, index, nil /* leftInLog */)
	}
	return index
}

// Redo makes the changes of the applied entry at index again, or adds them to the backlog if the
// disk is full; see Backlog.AllowRedo.
func (base *Base) Redo(ops []content.Op, index uint64, entry []byte) error {
	pending := &base.backlog
	if !pending.holds(AllEntries) {
		err := content.Apply(content.WholeBlocks(slices.Clone(ops)), base.Store, base.Packs)
		isFull := errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
		if !isFull || pending.readEntry == nil {
			return err
		}
	}

	// Repeating the changes that were just made does no harm.
	if len(ops) > 0 {
		base.UpdateLocal(func() { base.postpone(ops, index, entry) })
	}
	return nil
}

// postpone adds the changes of the entry at index. If leftInLog is set, it is that entry, and the
// backlog keeps none of its data.
func (base *Base) postpone(ops []content.Op, index uint64, leftInLog []byte) {
	pending := &base.backlog
	pending.mu.Lock()
	defer pending.mu.Unlock()
	if len(pending.changes) == cap(pending.changes) {
		// The queue moves through its array, so it would otherwise allocate for nearly every entry.
		const spare = 32
		pending.changes = slices.Grow(pending.changes, spare)
	}
	var bytes, memoryBytes int64
	for i, op := range ops {
		change := objectChange{op: op, index: index, loggedBefore: base.State.Logged}
		switch {
		case leftInLog != nil:
			change.effect = content.AppendOps(nil, ops[i:i+1], leftInLog)
			change.op = op.WithoutData()
		case pending.detached.Load():
			change.op = op.Clone()
		}

		pending.changes = append(pending.changes, change)
		bytes += change.bytes()
		memoryBytes += change.memoryBytes()
	}
	pending.oldest.Store(pending.changes[0].index)
	pending.bytes.Add(bytes)
	pending.memoryBytes.Add(memoryBytes)
}

// AllEntries makes WriteBacklog write the whole backlog.
const AllEntries = math.MaxUint64

// WriteBacklog returns when the objects have all changes of the published entries up to index. It
// may wait for the disk, so the caller must not hold the volume's lock. An error wraps
// store.ErrNotWritten, and means that the volume has failed.
func (base *Base) WriteBacklog(index uint64) error {
	for base.backlog.holds(index) {
		if err := base.writeOldest(index); err != nil {
			base.Failed.Store(true)
			return fmt.Errorf("%w: %w", store.ErrNotWritten, err)
		}
	}
	return nil
}

// ObjectsFor returns a store from which plan can be read, whether or not its blocks have been
// written. A later entry leaves their places alone unless it replaces them, which a reader notices.
func (base *Base) ObjectsFor(plan *content.Plan) (store.Store, error) {
	pending := &base.backlog
	version := plan.NewestVersion()
	if !pending.holds(version) {
		return base.Store, nil
	}

	// The lock keeps the entries from being finished, and so their memory from being reused.
	pending.mu.Lock()
	defer pending.mu.Unlock()

	objects := content.NewUnwritten(base.Store, plan)
	for i := range slices.Backward(pending.changes) {
		change := &pending.changes[i]
		if change.index > version || !objects.Needs(&change.op) {
			continue
		}

		op, err := pending.load(change)
		if err != nil {
			return nil, err
		}
		objects.Add(&op)
	}
	return objects, nil
}

// IsWritten reports whether the objects are known to have all blocks of plan.
func (base *Base) IsWritten(plan *content.Plan) bool {
	return !base.backlog.holds(plan.NewestVersion())
}

// holds reports whether an entry up to index has a change in the backlog.
func (b *backlog) holds(index uint64) bool {
	oldest := b.oldest.Load()
	return oldest != 0 && oldest <= index
}

// writeOldest makes the first change in the backlog, unless it follows the entry at index.
func (base *Base) writeOldest(index uint64) error {
	pending := &base.backlog
	pending.writeMu.Lock()
	defer pending.writeMu.Unlock()

	change, ok := pending.first()
	if !ok || change.index > index {
		return nil // another goroutine was quicker
	}
	if pending.err != nil {
		return pending.err
	}

	// This error remains if the change panics.
	pending.err = errAbandoned
	pending.err = base.makeChange(&change)
	if pending.err == nil {
		pending.dropFirst()
	}
	return pending.err
}

// makeChange carries out a change of the backlog. It needs writeMu.
func (base *Base) makeChange(change *objectChange) error {
	if err := base.flushIfWanted(); err != nil {
		return err
	}
	op, err := base.backlog.load(change)
	if err != nil {
		return err
	}
	return content.Apply([]content.Op{op}, base.Store, base.Packs)
}

func (b *backlog) first() (change objectChange, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if len(b.changes) == 0 {
		return objectChange{}, false
	}
	return b.changes[0], true
}

func (b *backlog) dropFirst() {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.bytes.Add(-b.changes[0].bytes())
	b.memoryBytes.Add(-b.changes[0].memoryBytes())
	b.changes[0] = objectChange{} // The array must not keep the entry alive.
	b.changes = b.changes[1:]
	if len(b.changes) == 0 {
		b.oldest.Store(0)
	} else {
		b.oldest.Store(b.changes[0].index)
	}
}

// Written returns the index up to which the objects have the changes of all entries, and
// State.Logged at that index. It needs a View.
func (base *Base) Written() (index, logged uint64) {
	if change, ok := base.backlog.first(); ok {
		return change.index - 1, change.loggedBefore
	}
	return base.State.Applied, base.State.Logged
}
