// Package heal keeps the file data of one replica whole. It repairs damaged blocks from other
// replicas, fetches the blocks that a Raft snapshot left out, scrubs and defragments the disk, and
// on the leader folds patches and gives adopted blocks their checksums.
// internal/volume/content/DESIGN.md explains why these are safe while the volume is in use.
package heal

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
)

// Source is another replica of the volume.
type Source struct {
	Node uint64
	// Lost is set if the administrator has given the replica up, so that nothing should wait for
	// it.
	Lost bool
	// Former is set if the replica has left the Raft group, so that it will never catch up.
	Former bool
	// Fetch calls yield with the replica's answer for each range, in order.
	Fetch func(ctx context.Context, ranges []content.Range, yield func(b *content.Blocks) error) error
}

// Owner is the server of the replica. Its methods may be called concurrently.
type Owner interface {
	// Sources returns the other data replicas, best first.
	Sources() []Source
	// IsServing reports whether this replica leads, and Propose submits an entry if it does.
	IsServing() bool
	Propose(kind volume.EntryKind, payload []byte) error
	// Replayed reports whether the replica has applied the entries that it may have applied before
	// a crash. Until then its blocks can be newer than their checksums.
	Replayed() bool
	// Rates returns the limits of the scrub and of rebuilds, in bytes per second. A scrub rate of 0
	// turns the scrub off, and a rebuild rate of 0 means no limit.
	Rates() (scrub, rebuild uint64)
	// HasSpace reports whether the disk can take more of the missing data.
	HasSpace() bool
	// MayDefragment reports whether the volume and its disk allow defragmentation now. It must not
	// wait for the disk.
	MayDefragment() bool
	NewDefragmenter(since uint64, from volume.DefragmentPosition) Defragmenter
	// Changed is called when a rebuild has ended.
	Changed()
	// Event records an event.
	Event(text string)
	// Fail stops the replica.
	Fail(err error)
}

// Volume is the part of volume.Volume that a Healer uses.
type Volume interface {
	Valid() bool
	Applied() uint64
	Usage() (used, limit uint64)
	Holders(ctx context.Context, blocks []content.Range) (map[schema.Ino]string, error)
}

// Blocks is the part of filedata.Blocks that a Healer uses.
type Blocks interface {
	Missing() uint64
	Patched() bool
	Unsealed() bool
	NextMissing(after content.Range, blocks uint64) ([]content.Range, error)
	Supply(ranges []content.Range, yield func(b *content.Blocks) error) (damaged []content.Range, err error)
	SupplyBulk(ctx context.Context, ranges []content.Range, yield func(*content.Blocks) error) ([]content.Range, error)
	Take(answers ...*content.Blocks) (content.Outcome, error)
	Recheck(ctx context.Context, found func(bytes uint64)) error
	Settle(ctx context.Context) error
	SaveProgress(ctx context.Context) error
	Verify(r content.Range, from content.Source) (content.Faults, error)
	Scrub(ctx context.Context, from []byte, options filedata.ScrubOptions) (filedata.ScrubStep, error)
	Folds(after content.Patch) (filedata.Folding, error)
}

// Config holds the dependencies of a Healer.
type Config struct {
	Volume Volume
	Blocks Blocks
	Owner  Owner
	// File is the path in FS at which the progress of the scrub and the known damage are kept.
	FS   vfs.FS
	File string
	Log  *slog.Logger

	// The remaining fields are optional. Scheduler replaces the Go runtime, and the intervals
	// override the constants of the same names. OnLost is called whenever blocks are given up.
	Scheduler          Scheduler
	ScrubInterval      time.Duration
	DefragmentInterval time.Duration
	OnLost             func(ranges []content.Range)
	// MayAskInBulk reports whether the other replicas accept requests of filedata.MaxBulkBlocks,
	// and the disk has room for several.
	MayAskInBulk func() bool
	// PaceWrite calls write, which writes up to 1 MiB for a rebuild, when the disk can afford that.
	// It fails only if ctx ends.
	PaceWrite func(ctx context.Context, write func()) error
}

// Healer looks after one replica. It is safe for concurrent use.
type Healer struct {
	Config
	started                                time.Time
	rebuilds, scrubs, folds, moves, chores signal

	// unobtainableBytes is the number of missing bytes that no replica could supply in the last
	// pass of the rebuild.
	unobtainableBytes atomic.Uint64
	// installs counts the calls of afterInstall. It changes only while mu is held.
	installs atomic.Uint64
	// repairsUnsynced is set if repaired blocks may not be durable yet.
	repairsUnsynced atomic.Bool

	retryMu wait.Mutex // held by retryLost

	mu             sync.Mutex
	state          state
	stateDirty     bool                 // state differs from the file
	avoidedSources map[uint64]avoidance // the sources that have failed to answer
	meter          meter
	scrubSpeed     scrubSpeed
	urgentUntil    time.Time // see urgentPeriod
	// unreportedBlocks counts the blocks that were repaired since the last event, which was at
	// reportedAt.
	unreportedBlocks uint64
	reportedAt       time.Time
	retryAt          time.Time      // when to look at the lost blocks again
	recentRepairs    []recentRepair // see noteRepaired
	// suspectRanges lists blocks that failed when another replica asked for them.
	suspectRanges []content.Range
}

// signal wakes a goroutine.
type signal chan struct{}

func (s signal) send() { wait.Notify(s) }

// New returns the healer of a replica. Nothing happens in the background until Run is called.
func New(cfg Config) *Healer {
	if cfg.Scheduler == nil {
		cfg.Scheduler = goRuntime{}
	}
	cfg.ScrubInterval = cmp.Or(cfg.ScrubInterval, ScrubInterval)

	h := &Healer{
		Config:         cfg,
		started:        cfg.Scheduler.Now(),
		avoidedSources: map[uint64]avoidance{},
		rebuilds:       make(signal, 1),
		scrubs:         make(signal, 1),
		folds:          make(signal, 1),
		moves:          make(signal, 1),
		chores:         make(signal, 1),
	}
	h.load()
	return h
}

// Run does the background work until ctx is done.
func (h *Healer) Run(ctx context.Context) {
	var workers sync.WaitGroup
	for _, work := range h.Workers(ctx) {
		wait.Go(ctx, &workers, work)
	}
	h.Tick()

	workers.Wait()
	h.save()
}

// Workers returns the loops that Run runs concurrently, for a caller with a Scheduler of its own.
func (h *Healer) Workers(ctx context.Context) []func() {
	return []func(){
		func() { h.serve(ctx, "the rebuild", h.rebuilds, h.rebuild) },
		func() { h.serve(ctx, "the scrub", h.scrubs, h.scrub) },
		func() { h.serve(ctx, "the merging of partial blocks", h.folds, h.fold) },
		func() { h.serve(ctx, "the repair", h.chores, h.tidy) },
		func() { h.serve(ctx, "the defragmentation", h.moves, h.defragment) },
	}
}

// errorPause is the delay before work that failed is tried again.
const errorPause = 10 * time.Second

// errFruitless ends a pass that has achieved nothing. The next one is delayed by restFactor times
// its duration, up to maxRest: a failing disk takes long for each bad sector, and neither it nor
// the network should be kept busy in vain.
var errFruitless = errors.New("no progress")

const (
	restFactor = 20
	maxRest    = time.Minute
)

// serve runs work each time that wake is signaled, until ctx is done. It pauses after a failure.
// job is the name under which package quarantine counts the crashes of work.
func (h *Healer) serve(ctx context.Context, job string, wake signal, work func(context.Context) error) {
	for h.Scheduler.Receive(ctx, wake) {
		began := h.now()
		err := quarantine.Run(ctx, job, func() error { return work(ctx) })
		if err == nil || ctx.Err() != nil {
			continue
		}

		switch {
		case errors.Is(err, quarantine.ErrOff):
		// An alert reports that the job is turned off.
		case errors.Is(err, txn.ErrInvalid):
			// Another Tick follows the Raft snapshot that replaces the state.
		case errors.Is(err, errFruitless):
			// Do not keep a failing disk or the network busy in vain.
			h.Scheduler.Pause(ctx, min(restFactor*h.since(began), maxRest))
		default:
			h.Log.Warn("failed to verify or repair file data; retrying", "err", err)
			h.Scheduler.Pause(ctx, errorPause)
		}
	}
}

// Tick starts the work that is due. It must be called about once a second, and never blocks.
func (h *Healer) Tick() {
	// Blocks cannot be judged while the state is incomplete, or while the log is replayed after a
	// restart, when they can be newer than their checksums.
	if !h.Volume.Valid() || !h.Owner.Replayed() {
		return
	}

	now := h.now()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.meter.sample(now)

	// Missing blocks that no replica could supply are requested again only when a retry is due.
	retryDue := len(h.state.Lost) > 0 && !now.Before(h.retryAt)
	missing := h.Blocks.Missing()
	retryMissing := missing > 0 && retryDue
	someObtainable := missing > h.unobtainableBytes.Load()
	if someObtainable || retryMissing {
		h.rebuilds.send()
	}

	if h.Blocks.Patched() && h.Owner.IsServing() {
		h.folds.send()
	}

	if h.scrubRate() > 0 {
		if h.scrubDueLocked(now) || h.sealDueLocked(now) {
			h.scrubs.send()
		}
	}

	if h.defragmentDueLocked(now) {
		h.moves.send()
	}

	repairsDue := retryDue || len(h.suspectRanges) > 0
	unrecorded := h.stateDirty || h.unreportedBlocks > 0 || h.repairsUnsynced.Load()
	if repairsDue || unrecorded {
		h.chores.send()
	}
}

// Install calls a function that installs a Raft snapshot, and keeps the Healer in step with it.
func (h *Healer) Install(install func() error) error {
	h.beforeInstall()
	if err := install(); err != nil {
		return err
	}

	h.afterInstall()
	return nil
}

// beforeInstall forgets which blocks are
// lost or unobtainable, because the Raft snapshot may bring new versions of them.
func (h *Healer) beforeInstall() {
	h.unobtainableBytes.Store(0)

	h.mu.Lock()
	defer h.mu.Unlock()
	h.state.Lost = nil
	h.stateDirty = true

	// A scrub of the empty replica says nothing about the data to come, so the next one is due at
	// once.
	if h.Volume.Applied() == 0 {
		h.state.Began = time.Time{}
		h.state.Scrubbed = time.Time{}
		h.state.Defragmentation = defragmentation{}
	}
}

// afterInstall starts to fetch the file data,
// which the snapshot does not contain, and voids the result of a pass that began before.
func (h *Healer) afterInstall() {
	h.mu.Lock()
	h.installs.Add(1)
	h.unobtainableBytes.Store(0)
	h.mu.Unlock()

	h.Tick()
}

// Incomplete reports whether the replica lacks data that another replica may have. It is cheap.
func (h *Healer) Incomplete() bool { return h.Blocks.Missing() > h.unobtainableBytes.Load() }

// Status describes the file data of a replica.
type Status struct {
	// Missing is the number of bytes that a rebuild has yet to fetch. It has fetched Fetched bytes,
	// recently at Rate bytes per second.
	Missing, Fetched, Rate uint64
	// Scrubbed is when the last complete pass ended. Scrubbing is set during a pass, which has read
	// ScrubBytes so far.
	Scrubbed   time.Time
	Scrubbing  bool
	ScrubBytes uint64
	// ScrubLeft is the time that the pass still needs, or 0 if that is unknown.
	ScrubLeft time.Duration
	// ScrubNeeds is 0 unless the scrub is too slow to finish a pass within its interval. It then is
	// the rate that would do, in bytes per second.
	ScrubNeeds uint64
	// Repaired is the number of damaged blocks that have ever been repaired, the last at
	// RepairedAt.
	Repaired   uint64
	RepairedAt time.Time
	// Lost lists the files with blocks that no replica could supply. It covers at most maxLost
	// ranges of blocks.
	Lost []LostFile
}

// Status returns the status. It never waits for the disk.
func (h *Healer) Status() Status {
	h.mu.Lock()
	defer h.mu.Unlock()

	status := Status{
		Scrubbed:   h.state.Scrubbed,
		Scrubbing:  h.state.Position != nil,
		ScrubBytes: h.state.ScrubBytes,
		Repaired:   h.state.Repaired,
		RepairedAt: h.state.RepairedAt,
		Lost:       h.state.lostFiles(),
	}
	status.ScrubLeft, status.ScrubNeeds = h.forecastLocked()
	if h.Incomplete() {
		status.Missing = h.Blocks.Missing()
		status.Fetched = h.meter.totalBytes
		status.Rate = h.meter.rate()
	}
	return status
}

// fold proposes the log entries that merge all patches, which are writes to parts of blocks, into
// their blocks. It returns errFruitless if it has neither merged nor repaired anything.
func (h *Healer) fold(ctx context.Context) error {
	progressed := false
	var position content.Patch
	for ctx.Err() == nil {
		folding, err := h.Blocks.Folds(position)
		if err != nil {
			return err
		}
		if folding.Payload != nil {
			if err := h.Owner.Propose(volume.EntryFold, folding.Payload); err != nil {
				return nil // the next leader continues
			}
			progressed = true
		}

		// A damaged block must be repaired before it can be folded. Those that are known to be lost
		// are left to retryLost.
		repaired, _, err := h.repairAll(ctx, h.withoutKnownLost(folding.Damaged))
		if err != nil {
			return err
		}
		if repaired > 0 {
			progressed = true
		}

		position = folding.Next
		wasLastStep := position == (content.Patch{})
		if wasLastStep {
			break
		}
	}

	if !progressed {
		return errFruitless
	}
	return nil
}
