package core

import (
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

// Errors of a Core.
var (
	// ErrNotLeader is returned by a replica that is not its group's leader, or not ready to serve
	// yet.
	ErrNotLeader = errors.New("replica: not the leader")
	// ErrTransferring is returned during a leadership transfer.
	ErrTransferring = errors.New("replica: leadership transfer in progress")
	// ErrNoSuccessor is returned by TransferLeader when no member can take over.
	ErrNoSuccessor = errors.New("replica: no member is able to take over")
	// ErrSnapshotRefused is returned to the sender of a snapshot that the receiver does not accept.
	ErrSnapshotRefused = errors.New("replica: full copy refused")
)

// Config is the initial state and configuration of a Core.
type Config struct {
	// Incomplete, if not nil, reports whether the state machine is still fetching data that the
	// last snapshot left out. Such a member campaigns last and is not promoted to voter. The
	// function is called often and must not block.
	Incomplete func() bool
	// SharesFullDisk, if not nil, reports whether this member's writes are waiting for space, and
	// the member that has sent report (see SetReport) has none either. A leader does not count on
	// that member's vote, which a file system that copies on write may be unable to record. The
	// function must not block.
	SharesFullDisk func(report []byte) bool
	// MayBuffer reports whether an entry may be acknowledged before it is durable, after
	// SetBuffering. If it is nil, none may.
	MayBuffer func(entry []byte) bool
	// LossEntry, if not nil, returns the first entry of a leader that may be missing acknowledged
	// entries, because a majority lost power while they were buffered.
	LossEntry func() []byte
	// Zone, if not nil, returns the zone of a member's node. A leader sends streams of entries
	// through a cascade of the members for which ok is true. The function must not block.
	Zone func(member uint64) (zone string, ok bool)
	// ID is this replica's member ID. It must not be 0.
	ID uint64
	// Peers are the members of the group's initial configuration, and must be the same on all
	// members. A replica without a Meta must be among them.
	Peers []uint64
	// Timing is the floor until SetTiming is called. Its Lease must be the same at every start,
	// because it bounds the promises of a replica that has recorded no other bound.
	Timing Timing
	// Solitary means that the group never has another member, so there are no promises to wait for.
	Solitary bool
	// Log is the stable log.
	Log durable.LogReader
	// State is the result of durable.Load.
	durable.State
	// Seed seeds the random election timeouts and the nonce of a blank replica.
	Seed uint64
	// MessageBytes bounds the entries in one message. InflightBytes bounds the unacknowledged
	// entries sent to one follower, and also the entries proposed but not yet applied; flowControl
	// lowers the latter limit when latency is high. 0 selects the default.
	MessageBytes, InflightBytes uint64
	// ApplyBytes limits the size of the committed entries that have been handed to the driver but
	// not yet applied.
	ApplyBytes uint64
	// WitnessState, SyncTimeout and DiskTimeout are as in replica.Config.
	WitnessState bool
	SyncTimeout  time.Duration
	DiskTimeout  time.Duration
	// Logger receives Raft's log messages. It must not be nil.
	Logger *slog.Logger
}

// Defaults of Config. 32 MiB in flight fill a link of 10 Gbit/s with a round trip of 25 ms.
const (
	DefaultMessageBytes  = 1 << 20
	DefaultInflightBytes = 32 << 20
	DefaultApplyBytes    = 16 << 20
	DefaultSyncTimeout   = time.Second

	maxInflightMessages = 1024
)

func (c Config) withDefaults() Config {
	c.Timing = c.Timing.WithDefaults()
	c.SyncTimeout = cmp.Or(c.SyncTimeout, DefaultSyncTimeout)
	c.DiskTimeout = cmp.Or(c.DiskTimeout, DefaultDiskTimeout)
	c.MessageBytes = cmp.Or(c.MessageBytes, DefaultMessageBytes)
	c.InflightBytes = cmp.Or(c.InflightBytes, max(DefaultInflightBytes, c.MessageBytes))
	c.ApplyBytes = cmp.Or(c.ApplyBytes, DefaultApplyBytes)
	return c
}

// incomplete reports whether the state machine is still fetching data.
func (c *Config) incomplete() bool { return c.Incomplete != nil && c.Incomplete() }

// stateless reports whether id is a witness that gets neither payloads nor state in this group.
func (c *Config) stateless(id uint64) bool { return durable.IsWitness(id) && !c.WitnessState }

// Core is the protocol state of one member of a Raft group. It performs no I/O. Its methods must be
// called from one goroutine at a time, and now is a monotonic time in nanoseconds that never
// decreases. After any call, Take returns the resulting work. A Core panics when an invariant is
// violated, and the replica must then stop.
//
// Core itself routes input to the mechanisms below and to Raft, and collects the output. Each
// mechanism has its own state, shares the member's, and refers only to mechanisms listed before it.
type Core struct {
	*member

	blank      blank
	install    install
	succession succession
	lease      lease
	memory     memory
	election   election
	handover   handover
	insync     insync
	pair       pairTracker
	buffer     buffering
	reuse      reuse
	stream     stream
	cascade    cascade
	catchUp    catchUp
	passer     passer
	quiet      quiescence
	outbox     outbox

	// ranAt is when this replica's process was last seen to run; see noticeStall.
	ranAt int64
	// raftTickAt is when this replica, as the leader, last advanced Raft's clock.
	raftTickAt int64
	// confNeedsWrite means that a confIndex newer than stableConfIndex must be written.
	confNeedsWrite bool
	// proposedBytes is the size of the entries proposed in this term and not yet applied.
	proposedBytes uint64
	flowControl   flowControl
}

// ErrFilesGone is returned when a replica has lost its files and must not rejoin without them.
var ErrFilesGone = errors.New("its files are missing")

// New returns a Core for a replica that starts at now.
func New(now int64, cfg Config) (*Core, error) {
	cfg = cfg.withDefaults()
	if err := cfg.Timing.Validate(); err != nil {
		return nil, err
	}
	if cfg.Meta == nil && !slices.Contains(cfg.Peers, cfg.ID) {
		return nil, fmt.Errorf("replica: %w: %d is not among the initial members %v, so it cannot recover its state "+
			"from them: it must be added as a new member", ErrFilesGone, cfg.ID, cfg.Peers)
	}
	cfg.Peers = slices.Clone(cfg.Peers)
	slices.Sort(cfg.Peers)

	core := assemble(now, cfg)

	core.lease.waitOutForgotten()
	core.election.resetTimer()
	if cfg.Solitary {
		// A group of one has no other member to wait for.
		core.election.campaignAt = now
	}

	if cfg.Meta == nil {
		// The replica has lost its files, and must probe the other members before it takes part.
		core.blank.nonce = core.rng.Uint64()
		core.blank.membersHash = hashMembers(cfg.Peers)
		core.members = cfg.Peers
		core.blank.tryRejoin()
		return core, nil
	}

	if err := core.startRaft(*cfg.Meta, cfg.HardState); err != nil {
		return nil, err
	}
	if core.isSoleVoter() {
		core.election.campaignAt = now // it has no rival, and waits only for its forgotten promises
	}
	if cfg.PowerLost {
		cfg.Logger.Warn("the machine went down while this copy had acknowledged changes in memory; "+
			"it does not count until it has caught up", "last", core.lastIndex)
		core.event(LostPower, core.state.term)
	}
	return core, nil
}

// assemble creates the mechanisms of a Core and connects them.
func assemble(now int64, cfg Config) *Core {
	shared := &member{
		cfg:   cfg,
		log:   &logView{log: cfg.Log},
		rng:   rand.New(rand.NewPCG(cfg.Seed, cfg.ID)),
		now:   now,
		peers: make(map[uint64]*peer),
	}
	shared.pacing.setFloor(now, cfg.Timing)

	core := &Core{member: shared, ranAt: now}
	core.blank = blank{member: shared}
	core.install = install{member: shared, sends: make(map[uint64]uint64)}
	core.succession = succession{member: shared, facts: Succession{LastServed: now}}
	core.lease = lease{
		member:     shared,
		install:    &core.install,
		succession: &core.succession,
		promises:   promises{member: shared},
	}
	core.memory = memory{member: shared, install: &core.install}
	core.election = election{member: shared, install: &core.install, lease: &core.lease, memory: &core.memory}
	core.handover = handover{member: shared, install: &core.install, lease: &core.lease, cascade: &core.cascade}
	core.insync = insync{member: shared, lease: &core.lease, handover: &core.handover, gates: make(map[uint64]gate)}
	core.pair = pairTracker{member: shared, install: &core.install, lease: &core.lease, memory: &core.memory}
	core.buffer = buffering{member: shared, insync: &core.insync, pair: &core.pair}
	core.reuse = reuse{member: shared, install: &core.install}
	core.stream = stream{member: shared}
	core.cascade = cascade{member: shared, stream: &core.stream, reuse: &core.reuse}
	core.catchUp = catchUp{member: shared, stream: &core.stream}
	core.passer = passer{member: shared, install: &core.install, reuse: &core.reuse}
	core.quiet = quiescence{
		member:   shared,
		install:  &core.install,
		lease:    &core.lease,
		memory:   &core.memory,
		handover: &core.handover,
		insync:   &core.insync,
		pair:     &core.pair,
		cascade:  &core.cascade,
	}
	core.outbox = outbox{
		member:   shared,
		install:  &core.install,
		lease:    &core.lease,
		memory:   &core.memory,
		election: &core.election,
		handover: &core.handover,
		insync:   &core.insync,
		reuse:    &core.reuse,
		cascade:  &core.cascade,
	}

	core.log.snapshot = core.install.source
	return core
}

// startRaft starts Raft from the given durable state, which makes the replica a participating
// member. It runs at startup or, for a blank replica, when the replica rejoins the group.
func (c *Core) startRaft(meta durable.Meta, hardState raftpb.HardState) error {
	c.recoverTerm = meta.Recover
	c.memory.acked = maps.Clone(meta.Acked)
	c.memory.rolledBack = meta.RolledBack && meta.Recover != 0
	c.memory.powerLost = c.memory.rolledBack && meta.PowerLost

	c.conf = meta.Conf
	c.confIndex = meta.ConfIndex
	c.insync.reportedOut = c.conf.Out
	c.log.hardState = hardState
	c.log.conf = c.conf.Raft()

	c.applied = c.cfg.Applied
	first := c.cfg.Log.FirstIndex()
	gapBeforeLog := c.applied+1 < first
	if gapBeforeLog || c.cfg.Invalid {
		// Until a snapshot arrives, this replica participates in Raft but does not apply entries or
		// serve as leader.
		c.install.needed = true
		c.install.unfinished = meta.Installing
	}

	c.lastIndex = c.cfg.Log.LastIndex()
	// The log is not searched for membership changes, so its last entry is assumed to be one.
	c.pair.lastChangeIndex = c.lastIndex
	term, err := c.log.Term(c.lastIndex)
	if err != nil {
		return fmt.Errorf("read the last term of the log: %w", err)
	}
	c.lastTerm = term
	c.memory.markStable(term)

	// An invalid state machine may be behind the start of the log, which Raft would not accept.
	config := raftConfig(&c.cfg, c.log, max(c.applied, first-1))
	c.rawNode, err = raft.NewRawNode(config)
	if err != nil {
		return fmt.Errorf("start raft: %w", err)
	}
	c.state = raftState(c.rawNode)
	c.membersChanged()
	return nil
}

// raftConfig configures the Raft library, which will hand out the committed entries after applied.
func raftConfig(cfg *Config, log *logView, applied uint64) *raft.Config {
	return &raft.Config{
		ID: cfg.ID,
		// Raft's own clock ticks only while this replica is the leader, because Raft's election
		// timeouts use an unseeded random source and ignore promises.
		ElectionTick:              cfg.Timing.ElectionTicks,
		HeartbeatTick:             1,
		Storage:                   log,
		Applied:                   applied,
		AsyncStorageWrites:        true,
		MaxSizePerMsg:             cfg.MessageBytes,
		MaxCommittedSizePerReady:  cfg.ApplyBytes,
		MaxUncommittedEntriesSize: 4 * cfg.InflightBytes,
		MaxInflightMsgs:           maxInflightMessages,
		MaxInflightBytes:          cfg.InflightBytes,
		CheckQuorum:               true,
		PreVote:                   true,
		DisableProposalForwarding: true,
		Logger:                    raftLogger{logger: cfg.Logger},
	}
}

// raftState returns Raft's present state, which may be newer than member.state.
func raftState(rawNode *raft.RawNode) state {
	status := rawNode.BasicStatus()
	return state{role: status.RaftState, term: status.Term, lead: status.Lead}
}

// membersChanged updates the state that is derived from conf.
func (c *Core) membersChanged() {
	c.derive()
	c.confNeedsWrite = c.confIndex > 0 // the initial configuration has no commit to write
	// A message to a removed member may still refer to the data of existing entries.
	c.reuse.excludeExisting()
	c.insync.confChanged()
	c.cascade.membersChanged()
	c.catchUp.laggard = 0

	// Once a majority can form without this member, it may miss committed entries.
	c.pair.hasAllCommitted = c.pair.hasAllCommitted && c.pair.inEveryMajority()
	c.pair.droppedVoter = 0
	c.pair.pairedAt = c.now

	// A lease counts the promises of the new voters only (DESIGN.md, "Membership").
	c.lease.end = 0
	c.lease.renew()
}

// validSender reports whether a message from id is acceptable. Every other node of the cluster is
// accepted, even if it is not a known member; the transport has already verified that it belongs to
// the cluster. The sender may have been added by an entry that has not arrived here yet, and a
// joining replica learns about the group from its current leader.
func (c *Config) validSender(id uint64) bool { return id != c.ID && id != 0 }

// Tick advances the Core's time. It should be called every TickInterval; a quiescent member
// ignores some calls.
func (c *Core) Tick(now int64) {
	if c.quiet.skip(c.Quiescent()) {
		return
	}

	c.now = now
	c.pacing.onTick(now)
	c.noticeStall()
	c.disk.age(now)

	if c.isBlank() {
		c.blank.onTick()
		return
	}
	c.lease.adjustBound()
	c.buffer.onTick()
	c.tickPasser()
	if handled := c.tickQuietly(); handled {
		return
	}

	c.skipHeldWork()
	if c.isLeader() {
		c.tickLeader()
	} else {
		c.election.onTick(c.mayCampaign())
		c.install.onTick()
	}

	c.afterStep()
	c.quiet.maybeEnter()
}

// noticeStall keeps a stall of this replica's own process from being blamed on its disk or its
// leader. It is called at each tick, before any work is timed and before a message is answered,
// because after a stall any of them may come first.
func (c *Core) noticeStall() {
	tick := int64(c.pacing.floor.Tick)
	stalled := c.now - c.ranAt - tick
	c.ranAt = c.now
	if stalled <= QuietStride*tick {
		return
	}

	if c.pacing.isEvidence(time.Duration(stalled)) {
		c.pacing.stalledAt = c.now
	}
	c.election.postpone()
	c.disk.discount(stalled)
	c.flowControl.discount(c.now, stalled+tick)
}

// tickLeader does a leader's periodic work. Several of the steps can end its leadership.
func (c *Core) tickLeader() {
	// These come first, while Raft has no messages that were meant for the present chain.
	if c.stream.isMeasured() {
		c.stream.onTick()
		c.cascade.onTick()
		c.catchUp.onTick()
	}

	// Raft counts its own timeouts in its ticks, so those follow the timing. Until the followers
	// grant leases of that length, further heartbeats are needed in between.
	switch {
	case c.pacing.isDue(c.now, c.raftTickAt, c.pacing.timing.Tick):
		c.raftTickAt = c.now
		c.memory.onTick(c.lease.ready)
		c.rawNode.Tick()
		c.lease.heartbeatSent()
	case c.lease.heartbeatDue() || c.cascade.isWatching():
		c.outbox.sendHeartbeats(0 /* commit */)
	}
	c.outbox.sendCommits()
	c.lease.renew() // needed only in a group of one; otherwise heartbeat responses renew the lease

	c.tickTransfer()
	c.handover.tickDisk()
	c.handover.tickStandIn()
	c.handover.tickDetour()
	c.handover.tickRemoved()

	c.insync.update()
	c.pair.onTick()
	c.buffer.endIfUnsafe()
}

// Step processes a message from another replica. Invalid messages are dropped.
func (c *Core) Step(now int64, msg raftpb.Message) {
	c.now = now
	c.noticeStall()
	if msg.To != c.cfg.ID || !c.cfg.validSender(msg.From) {
		return
	}
	if durable.IsWitness(msg.From) && !c.insync.admitWitness(&msg) {
		return
	}

	if msg.Type == transport.MsgPassed {
		c.stepPassed(msg)
		return
	}

	peer := c.peer(msg.From)
	peer.lastSeen = now
	peer.gone = false
	if c.pair.ignores(&msg) {
		return
	}

	// These types are this package's own, and never reach Raft.
	switch msg.Type {
	case MsgProbe:
		peer.blank = true
		c.blank.answerProbe(&msg)
		return
	case MsgProbeReply:
		c.blank.stepProbeReply(&msg)
		return
	case MsgRolledBack:
		c.stepRolledBack(&msg)
		return
	}

	// The return of a blank member deposes the leader, which must not take that for slowness.
	if peer.blank {
		c.lease.memberDiedAt = now
	}
	peer.blank = false

	// A replica that has lost its state, or whose log conflicts with the group's, takes no part.
	if c.isBlank() || c.memory.diverged {
		return
	}
	if handled := c.stepQuietly(&msg); handled {
		return
	}

	mayWait := msg.Type == transport.MsgPassOn || (msg.Type == raftpb.MsgApp && msg.RejectHint == mayBeEarly)
	if mayWait && c.passer.hold(&msg) {
		return
	}

	if c.admit(&msg) {
		c.election.step(msg)
	}

	// The message may be the last answer that the votes of rolled-back members were waiting for.
	for _, vote := range c.memory.releaseSuspectVotes() {
		c.election.step(vote)
	}
	c.afterStep()
	c.stepWaiting()
}

// admit lets the mechanisms consume their fields of a message, and reports whether the message may
// then be passed to Raft.
func (c *Core) admit(msg *raftpb.Message) bool {
	switch msg.Type {
	case raftpb.MsgApp:
		c.outbox.sums.learn(msg)
		// Raft does not use Vote in a MsgApp, so it carries the leader's offer to buffer.
		c.buffer.leaderOffered = msg.Vote == mayBuffer
		msg.Vote = 0
		msg.RejectHint = 0 // see mayBeEarly
		return !c.memory.contradicts(msg)
	case transport.MsgPassOn:
		c.passer.passOn(msg)
		return false
	case raftpb.MsgAppResp:
		return c.admitAppendResponse(msg)
	case raftpb.MsgVoteResp, raftpb.MsgPreVoteResp:
		c.succession.learn(msg)
		c.election.trackAnswer(msg)
		c.election.learnCommit(msg)
		return c.memory.admitBallot(msg)
	case raftpb.MsgHeartbeat:
		return c.memory.admitHeartbeat(msg)
	case raftpb.MsgHeartbeatResp:
		c.lease.takeEcho(msg)
		c.stream.takeReport(msg)
		msg.Context = nil // Raft would take it for the ID of a ReadIndex request
		steppedDown := c.learnUnfinished(msg)
		return !steppedDown
	case raftpb.MsgVote, raftpb.MsgPreVote:
		c.election.learnCommit(msg)
		return c.election.admitVote(msg)
	case raftpb.MsgTimeoutNow:
		return c.admitTimeoutNow(msg)
	}
	return false // MsgSnap arrives through BeginInstall; the other types are local
}

// admitAppendResponse is admit for a MsgAppResp.
func (c *Core) admitAppendResponse(msg *raftpb.Message) bool {
	if c.memory.deniesAck(msg) {
		c.cfg.Logger.Warn("a member is missing data that it acknowledged; starting a new term so that it can catch up",
			"member", msg.From)
		c.stepDown()
		c.election.campaignSoon()
		return false
	}
	if msg.Reject || msg.Term != c.state.term {
		return true
	}

	c.peer(msg.From).acks.record(c.now, msg.Index, c.lastIndex)

	// Drop an acknowledgement of index 0 in the current term. Raft sends such a message to make
	// the leader of an earlier term step down. If that member has since been elected in the
	// message's term, it would wrongly conclude that the follower's log is empty.
	return msg.Index > 0
}

// admitTimeoutNow is admit for a MsgTimeoutNow, with which a leader asks this replica to take over.
func (c *Core) admitTimeoutNow(msg *raftpb.Message) bool {
	// Accept this only from the leader that this replica follows, in that leader's term, and
	// only if the leader has been seen since this replica started (DESIGN.md, "A late
	// MsgTimeoutNow").
	fromLeader := msg.From == c.state.lead && msg.Term == c.state.term
	if !fromLeader || !c.mayLead() || c.diskHangs() {
		return false
	}

	// A replica that cannot serve takes over only from a leader that has given up (detour.go).
	resignations, _, _ := cutResignation(msg.Context)
	leaderGaveUp := resignations > 0
	if c.install.needed && !leaderGaveUp {
		return false
	}

	c.handover.learnResigned(msg)
	c.succession.learn(msg)
	return true
}

// afterStep must follow every input to Raft. It ends quiescence, reacts to a new role, term or
// leader, and adds the resulting events, messages and work to the output.
func (c *Core) afterStep() {
	c.quiet.wake()

	before := c.state
	c.state = raftState(c.rawNode)
	if c.state != before {
		c.stateChanged(before, c.state)
	}

	c.lease.emitEvents()
	c.collect()
}

// stateChanged reacts to a new role, term or leader.
func (c *Core) stateChanged(before, after state) {
	// In another role or term, it is no longer known what refers to the data of existing entries.
	c.reuse.excludeExisting()
	c.passer.reset()

	newLeader := after.lead != before.lead
	newTerm := after.term != before.term
	followedOther := before.lead != 0 && before.lead != c.cfg.ID
	if newLeader && followedOther {
		c.election.formerLeader = before.lead
	}

	wasLeader := before.role == raft.StateLeader
	isLeader := after.role == raft.StateLeader
	alreadyLedTerm := wasLeader && !newTerm
	switch {
	case isLeader && !alreadyLedTerm:
		c.startTerm()
	case wasLeader && !isLeader:
		c.endTerm()
	}

	if newLeader && after.lead != 0 {
		c.election.leaderGone = false
	}
	if newLeader || newTerm {
		event := Event{Kind: LeaderChanged, Term: after.term, Leader: transport.MemberID(after.lead)}
		c.out.Events = append(c.out.Events, event)
	}
}

// startTerm initializes this replica's leadership.
func (c *Core) startTerm() {
	// What the peers have promised, received and acknowledged counts only within one term.
	for _, peer := range c.peers {
		peer.echoedBeatAt = 0
		peer.granted = 0
		peer.boundUntil = 0
		peer.sentIndex = 0
		peer.releasedIndex = 0
		peer.heldCommit = nil
		peer.probeIndex = 0
		peer.acks = acks{}
		peer.received = 0
		peer.pursuit = pursuit{}
	}

	c.stream.startTerm()
	c.cascade.startTerm()
	c.catchUp.startTerm()

	c.proposedBytes = 0
	minWindow := min(c.cfg.MessageBytes, c.cfg.InflightBytes)
	c.flowControl = newFlowControl(minWindow, c.cfg.InflightBytes)

	if c.handover.streak.term+1 != c.state.term {
		c.handover.streak = resignation{} // this leadership did not result from a resignation
	}

	c.succession.facts.Elected = c.now
	c.lease.firstOwnIndex = c.lastIndex + 1 // the empty entry that Raft has just appended
	c.buffer.plan = bufferPlan{lastStrict: c.lease.firstOwnIndex, lastChange: c.lease.firstOwnIndex}
	c.memory.startTerm(c.lease.firstOwnIndex)

	c.lease.startTerm()

	// The error of the last transfer is kept for Transferring.
	c.handover.transfer = transfer{err: c.handover.err}
	c.election.deferredRequests = nil
	c.election.tries = 0
	c.pair.resumed = true // a member that has been elected need not wait for Resume
	c.insync.start(c.election.formerLeader)

	c.rawNode.Tick() // send heartbeats immediately, because they start the lease
	c.lease.heartbeatSent()
	c.lease.renew()
}

// endTerm discards the state of this replica's leadership.
func (c *Core) endTerm() {
	// The messages that holdCommit has held back must not be sent in a later term.
	for _, peer := range c.peers {
		peer.heldCommit = nil
	}

	c.insync.reset()
	c.stream.pending = nil
	c.proposedBytes = 0
	c.lease.endTerm()
	c.handover.end()
	c.election.resetTimer()

	// The followers may be bound to this replica for seconds, in which no other can be elected. So
	// without a successor, it waits no longer than in a calm group.
	if !c.lease.released && c.state.lead == 0 {
		calmTimeout := int64(c.pacing.floor.ElectionTimeout())
		c.election.campaignAt = min(c.election.campaignAt, c.now+calmTimeout+calmTimeout/2)
	}
}

// mayLead reports whether this replica may campaign without restrictions. A replica with an invalid
// state machine may campaign, after all others, because it may be the only member with the newest
// entries. It never serves, and transfers leadership as soon as another member has those entries
// (handover.tickStandIn).
func (c *Core) mayLead() bool { return !c.memory.isRecovering() && c.mayCampaign() }

// mayCampaign is like mayLead, but also returns true for a replica that is recovering from a power
// failure. Such a replica may have the longest log, and wins only if the responses of all voters
// show that it does (memory.admitBallot).
func (c *Core) mayCampaign() bool {
	if c.isBlank() || durable.IsWitness(c.cfg.ID) {
		return false
	}

	if c.install.active {
		return false
	}

	eligible := !c.memory.isRecovering() || c.memory.powerLost
	return eligible && !c.pair.awaitsResume()
}

// Propose appends each element of data to the log as one entry, and returns how many it accepted.
// It accepts fewer than all when too many bytes are in flight. An accepted entry may still be lost
// if this replica loses leadership (LeaderLost). The log takes ownership of the slices.
func (c *Core) Propose(now int64, data [][]byte) (int, error) {
	return c.propose(now, data, nil /* prepared */)
}

// propose is like Propose, and uses up the prepared checksums of the entries that it accepts.
func (c *Core) propose(now int64, data [][]byte, prepared preparedSums) (int, error) {
	c.now = now
	if !c.Leads() {
		return 0, ErrNotLeader
	}
	if c.handover.active {
		return 0, ErrTransferring
	}

	taken := 0
	for taken < len(data) && c.admits(0 /* bytesAhead */, len(data[taken])) {
		entries, size := nextBatch(data[taken:], c.cfg.MessageBytes)
		if err := c.rawNode.Step(raftpb.Message{Type: raftpb.MsgProp, From: c.cfg.ID, Entries: entries}); err != nil {
			break // Raft's own limit; retry after more entries are applied
		}

		c.proposedBytes += size
		taken += len(entries)
		c.flowControl.proposed(now, c.proposedBytes)
		c.catchUp.proposed(size)
	}

	// afterStep hands the checksums to the log and to the followers, along with the entries.
	c.outbox.sums.compute(data[:taken], prepared)
	c.afterStep()
	return taken, nil
}

// Unapplied returns the number of entries in the log, written or not, that are yet to be applied.
func (c *Core) Unapplied() uint64 { return c.lastIndex - min(c.applied, c.lastIndex) }

// nextBatch returns entries for as many of the first elements of data as fit into maxBytes, at
// least one, and their total size.
func nextBatch(data [][]byte, maxBytes uint64) (entries []raftpb.Entry, size uint64) {
	count := 0
	for _, payload := range data {
		if count > 0 && size+uint64(len(payload)) > maxBytes {
			break
		}
		count++
		size += uint64(len(payload))
	}

	entries = make([]raftpb.Entry, count)
	for i := range entries {
		entries[i].Data = data[i]
	}
	return entries, size
}

// admits reports whether Propose would accept an entry of the given size if it came after
// bytesAhead of other new entries.
func (c *Core) admits(bytesAhead uint64, size int) bool {
	if !c.Leads() || c.handover.active {
		return false
	}
	return c.flowControl.admits(c.proposedBytes+bytesAhead, size) && c.catchUp.admits(bytesAhead, size)
}

// ProposeConfChange proposes a membership change.
func (c *Core) ProposeConfChange(now int64, change raftpb.ConfChangeV2) error {
	c.now = now

	removed := !c.conf.Has(c.cfg.ID)
	if !c.Leads() || c.pair.isDroppingPartner() || removed {
		return ErrNotLeader
	}
	if c.handover.active {
		return ErrTransferring
	}

	if err := c.rawNode.ProposeConfChange(change); err != nil {
		return fmt.Errorf("propose a membership change: %w", err)
	}
	c.afterStep()
	return nil
}

// Unreachable records that messages to a member were lost.
func (c *Core) Unreachable(now int64, id uint64) {
	c.now = now
	if !c.isBlank() {
		c.rawNode.ReportUnreachable(id)
		c.afterStep()
	}
}

// SetReport sets the report that this replica sends to the leader in heartbeat responses
// (Status.Peers). It is truncated to MaxReportBytes.
func (c *Core) SetReport(report []byte) {
	length := min(len(report), MaxReportBytes)
	c.outbox.report = slices.Clone(report[:length])
}

// hashMembers returns the hash by which probes check that both sides have the same initial members.
func hashMembers(ids []uint64) uint64 {
	h := fnv.New64a()
	for _, id := range ids {
		fmt.Fprintf(h, "%d,", id)
	}
	return h.Sum64()
}
