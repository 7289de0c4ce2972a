// Package clustergroup runs a node's member of the Raft group that replicates the cluster state. It
// also routes commands to the leader and performs the leader's duties.
package clustergroup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/clock"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/vault"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
)

// Config configures a node's member of the group.
type Config struct {
	Identity *identity.Identity // this node's identity
	Vault    *vault.Vault       // its keys
	Data     string             // this node's data directory
	Disk     *capacity.Disk
	Ledger   *ledger.Ledger
	// Changes becomes Member.Changes, unless it is nil.
	Changes *wait.Changes
	Clock   clock.Clock
	Ticks   *replica.Ticks
	Log     *slog.Logger
	Peers   Peers
	// SegmentBytes replaces the size of the log's segments, unless it is 0. It is for tests, which
	// must then keep their commands smaller than that.
	SegmentBytes int64
	// WrapLog, if not nil, wraps the log. It is for tests.
	WrapLog func(durable.Log) durable.Log
	// Fail is called with errors that must stop the node.
	Fail func(error)
	// Note records an event in the background, as soon as the cluster can accept it.
	Note func(event.Event)
	// MayConfirm checks an administrator's statement that a failover group has stopped, and returns
	// an error if the statement is implausible. It is called on the cluster leader.
	MayConfirm func(*cluster.GroupEnded) error
}

// Peers provides access to the other nodes.
type Peers interface {
	// Client returns a client for a node's API that acts on behalf of the user named in by.
	Client(node uint64, by string) (*peerapi.Client, error)
	// Answers reports whether a node is responding.
	Answers(ctx context.Context, node uint64) bool
}

// Timing converts the cluster's timing settings to their Raft form.
func Timing(t config.Timing) core.Timing {
	return core.Timing{
		Tick:          time.Duration(t.Tick),
		ElectionTicks: t.Election,
		Lease:         time.Duration(t.Lease),
		Drift:         time.Duration(t.Drift),
	}
}

// segmentBytes is the segment size of the cluster's log, whose entries are small and few.
const segmentBytes = 4 << 20

// Little of the log is kept for a node that is behind. Each command takes time in proportion to the
// state, so replaying a long history would take minutes, whereas a snapshot is one file.
const (
	retainBytes    = 64 << 10
	catchUpEntries = 128
)

// maxEntryBytes leaves space for the log's headers. The log fails on an entry that does not fit in
// a segment, so a larger command must be rejected beforehand.
const maxEntryBytes = segmentBytes - 64<<10

// metaFile holds the replica's metadata in the cluster state directory.
const metaFile = "replica.json"

// Member is this node's member of the cluster's Raft group.
type Member struct {
	// Changes is signaled when the cluster state or this node's activity changes.
	Changes *wait.Changes

	ctx     context.Context // canceled when the node stops
	cfg     Config
	machine *cluster.Machine
	wal     *wal.Log
	replica *replica.Replica
	link    groupLink
	pace    *pace.Meter
	// leading is set while this node is the leader and ready to execute commands.
	leading    atomic.Bool
	succession atomic.Pointer[core.Succession] // of its latest leadership
	// leaderless tracks how long this node has been without a known leader.
	leaderless clock.Condition
	// remoteLeader is the last node that was known to lead; see FindLeader.
	remoteLeader atomic.Uint64
	// aloneDecision is the pending decision to continue alone, or nil if there is none.
	aloneDecision atomic.Pointer[aloneDecision]

	// needRelay lists the nodes that are to be reached through a third one; see chooseRelayed.
	needRelay        atomic.Pointer[[]uint64]
	needRelayChanges wait.Changes
	recency          replica.Recency

	commands commands
	seal     seal
	waiter   *capacity.Waiter
}

// Open loads this node's stored cluster state. The member can be used until ctx is done, and
// participates in the group only after Join.
func Open(ctx context.Context, cfg Config) (*Member, error) {
	dir := join.Dir(cfg.Data)
	member := &Member{
		ctx:     ctx,
		cfg:     cfg,
		Changes: cmp.Or(cfg.Changes, new(wait.Changes)),
		pace:    pace.From(ctx),
		waiter:  capacity.NewWaiter(ctx, cfg.Disk, cfg.Fail),
	}

	var err error
	onChange := func(state *cluster.State) {
		cfg.Vault.Follow(state)
		member.Changes.Signal()
	}
	member.machine, err = cluster.OpenMachine(vfs.OS(), cluster.StateFile(dir), onChange)
	if err != nil {
		return nil, err
	}
	cfg.Vault.Follow(member.State())

	// A killed process may have replaced the state without making that durable, and replicas are
	// deleted on the evidence of the saved state.
	if member.machine.Applied() > 0 {
		if err := vfs.OS().SyncDir(dir); err != nil {
			return nil, fmt.Errorf("sync its state: %w", err)
		}
	}

	options := wal.Options{SegmentBytes: cmp.Or(cfg.SegmentBytes, segmentBytes)}
	member.wal, err = wal.Open(vfs.OS(), filepath.Join(dir, "log"), options)
	if err != nil {
		return nil, fmt.Errorf("open its log: %w", err)
	}

	err = member.loadAlone()
	return member, err
}

// HasHistory reports whether this node has ever received anything from the cluster's Raft group.
func (g *Member) HasHistory() bool { return g.machine.Applied() > 0 || g.wal.LastIndex() > 0 }

// Join creates this node's replica in the group. The replica is inactive until Start is called.
// relayed comes from RelayedTransport.
func (g *Member) Join(direct, relayed *transport.Transport, hints join.Hints) error {
	// Until the cluster state arrives, take the timing settings from the hints that were saved when
	// the node created or joined the cluster.
	timing := hints.Timing
	if state := g.State(); state.ID != "" {
		timing = state.Timing
	}

	// The ledger lists the groups that have run here. It tells a new member from one that has lost
	// its files.
	_, known := g.cfg.Ledger.Get(cluster.OwnGroup)
	stateMachine := machine{Machine: g.machine, member: g}
	meta := g.waiter.WrapMeta(durable.MetaFile{FS: vfs.OS(), Name: filepath.Join(join.Dir(g.cfg.Data), metaFile)})
	member := transport.MemberID(g.cfg.Identity.Node) // in this group a node has only one generation
	err := g.forceQuorum(stateMachine, meta, member)
	if err != nil {
		return err
	}

	var log durable.Log = g.waiter.WrapLog(g.wal)
	if wrap := g.cfg.WrapLog; wrap != nil {
		log = wrap(log)
	}

	g.link = groupLink{direct: direct, relayed: relayed}
	g.replica, err = replica.New(replica.Config{
		ID:    member,
		Peers: []transport.MemberID{1}, // the group began with the cluster's first node
		Fresh: !known,
		// The witness needs the state to know the nodes and its volumes. It holds no file data.
		WitnessState:    true,
		Timing:          Timing(timing),
		Log:             log,
		Meta:            meta,
		Incarnations:    g.cfg.Ledger.Incarnations(cluster.OwnGroup),
		StateMachine:    stateMachine,
		Transport:       &g.link,
		Clock:           g.cfg.Clock,
		Seed:            g.cfg.Clock.Random(),
		Ticks:           g.cfg.Ticks,
		Applied:         g.applied,
		Event:           g.handleRaftEvent,
		Fatal:           g.waiter.Fail,
		Logger:          g.cfg.Log.With("raft", "cluster"),
		Name:            func(member transport.MemberID) string { return g.State().NodeName(member.Node()) },
		RetainBytes:     retainBytes,
		RetainMaxBytes:  retainBytes,
		CatchUpEntries:  catchUpEntries,
		CheckpointBytes: retainBytes,
	})
	if err != nil {
		return err
	}

	if err := g.cfg.Ledger.Add(cluster.OwnGroup, ledger.Entry{}); err != nil {
		return err
	}
	g.link.directGroup = direct.Join(cluster.OwnGroup, member, g.replica)
	g.link.relayedGroup = relayed.Join(cluster.OwnGroup, member, g.replica)
	return nil
}

// Start starts this node's participation in the group.
func (g *Member) Start() {
	g.waiter.MarkRunning()
	g.replica.Start()
}

// State returns this node's view of the cluster state.
func (g *Member) State() *cluster.State { return g.machine.State() }

// StateAndIndex returns State, and the index of the last entry that this state includes.
func (g *Member) StateAndIndex() (*cluster.State, uint64) { return g.machine.StateAndIndex() }

// Volume finds a volume by name.
func (g *Member) Volume(name string) (*cluster.Volume, error) {
	volume := g.State().Volume(name)
	if volume == nil {
		return nil, api.ErrorFrom(cause.Missing("volume", name,
			"volume %q not found; `holdfast volume list` shows all volumes", name))
	}
	return volume, nil
}

// Applied returns the index of the last entry applied to the state.
func (g *Member) Applied() uint64 { return g.machine.Applied() }

// Checkpoint saves the state and returns its index, or 0 if the disk is full.
func (g *Member) Checkpoint(ctx context.Context) (uint64, error) {
	return machine{Machine: g.machine, member: g}.Checkpoint(ctx)
}

// Status returns the Raft status.
func (g *Member) Status() core.Status { return g.replica.Status() }

// Replica returns the underlying Raft replica.
func (g *Member) Replica() *replica.Replica { return g.replica }

// Leads reports whether this node is the cluster leader and ready to execute commands.
func (g *Member) Leads() bool { return g.leading.Load() }

// ServingTerm returns the term in which this node is the active leader, or 0 if it is not.
func (g *Member) ServingTerm() uint64 {
	if !g.Leads() {
		return 0
	}
	return g.replica.ServingTerm()
}

// Leaderless returns how long this node has been without a known leader that has a majority. It
// returns 0 while there is such a leader. The time counts from the first call that found none.
func (g *Member) Leaderless() time.Duration {
	status := g.replica.Status()
	leadsWithoutServing := status.Role == core.RoleLeader && !status.Serving
	return g.leaderless.Observe(status.Leader == 0 || leadsWithoutServing)
}

// Close stops this node's member.
func (g *Member) Close() error {
	var errs []error
	if g.replica != nil {
		errs = append(errs, g.replica.Close())
		g.link.leave()
		if _, err := g.machine.Checkpoint(context.Background()); err != nil {
			errs = append(errs, err)
		}
	}

	errs = append(errs, g.wal.Close())
	return errors.Join(errs...)
}

// HandOver transfers leadership away if this node is the leader.
func (g *Member) HandOver(ctx context.Context) {
	if !g.replica.Serving() {
		return
	}
	if len(g.replica.Voters()) == 1 {
		return // there is no other voter
	}

	// If the transfer fails, the other nodes elect a leader when the lease expires.
	if err := g.replica.Transfer(ctx, 0 /* any voter */, "" /* note */); err != nil {
		g.cfg.Log.Info("failed to transfer cluster leadership", "err", err)
	}
}

// handleRaftEvent handles Raft events of the cluster's group.
func (g *Member) handleRaftEvent(raftEvent core.Event) {
	switch raftEvent.Kind {
	case core.LeaderReady:
		g.succession.Store(raftEvent.Succession)
		g.leading.Store(true)
		g.cfg.Log.Info("this node is now the cluster leader", "term", raftEvent.Term)
	case core.LeaderLost:
		g.leading.Store(false)
		g.commands.abandon()
	}

	// Events about rolled-back or lost data go to the event log. The text is empty for all others.
	unknownTime := func() time.Time { return time.Time{} }
	if text := report.RollbackText(raftEvent.Kind, g.cfg.Identity.Name, unknownTime); text != "" {
		g.cfg.Note(event.Event{Kind: event.Member, Severity: event.Warning, Node: g.cfg.Identity.Name, Text: text})
	}
	g.Changes.Signal()
}

// applied is called for each entry that was applied. It passes the result to the callers that wait
// for that command. reply is that result in JSON.
func (g *Member) applied(index uint64, entry, reply []byte, _ bool) {
	var cmd struct {
		ID string `json:"id"`
	}
	text, _ := cluster.Unseal(entry)
	if err := json.Unmarshal(text, &cmd); err != nil || cmd.ID == "" {
		return
	}

	var result cluster.Result
	err := json.Unmarshal(reply, &result)
	result.Index = index
	g.commands.recordResult(cmd.ID, result, err == nil /* known */)
}

// ErrUnknownOutcome indicates that the leader was lost while the command was in flight.
var ErrUnknownOutcome = errors.New("the cluster's leader was lost during the request: " +
	"check whether the change took effect (`holdfast events`) before trying again")

// Propose executes a command. It must be called on the leader. A command that is retried with the
// same ID takes effect only once, even across leader changes. If ctx ends while the command is in
// flight, the error is ErrUnknownOutcome, and the command may still take effect.
func (g *Member) Propose(ctx context.Context, cmd cluster.Command) (cluster.Result, error) {
	cmd.Time = g.cfg.Clock.Now().UTC().Round(time.Millisecond)
	if cmd.ID == "" {
		cmd.ID = clock.ID()
	}

	// If the ID is in flight or was applied recently, this call only waits for that result.
	tracked, first := g.commands.begin(cmd.ID)
	if first {
		if err := g.submit(ctx, cmd, tracked); err != nil {
			g.commands.drop(cmd.ID)
			return cluster.Result{}, err
		}
	}

	select {
	case <-tracked.done:
		if !tracked.hasResult {
			return cluster.Result{}, ErrUnknownOutcome
		}
		return tracked.result, nil
	case <-ctx.Done():
		return cluster.Result{}, fmt.Errorf("%w (%w)", ErrUnknownOutcome, context.Cause(ctx))
	}
}

const (
	// LeaderTimeout is how long a command waits for the cluster to have a leader.
	LeaderTimeout = 10 * time.Second
	// LeaderPoll is how often a caller that waits for a leader checks again.
	LeaderPoll = 20 * time.Millisecond
	// diskTimeout is how long this node's disk may hang before a command stops waiting to be
	// applied locally.
	diskTimeout = 300 * time.Millisecond
)

// Do executes a command on the current leader, and returns when this node has applied it. It
// retries across changes of the leader, and the command takes effect only once. If the state
// machine refuses the command, the refusal is in the Result and the error is nil. requester is the
// user for the event log.
func (g *Member) Do(ctx context.Context, requester string, cmd cluster.Command) (cluster.Result, error) {
	limited, cancel := context.WithTimeout(ctx, LeaderTimeout+g.pace.Slack())
	defer cancel()

	cmd.By = requester
	cmd.Credential = cluster.Credential{} // only the leader sets it
	if cmd.ID == "" {
		cmd.ID = clock.ID() // reused for each attempt, so that the command takes effect once
	}

	for {
		changed := g.Changes.Next()
		result, err := g.try(limited, requester, cmd)
		switch {
		case err == nil && cmd.SetCopies != nil && g.Leader() == 0:
			// The command was relayed to a leader that has no link to this node (see forward), so
			// waiting for its entry would be in vain.
			return result, nil
		case err == nil:
			err = g.awaitIndex(limited, result.Index)
			return result, err
		case result.Code == cluster.CodeConflict && g.Leader() != 0:
			// The leader has refused a forwarded command. The caller can only plan it again once
			// this node has the change that was in its way.
			_ = g.awaitIndex(limited, result.Index)
			return result, err
		case !shouldRetry(limited, err):
			return result, err
		}

		// Each attempt to reach a dead leader costs a handshake with a relay, so a slow election
		// gets no more attempts than a fast one.
		poll := time.NewTimer(max(LeaderPoll, g.pace.Timing().Heartbeat))
		select {
		case <-changed:
		case <-poll.C:
		case <-limited.Done():
			poll.Stop()
			return result, api.Errorf(http.StatusServiceUnavailable,
				"the cluster has no leader: a majority of its %d nodes must be up and able to reach each other "+
					"before anything can be configured. The change may still take effect; see `holdfast status`",
				len(g.State().Nodes))
		}
		poll.Stop()
	}
}

// shouldRetry reports whether a command that failed with err may succeed with the next leader. ctx
// is the command's context. If it has ended, an unknown outcome is final.
func shouldRetry(ctx context.Context, err error) bool {
	var unreached *peers.UnreachableError
	switch {
	case errors.Is(err, core.ErrNotLeader) || errors.Is(err, core.ErrTransferring):
		return true
	case errors.As(err, &unreached):
		return true // there will be another leader
	case errors.Is(err, ErrUnknownOutcome) && ctx.Err() == nil:
		return true // the next leader knows the outcome
	}
	return api.HTTPStatus(err) == http.StatusServiceUnavailable
}

// try executes a command locally if this node is the leader, and otherwise forwards it to the
// leader.
func (g *Member) try(ctx context.Context, requester string, cmd cluster.Command) (cluster.Result, error) {
	if g.State().ID == "" {
		return cluster.Result{}, core.ErrNotLeader // the cluster is being created, or this node has just joined
	}
	if g.aloneDecision.Load() != nil {
		// The recovery must come first, because it marks the settings that may be old.
		return cluster.Result{}, core.ErrNotLeader
	}
	if err := g.State().CheckSettings(&cmd); err != nil {
		return cluster.Result{}, err
	}
	cmd.OmitEventDetails(g.State().Version)

	if !g.leading.Load() {
		return g.forward(ctx, requester, cmd)
	}

	if ended := cmd.GroupEnded; ended != nil && ended.How == cluster.EndingConfirmed {
		if err := g.cfg.MayConfirm(ended); err != nil {
			return cluster.Result{}, err
		}
	}

	// The state machine decides on the credential, in the order of the log. Until the upgrade is
	// final, the leader's state is the next best thing.
	credential := apiserver.CallerOf(ctx).Credential
	if g.State().Version >= clusterversion.CommandCredentials {
		cmd.Credential = credential
	} else if err := credential.Check(g.State()); err != nil {
		return cluster.Result{}, err
	}

	cmd.Edits = cluster.EditsOf(g.State(), &cmd)
	return g.Propose(ctx, cmd)
}

// forward sends a command to the leader. It returns core.ErrNotLeader if there is none to ask, and
// ErrUnknownOutcome if the leader is lost during the request.
func (g *Member) forward(ctx context.Context, requester string, cmd cluster.Command) (cluster.Result, error) {
	leader := g.Leader()
	if cmd.SetCopies != nil && cmd.SetCopies.Behind != 0 {
		// DRBD has suspended all writes until this command succeeds, so it is sent even to a leader
		// that can only be reached through a third node.
		leader = g.ReportedLeader()
	}
	if leader == 0 || leader == g.cfg.Identity.Node {
		return cluster.Result{}, core.ErrNotLeader
	}
	client, err := g.cfg.Peers.Client(leader, requester)
	if err != nil {
		return cluster.Result{}, core.ErrNotLeader
	}

	asking, stop := g.whileLeads(ctx, leader)
	defer stop()
	result, err := client.Do(asking, cmd)
	lost := errors.Is(err, context.Canceled) || errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
	if lost && ctx.Err() == nil {
		err = ErrUnknownOutcome
	}
	return result, err
}

// AwaitState returns the state once it exists. There is briefly no state while the cluster is being
// created or after this node has joined.
func (g *Member) AwaitState(ctx context.Context) (*cluster.State, error) {
	limited, cancel := context.WithTimeout(ctx, LeaderTimeout+g.pace.Slack())
	defer cancel()

	hasState := func() bool { return g.State().ID != "" }
	if err := g.Changes.Until(limited, hasState); err != nil {
		return nil, api.Errorf(http.StatusServiceUnavailable,
			"this node has not received the cluster state yet: it must reach most of the other nodes; "+
				"try again in a moment")
	}
	return g.State(), nil
}

// Leader returns the number of the node that leads the cluster, or 0.
func (g *Member) Leader() uint64 { return g.replica.Status().Leader.Node() }

// FormerLeader returns the leader that this node last replaced, or 0 if it is unknown, and the time
// since that leader served.
func (g *Member) FormerLeader() (node uint64, since time.Duration) {
	succession := g.succession.Load()
	if succession == nil {
		return 0, 0
	}
	return succession.From.Node(), time.Duration(g.cfg.Clock.MonotonicNS() - succession.LastServed)
}

// Silence returns the time since a node's last message, or 0 if there was none.
func (g *Member) Silence(node uint64) time.Duration {
	for _, peer := range g.replica.Status().Peers {
		if peer.ID.Node() == node {
			return time.Duration(max(peer.SeenNS, 0)) // SeenNS is -1 if there was none
		}
	}
	return 0
}

// awaitIndex waits until this node has applied an entry. It gives up without an error if the disk
// hangs or ctx is done.
func (g *Member) awaitIndex(ctx context.Context, index uint64) error {
	for {
		changed := g.Changes.Next()
		if g.machine.Applied() >= index {
			return nil
		}

		select {
		case <-changed:
		case <-time.After(LeaderPoll):
			if g.replica.Status().DiskHangsNS > int64(diskTimeout) {
				return nil
			}
		case <-ctx.Done():
			return nil // the command took effect; this node is merely behind
		}
	}
}

// machine adapts the cluster state to Raft's state machine interface. A full disk does not stop the
// node, because unsaved changes are in the log and are saved later.
type machine struct {
	*cluster.Machine
	member *Member
}

// Checkpoint implements durable.StateMachine. If the disk is full, it releases the ballast, which
// is space reserved for this case, and tries again. It returns 0 if the disk is still full.
func (m machine) Checkpoint(ctx context.Context) (uint64, error) {
	for {
		index, err := m.Machine.Checkpoint(ctx)
		if !capacity.IsFull(err) {
			return index, err
		}

		hadBallast, dropErr := m.member.cfg.Disk.DropBallast()
		if !hadBallast || dropErr != nil {
			return 0, dropErr
		}
		m.member.cfg.Log.Error(
			"the disk is full: free space or enlarge it. This node is now using the space it reserved for this case",
			"data", m.member.cfg.Data, "err", err)
	}
}
