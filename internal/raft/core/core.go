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
	// MayBuffer reports whether an entry may be acknowledged before it is durable, after
	// SetBuffering. If it is nil, none may.
	MayBuffer func(entry []byte) bool
	// LossEntry, if not nil, returns the first entry of a leader that may be missing acknowledged
	// entries, because a majority lost power while they were buffered.
	LossEntry func() []byte
	// ID is this replica's member ID. It must not be 0.
	ID uint64
	// Peers are the members of the group's initial configuration, and must be the same on all
	// members. A replica without a Meta must be among them.
	Peers  []uint64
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
	quiet      quiescence
	outbox     outbox

	lastTick int64
	lag      lag
	// confWrite means that a confIndex newer than confStable must be written.
	confWrite bool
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
		return nil, fmt.Errorf("replica: %w: %d is not among the initial members %v, so it cannot recover its state from them: it must be added as a new member", ErrFilesGone, cfg.ID, cfg.Peers)
	}
	cfg.Peers = slices.Clone(cfg.Peers)
	slices.Sort(cfg.Peers)
	mb := &member{
		cfg: cfg, log: &logView{log: cfg.Log}, rng: rand.New(rand.NewPCG(cfg.Seed, cfg.ID)),
		now: now, tick: int64(cfg.Timing.Tick), peers: make(map[uint64]*peer),
	}
	c := &Core{member: mb, lastTick: now}
	c.blank = blank{member: mb}
	c.install = install{member: mb, sends: make(map[uint64]uint64)}
	c.succession = succession{member: mb, facts: Succession{LastServed: now}}
	c.lease = lease{member: mb, install: &c.install, succession: &c.succession}
	c.memory = memory{member: mb, install: &c.install}
	c.election = election{member: mb, install: &c.install, lease: &c.lease, memory: &c.memory}
	c.handover = handover{member: mb, install: &c.install, lease: &c.lease}
	c.insync = insync{member: mb, lease: &c.lease, handover: &c.handover, gates: make(map[uint64]gate)}
	c.pair = pairTracker{member: mb, install: &c.install, lease: &c.lease, memory: &c.memory}
	c.buffer = buffering{member: mb, insync: &c.insync, pair: &c.pair}
	c.reuse = reuse{member: mb, install: &c.install}
	c.quiet = quiescence{member: mb, install: &c.install, lease: &c.lease, memory: &c.memory, handover: &c.handover, insync: &c.insync, pair: &c.pair}
	c.outbox = outbox{
		member: mb, install: &c.install, lease: &c.lease, memory: &c.memory,
		election: &c.election, handover: &c.handover, insync: &c.insync, reuse: &c.reuse,
	}
	c.log.snapshot = c.install.source
	// Any promise that this replica made before it stopped expires by this time.
	c.lease.promisedUntil = now + int64(cfg.Timing.Lease)
	c.election.reset()
	if cfg.Solitary {
		c.lease.promisedUntil = now
		c.election.campaignAt = now
	}
	if cfg.Meta == nil {
		c.blank.nonce = c.rng.Uint64()
		c.blank.hash = hashMembers(cfg.Peers)
		c.members = cfg.Peers
		c.blank.tryEnter()
		return c, nil
	}
	if err := c.enter(*cfg.Meta, cfg.HardState); err != nil {
		return nil, err
	}
	if cfg.PowerLost {
		cfg.Logger.Warn("the machine went down while this copy had acknowledged changes in memory; it does not count until it has caught up", "last", c.last)
		c.event(LostPower, c.state.term)
	}
	return c, nil
}

// enter makes the replica a participating member.
func (c *Core) enter(m durable.Meta, hs raftpb.HardState) error {
	c.recover = m.Recover
	c.memory.rolledBack, c.memory.acked = m.RolledBack && m.Recover != 0, maps.Clone(m.Acked)
	c.memory.powerLost = c.memory.rolledBack && m.PowerLost
	c.conf = m.Conf
	c.confIndex = m.ConfIndex
	c.insync.shownOut = c.conf.Out
	c.log.hs, c.log.conf = hs, c.conf.Raft()
	c.applied = c.cfg.Applied
	first := c.cfg.Log.FirstIndex()
	if c.applied+1 < first || c.cfg.Invalid {
		// There is a gap between the state machine and the log, so a snapshot is needed. Until it
		// arrives, this replica participates in Raft but does not apply entries or serve as leader.
		c.install.needed = true
		c.install.unfinished = m.Installing
	}
	c.last = c.cfg.Log.LastIndex()
	c.pair.lastChangeIndex = c.last
	term, err := c.log.Term(c.last)
	if err != nil {
		return fmt.Errorf("read the last term of the log: %w", err)
	}
	c.lastTerm = term
	c.markStable(term)
	rn, err := raft.NewRawNode(&raft.Config{
		ID: c.cfg.ID,
		// Raft's own clock ticks only while this replica is the leader, because Raft's election
		// timeouts use an unseeded random source and ignore promises.
		ElectionTick:              c.cfg.Timing.ElectionTicks,
		HeartbeatTick:             1,
		Storage:                   c.log,
		Applied:                   max(c.applied, first-1),
		AsyncStorageWrites:        true,
		MaxSizePerMsg:             c.cfg.MessageBytes,
		MaxCommittedSizePerReady:  c.cfg.ApplyBytes,
		MaxUncommittedEntriesSize: 4 * c.cfg.InflightBytes,
		MaxInflightMsgs:           maxInflightMessages,
		MaxInflightBytes:          c.cfg.InflightBytes,
		CheckQuorum:               true,
		PreVote:                   true,
		DisableProposalForwarding: true,
		Logger:                    raftLogger{c.cfg.Logger},
	})
	if err != nil {
		return fmt.Errorf("start raft: %w", err)
	}
	c.rn = rn
	st := rn.BasicStatus()
	c.state = state{role: st.RaftState, term: st.Term, lead: st.Lead}
	c.setMembers()
	return nil
}

// markStable records that the stable log ends in an entry of term.
func (c *Core) markStable(term uint64) {
	if c.recover != 0 && term >= c.recover {
		c.recover = 0
		c.memory.rolledBack = false
		c.memory.powerLost = false
	}
}

// setMembers updates the state that is derived from conf.
func (c *Core) setMembers() {
	c.derive()
	c.confWrite = c.confIndex > 0
	c.reuse.skip()
	c.insync.confChanged()
	c.pair.hasAllCommitted = c.pair.hasAllCommitted && c.inEveryMajority()
	c.pair.droppedVoter = 0
	// A lease counts the promises of the new voters only (DESIGN.md, "Membership").
	c.lease.end = 0
	c.lease.renew()
}

// validSender reports whether a message from id is acceptable. Every other node of the cluster is
// accepted, even if it is not a known member; the transport has already verified that it belongs to
// the cluster. The sender may have been added by an entry that has not arrived here yet, and a
// joining replica learns about the group from its current leader.
func (mb *member) validSender(id uint64) bool { return id != mb.cfg.ID && id != 0 }

// forgetPeers drops the records of former members.
func (c *Core) forgetPeers() {
	for id := range c.peers {
		if !slices.Contains(c.members, id) && !slices.Contains(c.cfg.Peers, id) {
			delete(c.peers, id)
		}
	}
	maps.DeleteFunc(c.memory.acked, func(id, _ uint64) bool { return !slices.Contains(c.members, id) })
}

// Tick advances the Core's time. It should be called every Timing.Tick; a quiescent member ignores
// some calls.
func (c *Core) Tick(now int64) {
	if c.quiet.skip(c.Quiescent()) {
		return
	}
	c.now = now
	late := now - c.lastTick
	c.lastTick = now
	if late > 3*c.tick {
		// This replica itself was stalled. Process the messages that arrived in the meantime before
		// suspecting the leader.
		c.election.campaignAt = max(c.election.campaignAt, now+3*c.tick)
		c.disk.discount(late)
	}
	if c.rn == nil {
		c.blank.onTick()
		return
	}
	c.buffer.onTick()
	if c.tickQuietly() {
		return
	}
	c.skipHeldWork()
	if c.state.role == raft.StateLeader {
		c.memory.onTick(c.lease.ready)
		c.rn.Tick()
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
	} else {
		c.election.onTick(c.mayCampaign())
		c.install.onTick()
	}
	c.afterStep()
	c.quiet.maybeEnter()
}

// Step processes a message from another replica. Invalid messages are dropped.
func (c *Core) Step(now int64, m raftpb.Message) {
	c.now = now
	if m.To != c.cfg.ID || !c.validSender(m.From) {
		return
	}
	if durable.IsWitness(m.From) && !c.admitWitness(&m) {
		return
	}
	p := c.peer(m.From)
	p.lastSeen = now
	p.gone = false
	if c.pair.ignores(&m) {
		return
	}
	switch m.Type {
	case MsgProbe:
		p.blank = true
		c.blank.answerProbe(&m)
		return
	case MsgProbeReply:
		c.blank.stepProbeReply(&m)
		return
	case MsgRolledBack:
		c.stepRolledBack(&m)
		return
	}
	p.blank = false
	if c.rn == nil || c.memory.ahead || c.stepQuietly(&m) {
		return
	}
	if c.admit(&m) {
		c.election.step(m)
	}
	for _, vote := range c.memory.releaseSuspectVotes() {
		c.election.step(vote)
	}
	c.afterStep()
}

// admit reports whether a message may be passed to Raft.
func (c *Core) admit(m *raftpb.Message) bool {
	switch m.Type {
	case raftpb.MsgApp:
		c.outbox.sums.learn(m)
		c.buffer.offered = m.Vote == mayBuffer
		m.Vote = 0
		return !c.memory.contradicts(m)
	case raftpb.MsgAppResp:
		if c.memory.deniesAck(m) {
			c.cfg.Logger.Warn("a member is missing data that it acknowledged; starting a new term so that it can catch up", "member", m.From)
			c.stepDown()
			c.election.campaignAt = c.now + 2*c.tick
			return false
		}
		if !m.Reject && m.Term == c.state.term {
			c.peer(m.From).acks.record(c.now, m.Index, c.last)
		}
		// Drop an acknowledgement of index 0 in the current term. Raft sends such a message to make
		// the leader of an earlier term step down. If that member has since been elected in the
		// message's term, it would wrongly conclude that the follower's log is empty.
		return m.Reject || m.Index > 0 || m.Term != c.state.term
	case raftpb.MsgVoteResp, raftpb.MsgPreVoteResp:
		c.succession.learn(m)
		c.election.trackAnswer(m)
		c.election.learnCommit(m)
		return c.memory.admitBallot(m)
	case raftpb.MsgHeartbeat:
		// If the leader of this term sends a commit index beyond the end of this log, its record of
		// this replica predates a disk loss or rollback. A heartbeat from an earlier term is still
		// passed on, so that its sender learns the current term, steps down and discards its stale
		// progress (DESIGN.md, "A blank replica").
		if m.Commit <= c.last || m.Term < c.state.term {
			c.memory.limitCommit(m)
			return true
		}
		c.memory.markRolledBack(m.Term)
		return false
	case raftpb.MsgHeartbeatResp:
		c.lease.takeEcho(m)
		m.Context = nil
		return !c.learnUnfinished(m)
	case raftpb.MsgVote, raftpb.MsgPreVote:
		c.election.learnCommit(m)
		return c.election.admitVote(m)
	case raftpb.MsgTimeoutNow:
		// Accept this only from the leader that this replica follows, in that leader's term, and
		// only if the leader has been seen since this replica started (DESIGN.md, "A late
		// MsgTimeoutNow").
		if m.From != c.state.lead || m.Term != c.state.term || !c.mayLead() || c.diskHangs() {
			return false
		}
		// A replica that cannot serve takes over only from a leader that has given up (detour.go).
		if resignations, _, _ := cutResignation(m.Context); c.install.needed && resignations == 0 {
			return false
		}
		c.handover.learnResigned(m)
		c.succession.learn(m)
		return true
	}
	return false // MsgSnap arrives through BeginInstall; the other types are local
}

// afterStep detects state changes and brings Serving up to date.
func (c *Core) afterStep() {
	c.quiet.wake()
	st := c.rn.BasicStatus()
	now := state{role: st.RaftState, term: st.Term, lead: st.Lead}
	was := c.state
	c.state = now
	if now != was {
		c.reuse.skip()
	}
	if was.lead != 0 && was.lead != now.lead && was.lead != c.cfg.ID {
		c.election.formerLeader = was.lead
	}
	if now.role == raft.StateLeader && (was.role != raft.StateLeader || was.term != now.term) {
		c.startTerm()
	}
	if was.role == raft.StateLeader && now.role != raft.StateLeader {
		c.endTerm()
	}
	if now.lead != was.lead || now.term != was.term {
		if now.lead != was.lead && now.lead != 0 {
			c.election.leaderGone = false
		}
		c.out.Events = append(c.out.Events, Event{Kind: LeaderChanged, Term: now.term, Leader: transport.MemberID(now.lead)})
	}
	c.lease.emitEvents()
	c.collect()
}

// startTerm initializes this replica's leadership.
func (c *Core) startTerm() {
	for _, p := range c.peers {
		p.echo = 0
		p.sent = 0
		p.releasedIndex = 0
		p.commit = nil
		p.acks = acks{}
	}
	c.proposedBytes, c.flowControl = 0, newFlowControl(min(2*c.cfg.MessageBytes, c.cfg.InflightBytes), c.cfg.InflightBytes)
	if c.handover.streak.term+1 != c.state.term {
		c.handover.streak = resignation{} // this leadership did not result from a resignation
	}
	c.succession.facts.Elected = c.now
	c.lease.firstOwn = c.last + 1 // the empty entry that Raft has just appended
	c.buffer.plan = bufferPlan{strict: c.lease.firstOwn, change: c.lease.firstOwn}
	c.memory.startTerm(c.lease.firstOwn)
	c.lease.released = false
	c.lease.end = 0
	c.handover.transfer = transfer{err: c.handover.err}
	c.election.deferred = nil
	c.election.tries = 0
	c.pair.resumed = true
	c.insync.start(c.election.formerLeader)
	c.rn.Tick() // send heartbeats immediately, because they start the lease
	c.lease.renew()
}

func (c *Core) endTerm() {
	for _, p := range c.peers {
		p.commit = nil
	}
	c.insync.reset()
	c.proposedBytes = 0
	c.lease.end = 0
	c.handover.end()
	c.election.reset()
}

// mayLead reports whether this replica may campaign at all. A replica with an invalid state machine
// may campaign, after all others, because it may be the only member with the newest entries. It
// never serves, and transfers leadership as soon as another member has those entries
// (handover.tickStandIn).
func (c *Core) mayLead() bool { return c.recover == 0 && c.mayCampaign() }

// mayCampaign is like mayLead, but includes a replica that lost power. It may have the longest log,
// and wins only if all voters confirm that (memory.admitBallot).
func (c *Core) mayCampaign() bool {
	return c.rn != nil && (c.recover == 0 || c.memory.powerLost) && !c.install.active && !durable.IsWitness(c.cfg.ID) && !c.pair.waits()
}

// Propose appends each element of data to the log as one entry, and returns how many it accepted.
// It accepts fewer than all when too many bytes are in flight. An accepted entry may still be lost
// if this replica loses leadership (LeaderLost). The log takes ownership of the slices.
func (c *Core) Propose(now int64, data [][]byte) (int, error) {
	c.now = now
	if c.rn == nil || c.state.role != raft.StateLeader || !c.lease.ready {
		return 0, ErrNotLeader
	}
	if c.handover.active {
		return 0, ErrTransferring
	}
	taken := 0
	for taken < len(data) && c.flowControl.admits(c.proposedBytes, len(data[taken])) {
		n, size := 0, uint64(0)
		for _, d := range data[taken:] {
			if n > 0 && size+uint64(len(d)) > c.cfg.MessageBytes {
				break
			}
			n++
			size += uint64(len(d))
		}
		entries := make([]raftpb.Entry, n)
		for i, d := range data[taken : taken+n] {
			entries[i].Data = d
		}
		if err := c.rn.Step(raftpb.Message{Type: raftpb.MsgProp, From: c.cfg.ID, Entries: entries}); err != nil {
			break // Raft's own limit; retry after more entries are applied
		}
		c.proposedBytes += size
		taken += n
		c.flowControl.proposed(now, c.proposedBytes)
	}
	c.outbox.sums.compute(data[:taken])
	c.afterStep()
	return taken, nil
}

// admits reports whether Propose would accept an entry of the given size if it came after other new
// entries. The first argument is the total size of those entries in bytes.
func (c *Core) admits(others uint64, size int) bool {
	return c.Leads() && !c.handover.active && c.flowControl.admits(c.proposedBytes+others, size)
}

// ProposeConfChange proposes a membership change.
func (c *Core) ProposeConfChange(now int64, cc raftpb.ConfChangeV2) error {
	c.now = now
	if !c.Leads() || c.pair.droppedVoter != 0 || !c.conf.Has(c.cfg.ID) {
		return ErrNotLeader
	}
	if c.handover.active {
		return ErrTransferring
	}
	if err := c.rn.ProposeConfChange(cc); err != nil {
		return fmt.Errorf("propose a membership change: %w", err)
	}
	c.afterStep()
	return nil
}

// Unreachable records that messages to a member were lost.
func (c *Core) Unreachable(now int64, id uint64) {
	c.now = now
	if c.rn != nil {
		c.rn.ReportUnreachable(id)
		c.afterStep()
	}
}

// SetReport sets the report that this replica sends to the leader in heartbeat responses
// (Status.Peers). It is truncated to MaxReportBytes.
func (c *Core) SetReport(b []byte) { c.outbox.report = slices.Clone(b[:min(len(b), MaxReportBytes)]) }

func hashMembers(ids []uint64) uint64 {
	h := fnv.New64a()
	for _, id := range ids {
		fmt.Fprintf(h, "%d,", id)
	}
	return h.Sum64()
}
