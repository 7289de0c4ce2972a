package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/memory"
	"holdfast/internal/base/wait"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

// Errors of a Replica.
var (
	// ErrStopped is returned after Close, or after the replica failed.
	ErrStopped = errors.New("replica: stopped")
	// ErrNotDurable is wrapped by the error of a replica whose log or checkpoint failed.
	ErrNotDurable = errors.New("replica: cannot make its state durable")
	// ErrTooLarge is returned for an entry of more than Config.MaxEntryBytes.
	ErrTooLarge = errors.New("replica: entry is too large")
)

// Clock is a monotonic clock that counts while the machine is suspended (CLOCK_BOOTTIME).
type Clock interface{ MonotonicNS() int64 }

// Transport carries a group's messages. It is implemented by *transport.Group.
type Transport interface {
	// Send queues messages and never blocks. Undeliverable messages are dropped, and the handler's
	// Unreachable may be called. Send must not retain the slice.
	Send(msgs []raftpb.Message)
	// OpenSnapshot connects to a member for sending a snapshot.
	OpenSnapshot(ctx context.Context, to transport.MemberID) (transport.Stream, error)
}

// pacedTransport is a Transport whose queues can fill up.
type pacedTransport interface {
	// AwaitRoom waits until more entries can be queued for a member. It fails if ctx ends first.
	AwaitRoom(ctx context.Context, to transport.MemberID) error
}

var _ pacedTransport = (*transport.Group)(nil)

// Config configures a Replica. ID, Peers, Log, Meta, StateMachine, Transport, Clock and Fatal must
// be set, except that StateMachine may be nil for a witness.
type Config struct {
	// ID is this member's ID. Peers lists the group's initial members; it is the same on all
	// members and never changes. Later membership changes are in the log (SetMembers).
	ID    transport.MemberID
	Peers []transport.MemberID
	// Fresh marks this member as new, so that it starts normally without state. A replica without
	// files that is not marked fresh is assumed to have lost its state, and probes all other
	// members first (core/DESIGN.md, "A blank replica"). If ID is not among Peers, the member joins
	// the group: it follows the current leader and learns of its own membership from that leader.
	// The caller must store the flag durably, and may clear it once New has returned. A replica
	// that already has state ignores it.
	Fresh bool
	// Solitary means that the group never has another member. This member therefore has no
	// outstanding promises, and becomes the leader as soon as it starts.
	Solitary bool
	// WitnessState sends payloads and snapshots to a witness, so that it also runs StateMachine.
	// The witness still only responds; it never campaigns or leads.
	WitnessState bool
	// SyncTimeout is how long an entry waits for a slow data member, in a group with a witness,
	// before the member is marked out of sync and the group continues without it. The default is
	// core.DefaultSyncTimeout.
	SyncTimeout time.Duration
	// DiskTimeout is how long a leader's disk may make no progress on pending work before the
	// leader resigns in favor of a member with a working disk. The default is
	// core.DefaultDiskTimeout.
	DiskTimeout time.Duration
	// Timing is as in core.Config, and Ticks.SetTiming changes the floor. Zero fields default to
	// DefaultTiming.
	Timing core.Timing
	// Ticks is shared by all replicas of the process. If it is nil, this replica uses its own.
	Ticks        *Ticks
	Log          durable.Log
	Meta         durable.MetaStore
	StateMachine durable.StateMachine
	Transport    Transport
	Clock        Clock
	// Seed randomizes the election timeouts.
	Seed uint64
	// Incomplete, SharesFullDisk and Zone are as in core.Config.
	Incomplete     func() bool
	SharesFullDisk func(report []byte) bool
	Zone           func(member uint64) (zone string, ok bool)
	// MayBuffer and LossEntry are as in core.Config. Boot identifies the machine's current boot. If
	// it is empty, this replica makes every entry durable before it acknowledges it.
	MayBuffer func(entry []byte) bool
	LossEntry func() []byte
	Boot      string
	// Applied is called with each applied, non-empty normal entry and its reply, in log order and
	// on every member. The proposing member uses the entry to find the waiting caller. Applied must
	// not block. If more is true, the next call follows immediately, so replies may be batched.
	// The state machine may have executed later entries by then; see durable.Pipeline.
	Applied func(index uint64, entry, reply []byte, more bool)
	// Reuse, if not nil, is called with the data buffer of each large entry that this replica no
	// longer needs. The buffer's full capacity may be reused. If Reuse is set, neither StateMachine
	// nor Applied may retain any part of an entry.
	Reuse func(data []byte)
	// Sender returns the sender of an entry, so that light senders do not wait behind the whole
	// backlog of heavy senders (FairQueue). If it is nil, all entries have the same sender.
	Sender func(entry []byte) netip.Addr
	// Event is called for each event, in order, from a dedicated goroutine. By the time LeaderLost
	// is delivered, no proposal of that term is still waiting, and accepted proposals may or may
	// not be applied eventually.
	Event func(core.Event)
	// Fatal is called once if the replica cannot continue because storage failed or an invariant
	// was violated. The owner should close the replica, but not from within Fatal.
	Fatal func(error)
	// Group is the group's globally unique name. Files of another group are refused.
	Group string
	// Incarnations must be stored separately from Log, Meta and StateMachine. If it is nil, the
	// replica cannot detect old files that reappear after it has rejoined without them, and accepts
	// them as current.
	Incarnations durable.IncarnationStore
	// Logger defaults to slog.Default(). Name returns the name of a member for the log, and
	// defaults to the member's ID.
	Logger *slog.Logger
	Name   func(member transport.MemberID) string

	// CheckpointBytes and CheckpointInterval control how often the state machine is checkpointed:
	// after that many bytes are logged, or after that much time if anything was logged.
	CheckpointBytes    int64
	CheckpointInterval time.Duration
	// BurstPause is how long no large entry must be logged for a burst of them to count as ended.
	// A checkpoint follows within twice that time.
	BurstPause time.Duration
	// RetainBytes is how much log is kept behind a checkpoint for slightly lagging members. Up to
	// RetainMaxBytes is kept for members that are known to lag. More is kept while they are
	// catching up: two thirds of the limit set by LimitLog, or else 16 times RetainMaxBytes.
	RetainBytes, RetainMaxBytes int64
	// CatchUpEntries, if not 0, also bounds what is kept beyond RetainMaxBytes. Each entry takes
	// memory in the log's index, and the snapshot of a large state can take hours.
	CatchUpEntries uint64
	// QueueBytes bounds the proposals queued ahead of Raft. Propose blocks when the queue is full.
	QueueBytes int64
	// Memory, if not nil, bounds the entries that this replica and others have received and not yet
	// written. Owner tells this replica from those.
	Memory *memory.Pool
	Owner  memory.Owner
	// MaxEntryBytes bounds one entry. It must fit the log's segments.
	MaxEntryBytes int
	// MessageBytes, InflightBytes and ApplyBytes are as in core.Config.
	MessageBytes, InflightBytes, ApplyBytes uint64
}

// Defaults of Config.
const (
	DefaultCheckpointBytes    = 256 << 20
	DefaultCheckpointInterval = time.Minute
	DefaultBurstPause         = 2 * time.Second
	DefaultRetainBytes        = 64 << 20
	DefaultRetainMaxBytes     = 1 << 30
	DefaultQueueBytes         = 64 << 20
	DefaultMaxEntryBytes      = 8 << 20
)

// withDefaults returns c with its unset fields filled in, or an error if c is not valid.
func (c Config) withDefaults() (Config, error) {
	c.Timing = c.Timing.WithDefaults()
	if c.Ticks == nil {
		c.Ticks = new(Ticks)
	}

	if c.stateless() && c.Log != nil {
		if c.StateMachine == nil {
			c.StateMachine = durable.NewWitnessStateMachine(c.Log)
		}
		c.CheckpointBytes = cmp.Or(c.CheckpointBytes, witnessCheckpointBytes)
		c.RetainBytes = cmp.Or(c.RetainBytes, witnessRetainBytes)
		c.RetainMaxBytes = cmp.Or(c.RetainMaxBytes, witnessRetainMaxBytes)
	}

	hasStorage := c.Log != nil && c.Meta != nil && c.StateMachine != nil
	hasEnvironment := c.Transport != nil && c.Clock != nil && c.Fatal != nil
	if !hasStorage || !hasEnvironment {
		return c, errors.New("replica: configuration is incomplete")
	}

	if c.Applied == nil {
		c.Applied = func(uint64, []byte, []byte, bool) {}
	}
	if c.Event == nil {
		c.Event = func(core.Event) {}
	}
	c.Logger = cmp.Or(c.Logger, slog.Default())
	if c.Name == nil {
		c.Name = func(member transport.MemberID) string { return strconv.FormatUint(uint64(member), 10) }
	}

	c.CheckpointBytes = cmp.Or(c.CheckpointBytes, DefaultCheckpointBytes)
	c.CheckpointInterval = cmp.Or(c.CheckpointInterval, DefaultCheckpointInterval)
	c.BurstPause = cmp.Or(c.BurstPause, DefaultBurstPause)
	c.RetainBytes = cmp.Or(c.RetainBytes, DefaultRetainBytes)
	c.RetainMaxBytes = cmp.Or(c.RetainMaxBytes, DefaultRetainMaxBytes)
	c.QueueBytes = cmp.Or(c.QueueBytes, DefaultQueueBytes)
	c.MaxEntryBytes = cmp.Or(c.MaxEntryBytes, DefaultMaxEntryBytes)
	return c, c.Timing.Validate()
}

// Replica is a running member of a Raft group.
//
// The core and its related state are accessed only by the goroutine that is running a loop
// iteration (loop.go). The goroutines are run, appendWorker, flushWorker, applyWorker,
// finishWorker, readWorker, checkpointWorker, eventWorker, and one for each snapshot being sent or
// received. All exit when ctx is done, and Close waits for them. Ticks come from a goroutine that
// the replicas share.
type Replica struct {
	cfg     Config
	ctx     context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	failure atomic.Pointer[error]

	inbox     inbox
	unwritten unwritten
	proposals proposals
	appends   queue[core.AppendWork]
	applies   queue[core.ApplyWork]
	applier   applier
	flushes   queue[struct{}]
	events    queue[core.Event]
	reads     queue[raftpb.Message]
	meta      metaManager
	timeline  timeline
	// unwrittenState is a hard state that is waiting to be saved with the next write. Only the
	// appending goroutine uses it.
	unwrittenState raftpb.HardState
	writeLimit     writeLimit // owned by the append worker
	// checkpointInstallMu makes Checkpoint and Install mutually exclusive. Workers hold it across
	// I/O; the run loop never takes it.
	checkpointInstallMu wait.Mutex
	sizes               logSizes
	trimRequested       atomic.Bool  // see TrimLog
	logLimit            atomic.Int64 // see LimitLog; 0: none

	// servingUntil is Core.ServingUntil as of the last loop iteration. It is stored before that
	// iteration's messages are sent.
	servingUntil atomic.Int64
	// servingTerm is the term that servingUntil belongs to, and is stored first.
	servingTerm atomic.Uint64
	missedTicks atomic.Uint64
	quiescent   atomic.Bool     // Core.Quiescent as of the last iteration
	busy        atomic.Bool     // as of the last iteration; see busyEntries
	diskLatency atomic.Int64    // see DiskLatency
	timing      publishedTiming // as of the last iteration; never nil
	floor       core.Timing     // the last floor that Ticks has passed on; only Ticks uses it
	lastStatus  atomic.Pointer[core.Status]
	news        wait.Changes
	// voters holds the configuration's voters as of the last iteration. It is never nil and never
	// modified in place.
	voters atomic.Pointer[[]transport.MemberID]
	// checkpointNow is signaled when enough has been logged for a checkpoint.
	checkpointNow       chan struct{}
	uncheckpointedBytes atomic.Int64
	burst               burst
	// damagedIndex is the highest applied entry that could not be read. Only the read worker stores
	// it.
	damagedIndex atomic.Uint64
	// installedBytes counts the bytes received of the current snapshot.
	installedBytes atomic.Int64
	// installedFrames counts the data frames of all snapshots, including empty frames.
	installedFrames atomic.Uint64
	// finishedWrites is the number of writes that the workers have finished.
	finishedWrites atomic.Uint64

	// hasQueuedProposals is set while proposals are waiting in the fair queue.
	hasQueuedProposals atomic.Bool

	// pendingAppends counts the work items given to the append worker and not yet reported to the
	// Core as done.
	pendingAppends atomic.Int64

	// loopMu is held during a loop iteration; see loop.go. It guards the fields below, and is never
	// held across I/O other than non-blocking sends and the rare read in the package comment.
	loopMu           sync.Mutex
	open             bool // between Start and Close
	core             *core.Core
	heldCommitState  raftpb.HardState // from commit-only work items; goes out with the next write
	fairQueue        core.FairQueue   // proposals that Raft has no capacity for yet
	spareMessages    []raftpb.Message // buffer for the inbox
	entriesSinceWake int              // entries for which the apply worker has not been woken
	pendingReads     pendingReads
	waiters          waiters
	snapshotSends    snapshotSends
	lastProgress     progress
	// stopInstall aborts the installation in progress.
	stopInstall context.CancelFunc
	// votersIndex is the Core's confIndex at the time voters was published.
	votersIndex uint64
}

// New loads the log and the state machine and returns a replica that is ready for Start. It uses
// Redo to repeat any effects lost in a crash, so it can be slow after a crash.
func New(cfg Config) (*Replica, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}

	start, err := load(cfg)
	if err != nil {
		return nil, err
	}
	start.Seed = cfg.Seed

	protocol, err := core.New(cfg.Clock.MonotonicNS(), start)
	if err != nil {
		return nil, err
	}
	return newReplica(cfg, protocol, start), nil
}

// load recovers a member's files and returns the configuration of its Core.
func load(cfg Config) (core.Config, error) {
	state, err := durable.Load(durable.Config{
		ID:           cfg.ID,
		Peers:        cfg.Peers,
		Group:        cfg.Group,
		Name:         cfg.Name,
		Fresh:        cfg.Fresh,
		Stateless:    cfg.stateless(),
		Boot:         cfg.Boot,
		Log:          cfg.Log,
		Meta:         cfg.Meta,
		StateMachine: cfg.StateMachine,
		Incarnations: cfg.Incarnations,
	})

	return core.Config{
		ID:             uint64(cfg.ID),
		Peers:          durable.RaftIDs(cfg.Peers),
		Timing:         cfg.Timing,
		Log:            outlineLog{Log: cfg.Log},
		State:          state,
		MessageBytes:   cfg.MessageBytes,
		InflightBytes:  cfg.InflightBytes,
		ApplyBytes:     cfg.ApplyBytes,
		Logger:         cfg.Logger,
		WitnessState:   cfg.WitnessState,
		SyncTimeout:    cfg.SyncTimeout,
		DiskTimeout:    cfg.DiskTimeout,
		Solitary:       cfg.Solitary,
		Incomplete:     cfg.Incomplete,
		SharesFullDisk: cfg.SharesFullDisk,
		Zone:           cfg.Zone,
		MayBuffer:      cfg.MayBuffer,
		LossEntry:      cfg.LossEntry,
	}, err
}

// newReplica creates a replica around a Core. start is the configuration from which that Core was
// created.
func newReplica(cfg Config, protocol *core.Core, start core.Config) *Replica {
	r := &Replica{
		cfg:           cfg,
		core:          protocol,
		checkpointNow: make(chan struct{}, 1),
		pendingReads:  make(pendingReads),
		snapshotSends: make(snapshotSends),
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.burst.began = make(chan struct{}, 1)
	r.inbox.wake = make(chan struct{}, 1)
	r.unwritten = unwritten{pool: cfg.Memory, owner: cfg.Owner}
	r.proposals = proposals{limit: cfg.QueueBytes, wake: r.onProposal, spaceFreed: make(chan struct{})}

	r.appends.init()
	r.flushes.init()
	r.applies.init()
	r.applier.init(&r.cfg, r.inbox.applyDone)
	r.events.init()
	r.reads.init()

	r.fairQueue.Sender = cfg.Sender
	r.meta = metaManager{store: cfg.Meta}
	if start.Meta != nil {
		r.meta.current = *start.Meta
	}
	r.publishVoters()
	r.timing.publish(protocol)

	// Retained bytes are converted to an index only at marks, so they must be close together
	// compared with what is retained.
	const minRetainedMarks = 16
	r.sizes.bytesPerMark = min(sizeMarkBytes, cfg.RetainBytes/minRetainedMarks)
	r.sizes.start(cfg.Log)
	return r
}

// Start starts the replica. The transport may deliver messages before Start is called.
func (r *Replica) Start() {
	r.goRun(r.run)
	r.goRun(r.appendWorker)
	r.goRun(r.flushWorker)
	r.goRun(r.applyWorker)
	r.goRun(r.finishWorker)
	r.goRun(r.readWorker)
	r.goRun(r.checkpointWorker)
	r.goRun(r.eventWorker)

	r.cfg.Ticks.join(r)
}

// goRun runs f in a goroutine that Close waits for. A panic in f fails the replica.
func (r *Replica) goRun(f func()) {
	r.wg.Go(func() {
		defer r.catch()
		f()
	})
}

// enter registers an external goroutine that works for the replica, so that Close waits for it. The
// goroutine must call wg.Done. enter returns false unless the replica is running.
func (r *Replica) enter() bool {
	r.loopMu.Lock()
	defer r.loopMu.Unlock()

	// The run loop of a replica that has failed before its start can set open after Close.
	if !r.open || r.ctx.Err() != nil {
		return false
	}
	r.wg.Add(1)
	return true
}

// Close stops the replica and waits for its goroutines to exit. The caller must then close the log
// and the state machine. To transfer leadership first, call Transfer.
func (r *Replica) Close() error {
	r.cancel()
	r.cfg.Ticks.leave(r)
	r.servingUntil.Store(0)
	r.proposals.close(ErrStopped)

	// From here on no iteration runs, so none starts another goroutine.
	r.loopMu.Lock()
	r.open = false
	r.loopMu.Unlock()
	r.wg.Wait()
	r.unwritten.close()

	failure := r.Err()
	if errors.Is(failure, ErrNotDurable) {
		// The storage has failed, so nothing more is written to it.
		return failure
	}
	if failure != nil {
		// The log is intact, and a reboot must not count as a power failure.
		settleErr := r.settle()
		return errors.Join(failure, settleErr)
	}

	if err := r.settle(); err != nil {
		return err
	}

	// With these indexes, the next start can detect that a member was rolled back.
	if acked := r.core.Acked(); len(acked) > 0 {
		return r.meta.saveAcked(acked)
	}
	return nil
}

// fail stops the replica permanently.
func (r *Replica) fail(err error) {
	closing := r.ctx.Err() != nil && r.failure.Load() == nil
	if closing && errors.Is(err, context.Canceled) {
		return // Close has interrupted the work.
	}
	if first := r.failure.CompareAndSwap(nil, &err); !first {
		return
	}

	r.servingUntil.Store(0)
	r.cancel()
	r.proposals.close(ErrStopped)
	r.cfg.Fatal(err)
}

// Fail stops the replica permanently because its owner encountered an error.
func (r *Replica) Fail(err error) { r.fail(err) }

// Err returns the error that the replica failed with, or nil.
func (r *Replica) Err() error {
	if p := r.failure.Load(); p != nil {
		return *p
	}
	return nil
}

// Serving reports whether this replica may answer from its own state: it is the leader, holds the
// lease, and has applied everything that any earlier leader acknowledged. Check it before doing the
// work and again before sending the result. It is cheap.
func (r *Replica) Serving() bool {
	until := r.servingUntil.Load()
	return until != 0 && r.cfg.Clock.MonotonicNS() < until
}

// ServedWithin reports whether this replica is the leader, and its lease is valid or lapsed less
// than d ago. It gives no right to answer requests. It is cheap.
func (r *Replica) ServedWithin(d time.Duration) bool {
	until := r.servingUntil.Load()
	return until != 0 && r.cfg.Clock.MonotonicNS()-int64(d) < until
}

// ServingTerm returns the term in which this replica is serving, or 0 if it is not serving. Events
// are delivered with a delay, so the caller's own state may still belong to an earlier term until
// it has received LeaderLost for that term and LeaderReady for this one.
func (r *Replica) ServingTerm() uint64 {
	if !r.Serving() {
		return 0
	}
	return r.servingTerm.Load()
}

// Propose submits data to the log and returns once it is accepted. Config.Applied reports when it
// has been applied. Propose blocks while too much data is in flight. The log takes ownership of the
// slice. If Propose returns an error, nothing was proposed. Otherwise either Applied is called for
// the entry on this replica, or LeaderLost is delivered and the outcome is unknown.
func (r *Replica) Propose(ctx context.Context, data []byte) error {
	if len(data) > r.cfg.MaxEntryBytes {
		return fmt.Errorf("%w: %d bytes", ErrTooLarge, len(data))
	}
	return r.proposals.add(ctx, data)
}

// HasQueuedProposals reports whether proposals are waiting because more was proposed than the disks
// can currently absorb. It is cheap.
func (r *Replica) HasQueuedProposals() bool { return r.hasQueuedProposals.Load() }

// onProposal decides when to process a new proposal. waiting is the total size of the waiting
// proposals. Running an iteration immediately is usually fastest. But in a busy group, the
// proposer probably has further requests, which can join this one while the run loop wakes up.
// During an append, the proposals must wait for the disk anyway, so they are batched until the
// write finishes. The exception is a large backlog, which followers should start receiving now.
func (r *Replica) onProposal(waiting int64) {
	writing := r.pendingAppends.Load() > 0
	switch {
	case !writing && !r.busy.Load():
		// If an iteration is running already, the changed count makes it schedule another.
		r.inbox.puts.Add(1)
		r.tryIteration()
	case !writing || waiting > core.SmallBytes:
		r.inbox.signal()
	}
}

// SetReport sets the report that this member sends to the leader (Status.Peers), such as its free
// space. It is truncated to MaxReportBytes.
func (r *Replica) SetReport(report []byte) {
	report = slices.Clone(report)
	r.call(func(int64) { r.core.SetReport(report) })
	r.news.Signal()
}

// News is signaled by each event, report and tick, after which Status may differ. Entries do not
// signal it, so it costs a busy group no more than an idle one.
func (r *Replica) News() *wait.Changes { return &r.news }

// SetLowPriority sets whether this replica has low election priority; see Core.SetLowPriority. A
// current leader remains the leader; use Transfer to move leadership.
func (r *Replica) SetLowPriority(lowPriority bool) {
	r.call(func(int64) { r.core.SetLowPriority(lowPriority) })
}

// SetBuffering sets whether this replica may acknowledge entries before they are durable and, as
// the leader, lets the others do so. After it is turned off, the leader's Status.Buffering tells
// when all are durable.
func (r *Replica) SetBuffering(on bool) {
	r.call(func(now int64) { r.core.SetBuffering(now, on) })
}

// Voters returns the voters of the current configuration, sorted. It is cheap.
func (r *Replica) Voters() []transport.MemberID { return *r.voters.Load() }

// DiskLatency returns Status.DiskLatencyNS. It is cheap.
func (r *Replica) DiskLatency() time.Duration { return time.Duration(r.diskLatency.Load()) }

// Ping returns once the replica's loop has run an iteration, or the replica has stopped. Unlike
// Status, it waits for as long as the loop is stuck, and fails only if ctx ends.
func (r *Replica) Ping(ctx context.Context) error {
	// The call is left to the run loop, because an iteration in this goroutine could get stuck.
	done := make(chan struct{})
	r.inbox.call(func(int64) { close(done) })
	r.inbox.signal()

	select {
	case <-done:
	case <-r.ctx.Done():
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}

// statusTimeout is how long Status waits for a loop iteration. A hung disk can block an iteration
// in one rare case; see the package comment.
const statusTimeout = 200 * time.Millisecond

// Status describes the replica. If the loop does not respond within statusTimeout, Status returns
// the previous result, with Serving brought up to date, because the lease may have expired.
func (r *Replica) Status() core.Status {
	got := make(chan *core.Status, 1)
	r.call(func(now int64) {
		status := r.status(now)
		r.lastStatus.Store(&status)
		got <- &status
	})

	// The call has usually run by now, which saves the timer.
	select {
	case status := <-got:
		return *status
	default:
	}

	timer := time.NewTimer(statusTimeout)
	defer timer.Stop()
	select {
	case status := <-got:
		return *status
	case <-timer.C:
		if last := r.lastStatus.Load(); last != nil {
			status := *last
			status.Serving = r.Serving()
			status.LeaseNS = 0
			status.DiskHangsNS = max(status.DiskHangsNS, int64(statusTimeout))
			return status
		}
	case <-r.ctx.Done():
	}

	// The replica has stopped, or its loop has never responded.
	return core.Status{ID: r.cfg.ID, MissedTicks: r.missedTicks.Load()}
}

// status adds the driver's counters to the Core's status. It runs in a loop iteration.
func (r *Replica) status(now int64) core.Status {
	status := r.core.Status(now)
	status.MissedTicks = r.missedTicks.Load()
	status.InstalledBytes = r.installedBytes.Load()

	for i := range status.Peers {
		if send := r.snapshotSends[uint64(status.Peers[i].ID)]; send != nil {
			status.Peers[i].SnapshotBytes = send.bytes.Load()
			status.Peers[i].SnapshotLeftNS = int64(send.timeLeft(now))
		}
	}
	return status
}

// callAndWait runs f in a loop iteration and waits for it.
func (r *Replica) callAndWait(f func(now int64)) error {
	done := make(chan struct{})
	r.call(func(now int64) {
		f(now)
		close(done)
	})
	select {
	case <-done:
		return nil
	case <-r.ctx.Done():
		return ErrStopped
	}
}

// stateless reports whether this member is a witness that gets neither payloads nor state.
func (c Config) stateless() bool { return durable.IsWitness(c.ID.Node()) && !c.WitnessState }

// Defaults for a witness, whose entries count as entryOverhead bytes each.
const (
	witnessCheckpointBytes = 4 << 20
	witnessRetainBytes     = 1 << 20
	witnessRetainMaxBytes  = 2 << 20
)
