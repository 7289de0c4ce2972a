package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/internal/admin/metrics"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/heal"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
)

// spacePoll is how often a waiting replica measures the free space, of which the kernel sends no
// news.
const spacePoll = 500 * time.Millisecond

// spaceCheckBytes is how many bytes a replica receives between checks of the free space.
const spaceCheckBytes = 1 << 20

// intake keeps the data that this replica receives, as a snapshot or from the log, from filling the
// disk.
type intake struct {
	environment
	disk           *capacity.Disk
	replica        *Member
	healer         *heal.Healer
	space          *space
	volumeMetrics  *metrics.Volume
	reporter       *reporter
	fullDisk       *fullDisk
	spaceWait      *spaceWait
	applied        *wait.Changes // signaled when entries have been applied
	carriedChanged chan struct{} // that of settings

	outgrown atomic.Bool // the replica did not fit, and the server is about to be reopened
}

// receiver is the transport's view of a volume's replica. A snapshot that does not fit aborts its
// stream instead of stopping the replica.
type receiver struct {
	*replica.Replica
	intake *intake
}

// ReceiveSnapshot implements transport.Handler. It refuses the Raft snapshot if the disk is nearly
// full, or if an earlier one did not fit and the next attempt is not due yet.
func (r receiver) ReceiveSnapshot(ctx context.Context, from transport.MemberID, stream transport.Stream) error {
	disk := r.intake.disk
	parts := r.intake.space.parts
	total := parts.Size()

	why := disk.Shortages.WaitReason(r.intake.number, total)
	if shortage := parts.Shortage(); why == "" && shortage != "" {
		why = shortage
		disk.Shortages.Note(r.intake.number, why, total, false /* discard */)
	}
	if why != "" {
		r.intake.reporter.send()
		// The pause gives the report time to reach the leader, which would otherwise retry
		// immediately.
		wait.Pause(ctx, spacePoll)
		return fmt.Errorf("%w: %s", capacity.ErrNoSpace, why)
	}

	limited := &limitedStream{Stream: stream, intake: r.intake, guard: capacity.Guard{Disk: disk, Fast: parts.Fast}}
	return r.Replica.ReceiveSnapshot(ctx, from, limited)
}

// limitedStream is a snapshot stream that fails before the disk is full.
type limitedStream struct {
	transport.Stream
	intake *intake
	guard  capacity.Guard
}

// Receive implements transport.Stream.
func (m *limitedStream) Receive() ([]byte, error) {
	if m.intake.outgrown.Load() {
		return nil, capacity.ErrNoSpace
	}

	chunk, err := m.Stream.Receive()
	if err != nil {
		return chunk, err
	}
	err = m.guard.Admit(len(chunk))
	return chunk, err
}

// Install implements durable.StateMachine.
func (m *machine) Install(r io.Reader) error {
	err := m.intake.healer.Install(func() error {
		m.intake.fullDisk.installing.Store(true)
		defer m.intake.fullDisk.installing.Store(false)
		return m.Volume.Install(r)
	})
	if err == nil {
		m.intake.disk.Shortages.Forget(m.intake.number)
		wait.Notify(m.intake.carriedChanged)
		return nil
	}

	if capacity.IsFull(err) || errors.Is(err, store.ErrNotReserved) {
		m.intake.noteOutgrown(err)
		// The replica must see this as a stream failure, because a storage failure stops it.
		// The stream fails from now on.
		_, _ = io.Copy(io.Discard, r)
	}
	return err
}

// spaceWait tracks whether a replica that is catching up from the log is waiting for disk space. It
// waits while the disk is nearly full, but only if it has no vote, because then no other member
// depends on it.
type spaceWait struct {
	waiting        atomic.Bool  // the replica is waiting
	uncheckedBytes atomic.Int64 // bytes since the last check
	fetchStalled   atomic.Bool  // the fetching of missing blocks is waiting
}

// any reports whether the log or the fetching of blocks is waiting for space.
func (w *spaceWait) any() bool { return w.waiting.Load() || w.fetchStalled.Load() }

// clearFetchStall stops reporting a lack of space once no blocks are missing. mayFetch cannot do
// that, because it is no longer called then.
func (in *intake) clearFetchStall() {
	if in.healer.Incomplete() {
		return
	}
	if wasStalled := in.spaceWait.fetchStalled.Swap(false); wasStalled {
		in.reporter.send()
	}
}

// awaitSpace is called before writing the given number of bytes. It waits while this replica has no
// vote and the disk is nearly full. It looks at the disk only once for every spaceCheckBytes.
func (in *intake) awaitSpace(bytes int64) {
	if unseen := in.spaceWait.uncheckedBytes.Add(bytes); unseen < spaceCheckBytes {
		return
	}
	in.spaceWait.uncheckedBytes.Store(0)

	for in.ctx.Err() == nil && !in.votes() {
		shortage := in.space.parts.Shortage()
		if shortage == "" {
			break
		}

		if in.spaceWait.waiting.CompareAndSwap(false, true) {
			in.log.Error("not enough disk space for this volume's copy, which is waiting for more. "+
				"Free space, enlarge the disk, or move the copy to another node", "why", shortage)
		}
		wait.Pause(in.ctx, spacePoll)
	}
	in.spaceWait.waiting.Store(false)
}

// applyPoll is how often awaitApply looks for what is not signaled: an entry without data, and the
// end of the state machine's work.
const applyPoll = 20 * time.Millisecond

// awaitApply keeps the log on a fast part from running far ahead of a large disk that is slow or
// full. The leader does not wait for a replica that has fallen behind, whose log would fill the
// fast part and leave no room for the checkpoint that frees it.
func (in *intake) awaitApply() {
	if in.space.parts.Fast == nil {
		return
	}
	stats := in.space.wal.Stats()
	withinLimit := stats.DiskBytes() <= in.space.logLimit.Load()
	if withinLimit || in.fullDisk.installing.Load() {
		return
	}

	// Only work in progress is worth waiting for. Raft holds committed entries back while it needs
	// a snapshot, and until their batch is in the log, of which this write may be a later part.
	committed := min(in.space.wal.HardState().Commit, stats.LastIndex)
	for in.ctx.Err() == nil {
		applied := in.applied.Next()
		if in.space.volume.Applied() >= committed || !in.replica.Status().Applying {
			return
		}
		wait.AtMost(in.ctx, applyPoll, applied)
	}
}

// mayFetch reports whether the disk has space for more of the blocks that this replica is missing.
// They may take most of the reserve, because a full volume must fit on a disk of the same size. How
// much they will take is unknown, since they may lie in older data or in allocated ranges. It also
// records whether the fetching is stalled, and tells the leader when that changes.
func (in *intake) mayFetch() bool {
	const fetchBytes = filedata.MaxSupplyBlocks * content.BlockBytes
	own := in.space.own.Load()
	need := max(in.disk.MinFree()+2*fetchBytes, capacity.KeptByFetch(own.Reserve, own.HasNeighbors))

	// If the space is unknown, the fetch is attempted.
	stalled := false
	have, err := in.disk.Usage()
	if err == nil {
		needInodes := min(have.Inodes.Reserved(), filedata.MaxSupplyBlocks)
		stalled = have.Free < need || !have.Inodes.Enough(needInodes)
	}

	wasStalled := in.spaceWait.fetchStalled.Swap(stalled)
	if stalled != wasStalled {
		if stalled {
			in.log.Error("not enough disk space for this volume's copy, which is waiting for more. "+
				"Free space, enlarge the disk, or move the copy to another node",
				"free", humanize.IBytes(have.Free), "needed", humanize.IBytes(need))
		}
		in.reporter.send()
	}
	return !stalled
}

// votes reports whether this replica is a voter.
func (in *intake) votes() bool {
	member := in.replica.Replica
	isSelf := func(id transport.MemberID) bool { return id.Node() == in.node.Number }
	return member != nil && slices.ContainsFunc(member.Voters(), isSelf)
}

// learnerLog is a log whose writes block while the replica is a learner and its disk is nearly
// full.
type learnerLog struct {
	capacity.Log
	intake *intake
	disk   *pace.Disk
}

// beginUse makes background jobs yield a disk, unless no client waits for this replica.
func (in *intake) beginUse(disk *pace.Disk) pace.Use {
	if !in.votes() {
		return pace.Use{}
	}
	return disk.Begin()
}

// Append implements durable.Log.
func (l learnerLog) Append(batch wal.Batch) error {
	var size int64
	for i := range batch.Entries {
		size += int64(len(batch.Entries[i].Data))
	}
	l.intake.awaitSpace(size)
	if size > 0 {
		l.intake.awaitApply()
	}
	use := l.intake.beginUse(l.disk)
	defer use.End()

	began := time.Now()
	err := l.Log.Append(batch)
	l.intake.volumeMetrics.Syncs.Observe(time.Since(began))
	l.intake.volumeMetrics.Logged.Add(float64(size))
	return err
}

// Execute implements durable.Pipeline.
func (m *machine) Execute(first uint64, entries [][]byte, onReply func(reply []byte) (more bool)) error {
	if len(entries[0]) > 0 && volume.EntryKind(entries[0][0]) == volume.EntryWork {
		m.worker.beginStep(first)
	}

	// These waits precede the volume's lock, so that reads go on while the disk is slow or full.
	writer := m.intake.space.dataWriter
	admitted, err := writer.admit(m.intake.ctx, len(entries))
	if err != nil {
		return err
	}
	entries = entries[:admitted]
	defer writer.executed()

	for _, entry := range entries {
		m.intake.awaitSpace(int64(len(entry)))
	}
	m.intake.space.files.disk.AwaitFlush(m.intake.ctx)

	began := time.Now()
	if err := m.Volume.Execute(first, entries, onReply); err != nil {
		return err
	}
	executed := entries[:m.Applied()+1-first]
	m.executeNS.Add(int64(time.Since(began)))

	// An ALLOCATE may have had to wait until its space is set aside from the other volumes.
	if bytes := m.TakeWantedBytes(); bytes > 0 {
		m.intake.space.account.Claim(bytes)
	}
	if m.TakeOverwriteDelayed() {
		m.intake.space.gate.NoteDelayedWrite()
	}
	if shortage := m.TakeShortage(); shortage != nil {
		m.intake.space.gauge.NoteShortage(*shortage)
	}
	used := m.Footprint().Used
	for _, entry := range executed {
		m.intake.space.account.NoteApplied(len(entry), used)
	}
	return nil
}

// Finish implements durable.Pipeline.
func (m *machine) Finish(index uint64) error {
	began := time.Now()
	err := m.Volume.Finish(index)
	m.worker.endStep(index)

	// The first entry of a batch waits for the execution of all, and is charged for it.
	executing := time.Duration(m.executeNS.Swap(0))
	m.intake.volumeMetrics.Applies.Observe(executing + time.Since(began))
	return err
}

// Checkpoint implements durable.StateMachine.
func (m *machine) Checkpoint(ctx context.Context) (uint64, error) {
	// space.checkpointHangs watches the start time.
	m.intake.space.checkpointAt.Store(new(time.Now()))
	was := m.Footprint().Checkpointed
	index, err := m.Volume.Checkpoint(ctx)
	m.intake.space.checkpointAt.Store(nil)

	if m.Footprint().Checkpointed != was {
		m.intake.space.account.Wake() // the log has room again
		if err == nil {
			err = m.intake.space.files.checkpointed()
		}
	}
	return index, err
}

// fullDisk handles the writes that the disk refuses. It is apart from intake because opening the
// files already writes.
type fullDisk struct {
	// data waits for the disk of the objects, and metadata for that of the log and the metadata.
	data, metadata *capacity.Waiter
	installing     atomic.Bool // a snapshot is being received
}

// onFull returns a diskstore.Options.OnFull that frees space through waiter or waits briefly. While
// a Raft snapshot is being installed, it fails at once, so that the snapshot is discarded.
func (d *fullDisk) onFull(waiter *capacity.Waiter) func(error) error {
	return func(err error) error {
		if d.installing.Load() {
			return capacity.ErrNoSpace
		}
		return waiter.HandleRefusal(err)
	}
}

// noteOutgrown records that an incoming snapshot did not fit, and arranges for the partial data to
// be discarded.
func (in *intake) noteOutgrown(err error) {
	in.outgrown.Store(true)
	if err := in.markPartial(); err != nil {
		in.log.Warn("the partial copy may remain on the disk", "err", err)
	}

	free, total, spaceErr := in.disk.Space()
	if spaceErr != nil {
		in.log.Error("failed to get the free space", "err", spaceErr)
	}
	why := fmt.Sprintf("a copy did not fit, with %s left", humanize.IBytes(free))
	if fast := in.space.parts.Fast; fast != nil {
		fastFree, _, _ := fast.Space() // zero stands for unknown
		why += " for file data and " + humanize.IBytes(fastFree) + capacity.OnFastPart
	}
	in.disk.Shortages.Note(in.number, why, in.space.parts.Size(), true /* discard */)

	in.log.Error("not enough disk space for this volume's copy: the received data is discarded, "+
		"and the copy will be retried later. Free space, enlarge the disk, or move the copy to another node",
		"free", humanize.IBytes(free), "disk", humanize.IBytes(total), "err", err)
	in.recordEvent(event.Warning, fmt.Sprintf("the copy did not fit on node %s and was discarded: free space there, "+
		"enlarge its disk, or move the copy to another node", in.node.Name))
	in.reporter.send()
	in.host.Changed() // the node's reconciliation reopens the replica
}

// partialFile marks a volume's directory if a partly received replica must be discarded. Otherwise
// the next snapshot continues it.
const partialFile = "receiving"

// markPartial has the next Open discard what was received; see DiscardPartial.
func (in *intake) markPartial() error {
	if err := os.WriteFile(filepath.Join(in.dir, partialFile), nil, 0o600); err != nil {
		return fmt.Errorf("record that a copy did not fit: %w", err)
	}
	return nil
}

// unmarkPartial removes the mark durably, because it must not reappear once the replica is in use.
func unmarkPartial(dir string) error {
	err := os.Remove(filepath.Join(dir, partialFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}

	syncErr := vfs.OS().SyncDir(dir)
	if err := errors.Join(err, syncErr); err != nil {
		return fmt.Errorf("record that a partial copy was discarded: %w", err)
	}
	return nil
}

// DiscardPartial moves a partially received snapshot aside for deletion. The replica detects the
// missing state itself, and waits to receive a new snapshot.
func DiscardPartial(dir string, trash func(dir, name string) error, log *slog.Logger) error {
	_, err := os.Lstat(filepath.Join(dir, partialFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	logDir, err := fastpart.Locate(dir)
	if err != nil {
		return err
	}
	meta, err := durable.MetaFile{FS: vfs.OS(), Name: filepath.Join(logDir, MetaFile)}.Load()
	if err != nil {
		return err
	}

	// The mark alone is not enough to delete a store. Raft must confirm that it is incomplete.
	if meta != nil && meta.Installing != nil {
		if logDir != dir {
			if err := fastpart.Discard(logDir, fastpart.MetadataDir); err != nil {
				return fmt.Errorf("discard a partially received copy: %w", err)
			}
		}
		err := trash(filepath.Join(dir, storeDir), filepath.Base(dir)+"."+storeDir)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("discard a partially received copy: %w", err)
		}
		log.Info("discarded a partially received copy", "directory", filepath.Base(dir))
	}
	return unmarkPartial(dir)
}
