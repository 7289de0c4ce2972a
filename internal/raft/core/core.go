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

	"holdfast/internal/storage/wal"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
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
	ErrSnapshotRefused = errors.New("replica: snapshot refused")
)

// Config is the initial state and configuration of a Core.
type Config struct {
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
	// ApplyBytes bounds the committed entries handed out for applying and not applied.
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
type Core struct {
	cfg  Config
	log  *logView
	rn   *raft.RawNode // nil while blank
	rng  *rand.Rand
	now  int64
	tick int64 // Timing.Tick in ns

	lastTick int64
	// state is Raft's state as of the last call, used to detect changes.
	state state
	// peers has an entry for each other member that has ever been seen.
	peers map[uint64]*peer
	// voters holds the voter sets whose majorities a decision requires (two in a joint
	// configuration). members lists all members, sorted.
	voters  [2][]uint64
	members []uint64

	election election
	lease    lease
	blank    blank
	transfer transfer
	resigned resignation
	install  install
	disk     ownDisk
	memory   memory
	lag      lag
	pair     pairing
	quiet    quiescence

	// last is the index of the last entry, stable or not. It is always current, because Raft's
	// Ready is consumed at the end of every call.
	last uint64
	// applied is the last index that the state machine and the Core agree on.
	applied uint64
	// reusable is the last index that has been reported in Output.Reusable or will never be
	// reported.
	reusable uint64
	// conf contains the membership changes up to confIndex.
	conf      durable.ConfState
	confIndex uint64
	// confStable is a confIndex that this replica will still know to be committed after a restart.
	// confWrite means that a newer one must be written.
	confStable uint64
	confWrite  bool
	// insync, gates and witnesses are used only in groups with a witness; gates belongs to the
	// current term. shownOut is conf.Out as last reported by events. For ahead, see
	// LetWitnessesRunAhead.
	insync    insync
	gates     map[uint64]gate
	witnesses []uint64
	shownOut  []uint64
	ahead     bool
	// recover is the term from which the stable log must contain an entry before this replica may
	// vote, or 0 if it may vote.
	recover uint64
	// lowPriority is set by SetLowPriority.
	lowPriority bool
	// proposedBytes is the size of the entries proposed in this term and not yet applied.
	proposedBytes uint64
	flowControl   flowControl
	// sends maps each receiver of an in-progress snapshot to the index from which the log is
	// retained for it.
	sends map[uint64]uint64
	// report is the driver's report to the leader.
	report []byte
	// sums holds the checksums of the entries passed to the current call; see summedBytes.
	sums wal.Sums

	out Output
}

// state is the part of Raft's state whose changes matter.
type state struct {
	role raft.StateType
	term uint64
	lead uint64
}

// peer holds the information learned from another member's messages.
type peer struct {
	// passed is the highest index that the gate has let through to a witness in this term.
	passed  uint64
	request voteRequest // its last vote request
	seen    int64       // time of its last message
	asked   int64       // local time of the last heartbeat sent to it
	echo    int64       // local send time of the newest heartbeat of this term that it answered with a promise
	gone    bool        // its process is known to be dead, and nothing has been received from it since
	blank   bool        // it is probing, so it has no state
	report  peerReport
	sync    peerSync
	// retry is the earliest time to send another snapshot after a failure.
	retry int64
	// sent is the index of the last entry sent to the peer in this term, or 0 if none was sent.
	// commit is a held-back message of this term; see holdCommit.
	sent   uint64
	commit *Message
	acks   acks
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
	c := &Core{
		cfg:      cfg,
		rng:      rand.New(rand.NewPCG(cfg.Seed, cfg.ID)),
		now:      now,
		tick:     int64(cfg.Timing.Tick),
		lastTick: now,
		peers:    make(map[uint64]*peer),
		sends:    make(map[uint64]uint64),
		gates:    make(map[uint64]gate),
		log:      &logView{log: cfg.Log},
	}
	c.log.snapshot = c.snapshotSource
	// Any promise that this replica made before it stopped expires by this time.
	c.lease.promisedUntil = now + int64(cfg.Timing.Lease)
	c.resetElection(now)
	if cfg.Solitary {
		c.lease.promisedUntil, c.election.campaignAt = now, now
	}
	if cfg.Meta == nil {
		c.blank.nonce = c.rng.Uint64()
		c.blank.members = hashMembers(cfg.Peers)
		c.members = cfg.Peers
		c.tryEnter()
		return c, nil
	}
	if err := c.enter(*cfg.Meta, cfg.HardState); err != nil {
		return nil, err
	}
	return c, nil
}

// enter makes the replica a participating member.
func (c *Core) enter(m durable.Meta, hs raftpb.HardState) error {
	c.recover = m.Recover
	c.memory.rolledBack, c.memory.acked = m.RolledBack && m.Recover != 0, maps.Clone(m.Acked)
	c.conf, c.confIndex = m.Conf, m.ConfIndex
	c.shownOut = c.conf.Out
	c.log.hs, c.log.conf = hs, c.conf.Raft()
	c.applied = c.cfg.Applied
	first := c.cfg.Log.FirstIndex()
	if c.applied+1 < first || c.cfg.Invalid {
		// The log does not continue from the state machine's state. Participate in everything
		// except applying and leading.
		c.install.needed = true
	}
	c.last = c.cfg.Log.LastIndex()
	c.pair.change = c.last
	term, err := c.log.Term(c.last)
	if err != nil {
		return fmt.Errorf("read the last term of the log: %w", err)
	}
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
		c.recover, c.memory.rolledBack = 0, false
	}
}

// setMembers updates the state that is derived from conf.
func (c *Core) setMembers() {
	c.voters = [2][]uint64{slices.Clone(c.conf.Voters), slices.Clone(c.conf.VotersOutgoing)}
	m := slices.Concat(c.conf.Voters, c.conf.VotersOutgoing, c.conf.Learners, c.conf.LearnersNext)
	slices.Sort(m)
	c.members = slices.Compact(m)
	c.confWrite = c.confIndex > 0
	c.skipReuse()
	c.witnesses = slices.DeleteFunc(slices.Clone(c.members), func(id uint64) bool { return !durable.IsWitness(id) })
	for id := range c.gates {
		if !slices.Contains(c.witnesses, id) {
			delete(c.gates, id)
		}
	}
	c.emitSyncEvents()
	c.pair.whole, c.pair.without = c.pair.whole && c.inEveryMajority(), 0
	// A lease counts the promises of the new voters only (DESIGN.md, "Membership").
	c.lease.end = 0
	c.renewLease()
}

// peer returns the record for a member, creating it if necessary.
func (c *Core) peer(id uint64) *peer {
	p := c.peers[id]
	if p == nil {
		p = &peer{}
		c.peers[id] = p
	}
	return p
}

// validSender reports whether a message from id is acceptable. Any other node of the cluster is,
// and the transport has already verified that the sender is one. The sender may have been added by
// an entry that has not arrived here yet, and a joining replica learns about the group from its
// current leader.
func (c *Core) validSender(id uint64) bool { return id != c.cfg.ID && id != 0 }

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
		c.tickBlank()
		return
	}
	if c.tickQuietly() {
		return
	}
	if c.state.role == raft.StateLeader {
		c.tickAcks()
		c.rn.Tick()
		c.sendCommits()
		c.renewLease() // needed only in a group of one; otherwise heartbeat responses renew the lease
		c.tickTransfer()
		c.tickDisk()
		c.tickStandIn()
		c.tickRemoved()
		c.tickSync()
		c.tickPair()
	} else {
		c.tickElection()
		c.tickInstall()
	}
	c.after()
	c.maybeQuiesce()
}

// Step processes a message from another replica. Invalid messages are dropped.
func (c *Core) Step(now int64, m Message) {
	c.now = now
	if m.To != c.cfg.ID || !c.validSender(m.From) {
		return
	}
	if durable.IsWitness(m.From) && !c.admitWitness(&m) {
		return
	}
	p := c.peer(m.From)
	p.seen, p.gone = now, false
	if c.ignores(&m) {
		return
	}
	switch m.Type {
	case MsgProbe:
		p.blank = true
		c.answerProbe(&m)
		return
	case MsgProbeReply:
		c.stepProbeReply(&m)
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
		c.step(m)
	}
	c.countSuspectVotes()
	c.after()
}

// step passes a message to Raft and records what the message reveals about the leader.
func (c *Core) step(m Message) {
	if c.answering(&m) {
		return
	}
	vote := c.rn.BasicStatus().Vote
	if err := c.rn.Step(m); err != nil {
		c.cfg.Logger.Debug("Raft ignored a message", "type", m.Type.String(), "from", m.From, "err", err)
		return
	}
	st := c.rn.BasicStatus()
	switch m.Type {
	case raftpb.MsgApp, raftpb.MsgHeartbeat, raftpb.MsgSnap:
		if st.RaftState == raft.StateFollower && st.Term == m.Term && st.Lead == m.From {
			c.onLeaderMessage(&m)
		}
	case raftpb.MsgVote:
		if st.Vote == m.From && vote != m.From {
			c.resetElection(c.now) // give the candidate time
		}
	}
}

// onLeaderMessage records a message from the leader that this replica follows.
func (c *Core) onLeaderMessage(m *Message) {
	c.election.gone, c.election.tries = false, 0
	c.resetElection(c.now)
	if m.Type != raftpb.MsgHeartbeat {
		return
	}
	if h, ok := c.promised(m.Context); ok {
		c.promise(m.From)
		for _, a := range h.acks {
			c.remember(a.member, a.index)
		}
		c.election.deferred = nil
	}
}

// admit reports whether a message may be passed to Raft.
func (c *Core) admit(m *Message) bool {
	switch m.Type {
	case raftpb.MsgApp:
		c.learnSums(m)
		return !c.contradicts(m)
	case raftpb.MsgAppResp:
		if !m.Reject && m.Term == c.state.term {
			c.peer(m.From).acks.record(c.now, m.Index, c.last)
		}
		// Raft sends an empty acknowledgement to make the leader of an earlier term step down. If
		// that member is then elected in the acknowledgement's term, it would conclude that the
		// follower's log is empty.
		return m.Reject || m.Index > 0 || m.Term != c.state.term
	case raftpb.MsgVoteResp, raftpb.MsgPreVoteResp:
		c.trackAnswer(m)
		c.learnCommit(m)
		return c.admitBallot(m)
	case raftpb.MsgHeartbeat:
		// A leader of this term whose commit index is beyond this log knew this replica before it
		// lost its disk or was rolled back. A leader of an earlier term must learn about this term,
		// so that it steps down and discards its stale progress (DESIGN.md, "A blank replica").
		if m.Commit <= c.last || m.Term < c.state.term {
			return true
		}
		c.markRolledBack(m.Term)
		return false
	case raftpb.MsgHeartbeatResp:
		c.takeEcho(m)
		m.Context = nil
		return true
	case raftpb.MsgVote, raftpb.MsgPreVote:
		c.learnCommit(m)
		return c.admitVote(m)
	case raftpb.MsgTimeoutNow:
		// Accept this only from the leader that this replica follows, in that leader's term, and
		// only if the leader has been seen since this replica started (DESIGN.md, "A late
		// MsgTimeoutNow").
		if m.From != c.state.lead || m.Term != c.state.term || !c.mayLead() || c.install.needed || c.diskHangs() {
			return false
		}
		c.learnResigned(m)
		return true
	}
	return false // MsgSnap arrives through BeginInstall; the other types are local
}

// after detects state changes and brings Serving up to date.
func (c *Core) after() {
	c.unquiesce()
	st := c.rn.BasicStatus()
	now := state{role: st.RaftState, term: st.Term, lead: st.Lead}
	was := c.state
	c.state = now
	if now != was {
		c.skipReuse()
	}
	if was.lead != 0 && was.lead != now.lead && was.lead != c.cfg.ID {
		c.election.lost = was.lead
	}
	if now.role == raft.StateLeader && (was.role != raft.StateLeader || was.term != now.term) {
		c.startTerm()
	}
	if was.role == raft.StateLeader && now.role != raft.StateLeader {
		c.endTerm()
	}
	if now.lead != was.lead || now.term != was.term {
		if now.lead != was.lead && now.lead != 0 {
			c.election.gone = false
		}
		c.out.Events = append(c.out.Events, Event{Kind: LeaderChanged, Term: now.term, Leader: MemberID(now.lead)})
	}
	c.emitServingEvents()
	c.collect()
}

// startTerm initializes this replica's leadership.
func (c *Core) startTerm() {
	for _, p := range c.peers {
		p.echo, p.sent, p.passed, p.commit, p.acks = 0, 0, 0, nil, acks{}
	}
	c.proposedBytes, c.flowControl = 0, newFlowControl(min(2*c.cfg.MessageBytes, c.cfg.InflightBytes), c.cfg.InflightBytes)
	if c.resigned.term+1 != c.state.term {
		c.resigned = resignation{} // this leadership did not result from a resignation
	}
	c.lease.firstOwn = c.last + 1 // the empty entry that Raft has just appended
	c.lease.released = false
	c.lease.end = 0
	c.transfer = transfer{err: c.transfer.err}
	c.election.deferred, c.election.tries = nil, 0
	c.pair.resumed = true
	c.startSync()
	c.rn.Tick() // send heartbeats immediately, because they start the lease
	c.renewLease()
}

func (c *Core) endTerm() {
	for _, p := range c.peers {
		p.commit = nil
	}
	clear(c.gates)
	c.insync = insync{}
	c.proposedBytes = 0
	c.lease.end = 0
	c.transfer.end()
	c.resetElection(c.now)
}

// mayLead reports whether this replica may campaign at all. A replica with an invalid state machine
// may campaign, after all others, because it may be the only member with the newest entries. It
// never serves, and transfers leadership as soon as another member has those entries (tickStandIn).
func (c *Core) mayLead() bool {
	return c.rn != nil && c.recover == 0 && !c.install.active && !durable.IsWitness(c.cfg.ID) && !c.waits()
}

// Propose appends each element of data to the log as one entry, and returns how many it accepted.
// It accepts fewer than all when too many bytes are in flight. An accepted entry may still be lost
// if this replica loses leadership (LeaderLost). The log takes ownership of the slices.
func (c *Core) Propose(now int64, data [][]byte) (int, error) {
	c.now = now
	if c.rn == nil || c.state.role != raft.StateLeader || !c.lease.ready {
		return 0, ErrNotLeader
	}
	if c.transfer.active {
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
		if err := c.rn.Step(Message{Type: raftpb.MsgProp, From: c.cfg.ID, Entries: entries}); err != nil {
			break // Raft's own limit; retry after more entries are applied
		}
		c.proposedBytes += size
		taken += n
		c.flowControl.proposed(now, c.proposedBytes)
	}
	c.computeSums(data[:taken])
	c.after()
	return taken, nil
}

// admits reports whether Propose would accept an entry of the given size after others bytes of
// other entries.
func (c *Core) admits(others uint64, size int) bool {
	return c.Leads() && !c.transfer.active && c.flowControl.admits(c.proposedBytes+others, size)
}

// ProposeConfChange proposes a membership change.
func (c *Core) ProposeConfChange(now int64, cc raftpb.ConfChangeV2) error {
	c.now = now
	if !c.Leads() || c.pair.without != 0 {
		return ErrNotLeader
	}
	if c.transfer.active {
		return ErrTransferring
	}
	if err := c.rn.ProposeConfChange(cc); err != nil {
		return fmt.Errorf("propose a membership change: %w", err)
	}
	c.after()
	return nil
}

// Unreachable records that messages to a member were lost.
func (c *Core) Unreachable(now int64, id uint64) {
	c.now = now
	if c.rn != nil {
		c.rn.ReportUnreachable(id)
		c.after()
	}
}

// SetReport sets the report that this replica sends to the leader in heartbeat responses
// (Status.Peers). It is truncated to MaxReportBytes.
func (c *Core) SetReport(b []byte) { c.report = slices.Clone(b[:min(len(b), MaxReportBytes)]) }

func hashMembers(ids []uint64) uint64 {
	h := fnv.New64a()
	for _, id := range ids {
		fmt.Fprintf(h, "%d,", id)
	}
	return h.Sum64()
}
