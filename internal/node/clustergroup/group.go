// Package clustergroup is a node's part in the raft group that replicates the cluster's own state:
// its member, the way of a command to the leader, and what the leader has to do.
package clustergroup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"sync/atomic"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/peers"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/clock"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/capacity"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
)

// Config is what a node's part in the group works with.
type Config struct {
	Identity *identity.Identity // the node's own
	Data     string             // its data folder
	Disk     *capacity.Disk
	Ledger   *ledger.Ledger
	Clock    clock.System
	Ticks    *replica.Ticks
	Log      *slog.Logger
	Peers    Peers
	// Fail is told of what the node must not survive.
	Fail func(error)
	// Note writes an event, in the background, when the cluster can.
	Note func(cluster.Event)
	// MayConfirm says why a person cannot be right who says that a failover group runs nowhere. It
	// is asked where the cluster's leader is.
	MayConfirm func(*cluster.GroupEnded) error
}

// Peers are the other nodes.
type Peers interface {
	// Client returns a client of a node's API that speaks for somebody.
	Client(node uint64, by string) (*api.Client, error)
	// Answers reports whether a node is there.
	Answers(ctx context.Context, node uint64) bool
}

// Timing converts what the cluster has agreed on.
func Timing(t config.Timing) replica.Timing {
	return replica.Timing{Tick: time.Duration(t.Tick), ElectionTicks: t.Election, Lease: time.Duration(t.Lease), Drift: time.Duration(t.Drift)}
}

// segmentBytes is the size of a segment of the cluster's own log, whose entries are small
// and few.
const segmentBytes = 4 << 20

// maxEntryBytes leaves room for the log's own headers. The log fails on an entry that fits no
// segment, so a larger command has to be refused before.
const maxEntryBytes = segmentBytes - 64<<10

// metaFile holds the replica's metadata within the folder of the cluster's state.
const metaFile = "replica.json"

// Group is this node's part in the cluster's own raft group.
type Group struct {
	// Changes are signalled when the cluster's state has changed, or what this node does.
	Changes *wait.Changes

	cfg     Config
	machine *cluster.Machine
	wal     *wal.Log
	replica *replica.Replica
	group   *transport.Group
	// leading: this node leads and decides.
	leading atomic.Bool
	// leaderless is about this node's knowing of no leader.
	leaderless clock.Lasting
	// alone is set while this node is about to continue without all others.
	alone atomic.Pointer[alone]

	commands commands
	seal     seal
	waiter   *capacity.Waiter
}

// Open reads what this node knows of the cluster, until ctx ends. It takes part in the group only
// after Join.
func Open(ctx context.Context, c Config) (*Group, error) {
	dir := join.Dir(c.Data)
	g := &Group{cfg: c, Changes: wait.NewChanges(), waiter: capacity.NewWaiter(ctx, c.Disk, c.Fail)}
	var err error
	if g.machine, err = cluster.OpenMachine(vfs.OS(), cluster.Name(dir), func(*cluster.State) { g.Changes.Signal() }); err != nil {
		return nil, err
	}
	if g.wal, err = wal.Open(vfs.OS(), filepath.Join(dir, "log"), wal.Options{SegmentBytes: segmentBytes}); err != nil {
		return nil, fmt.Errorf("open its log: %w", err)
	}
	return g, g.loadAlone()
}

// Begun reports whether this node has ever heard anything of the cluster's group.
func (g *Group) Begun() bool { return g.machine.Applied() > 0 || g.wal.LastIndex() > 0 }

// Join makes this node's member of the group. Nothing happens before Start.
func (g *Group) Join(t *transport.Transport, hints join.Hints) error {
	// Before the state is here, only Init and Join know the timing that all nodes share.
	agreed := hints.Timing
	if s := g.State(); s.ID != "" {
		agreed = s.Timing
	}
	_, known := g.cfg.Ledger.Get(cluster.OwnGroup)
	sm := machine{g.machine, g}
	meta := g.waiter.Meta(replica.MetaFile{FS: vfs.OS(), Name: filepath.Join(join.Dir(g.cfg.Data), metaFile)})
	member := replica.MemberID(g.cfg.Identity.Node) // in this group nodes have one part only
	err := g.seize(sm, meta, member)
	if err != nil {
		return err
	}
	var link groupLink
	g.replica, err = replica.New(replica.Config{
		// The witness needs the state to know the nodes and its volumes. It holds no file data.
		ID: member, Peers: []replica.MemberID{1}, Fresh: !known, WitnessState: true, Timing: Timing(agreed),
		Log: g.waiter.Log(g.wal), Meta: meta,
		Incarnations: g.cfg.Ledger.Incarnations(cluster.OwnGroup),
		StateMachine: sm, Transport: &link, Clock: g.cfg.Clock, Ticks: g.cfg.Ticks,
		Applied: g.applied, Event: g.event, Fatal: g.waiter.Fail, Logger: g.cfg.Log.With("group", "cluster"), Name: func(member replica.MemberID) string { return g.State().NodeName(member.Node()) },
		RetainBytes: segmentBytes, CheckpointBytes: segmentBytes,
	})
	if err != nil {
		return err
	}
	if err := g.cfg.Ledger.Add(cluster.OwnGroup, ledger.Entry{}); err != nil {
		return err
	}
	link.Group = t.Join(cluster.OwnGroup, member, g.replica)
	g.group = link.Group
	return nil
}

// groupLink is the group's connection to the other nodes. The replica must exist before it can
// join; it sends nothing before it is started.
type groupLink struct{ *transport.Group }

// Start has this node take part.
func (g *Group) Start() {
	g.waiter.Begin()
	g.replica.Start()
}

// State returns the cluster's state as far as this node knows it.
func (g *Group) State() *cluster.State { return g.machine.State() }

// Volume finds a volume by name.
func (g *Group) Volume(name string) (*cluster.Volume, error) {
	v := g.State().Volume(name)
	if v == nil {
		return nil, api.Errorf(http.StatusNotFound, "there is no volume %q; `holdfast volume list` shows those there are", name)
	}
	return v, nil
}

// Applied returns the index that the state is of.
func (g *Group) Applied() uint64 { return g.machine.Applied() }

// Checkpoint saves the state, and returns its index; 0 if the disk is full.
func (g *Group) Checkpoint(ctx context.Context) (uint64, error) {
	return machine{g.machine, g}.Checkpoint(ctx)
}

// Status returns what raft knows.
func (g *Group) Status() replica.Status { return g.replica.Status() }

// Member returns this node's member of the group.
func (g *Group) Member() *replica.Replica { return g.replica }

// Leads reports whether this node leads the cluster, and decides.
func (g *Group) Leads() bool { return g.leading.Load() }

// ServingTerm returns the term in which this node decides, 0 if it does not.
func (g *Group) ServingTerm() uint64 {
	if !g.Leads() {
		return 0
	}
	return g.replica.ServingTerm()
}

// Leaderless returns for how long this node has known of no leader that has a majority.
func (g *Group) Leaderless() time.Duration {
	st := g.replica.Status()
	return g.leaderless.Note(st.Leader == 0 || st.Role == replica.RoleLeader && !st.Serving)
}

// Close ends this node's part.
func (g *Group) Close() error {
	var errs []error
	if g.replica != nil {
		errs = append(errs, g.replica.Close())
		if g.group != nil {
			g.group.Leave()
		}
		if _, err := g.machine.Checkpoint(context.Background()); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(append(errs, g.wal.Close())...)
}

// HandOver gives the lead up, if it is here.
func (g *Group) HandOver(ctx context.Context) {
	if !g.replica.Serving() {
		return
	}
	if len(g.replica.Voters()) == 1 {
		return // there is nobody else
	}
	// If it fails the others elect a leader when the lease has run out.
	if err := g.replica.Transfer(ctx, 0); err != nil {
		g.cfg.Log.Info("the lead of the cluster was not handed over", "err", err)
	}
}

// event follows what raft says of the cluster's group.
func (g *Group) event(e replica.Event) {
	switch e.Kind {
	case replica.LeaderReady:
		g.leading.Store(true)
		g.cfg.Log.Info("this node leads the cluster now", "term", e.Term)
	case replica.LeaderLost:
		g.leading.Store(false)
		g.commands.abandon()
	}
	if text := report.LapseText(e.Kind, g.cfg.Identity.Name, func() time.Time { return time.Time{} }); text != "" {
		g.cfg.Note(cluster.Event{Kind: cluster.EventMember, Node: g.cfg.Identity.Name, Text: text})
	}
	g.Changes.Signal()
}

// applied is called for each entry that was applied.
func (g *Group) applied(index uint64, entry, reply []byte, _ bool) {
	var cmd struct {
		ID string `json:"id"`
	}
	text, _ := cluster.Unseal(entry)
	if json.Unmarshal(text, &cmd) != nil || cmd.ID == "" {
		return
	}
	var r cluster.Result
	err := json.Unmarshal(reply, &r)
	r.Index = index
	g.commands.applied(cmd.ID, r, err == nil)
}

// ErrUnknownOutcome: the leader was lost while the command was on its way.
var ErrUnknownOutcome = errors.New("the cluster's leader was lost on the way: look whether the change took effect (`holdfast events`) before trying again")

// Propose executes a command, on the leader. One that is tried again, under its ID, takes effect
// once, whoever led before.
func (g *Group) Propose(ctx context.Context, cmd cluster.Command) (cluster.Result, error) {
	cmd.Time = time.Now().UTC().Round(time.Millisecond)
	if cmd.ID == "" {
		cmd.ID = g.cfg.Clock.ID()
	}
	c, first := g.commands.begin(cmd.ID)
	if first {
		if err := g.enter(ctx, cmd); err != nil {
			g.commands.drop(cmd.ID)
			return cluster.Result{}, err
		}
	}
	select {
	case <-c.done:
		if !c.known {
			return cluster.Result{}, ErrUnknownOutcome
		}
		return c.result, nil
	case <-ctx.Done():
		return cluster.Result{}, fmt.Errorf("%w (%w)", ErrUnknownOutcome, context.Cause(ctx))
	}
}

const (
	// LeaderTimeout is how long a command waits for a leader of the cluster.
	LeaderTimeout = 10 * time.Second
	LeaderPoll    = 20 * time.Millisecond
	// diskTimeout is how long this node's disk may hang before a command does not wait any more
	// for what it does here.
	diskTimeout = 300 * time.Millisecond
)

// Do executes a command wherever the leader is, and returns when this node has applied it.
func (g *Group) Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error) {
	limited, cancel := context.WithTimeout(ctx, LeaderTimeout)
	defer cancel()
	cmd.By = by
	if cmd.ID == "" {
		cmd.ID = g.cfg.Clock.ID() // the same at each try: it takes effect once
	}
	for {
		changed := g.Changes.Next()
		r, err := g.try(limited, by, cmd)
		var refused *api.Error
		var unreached *peers.UnreachedError
		switch {
		case err == nil:
			return r, g.awaitIndex(limited, r.Index)
		case errors.Is(err, replica.ErrNotLeader), errors.Is(err, replica.ErrTransferring):
		case errors.As(err, &unreached): // there will be another leader
		case errors.Is(err, ErrUnknownOutcome) && limited.Err() == nil: // the next one knows
		case errors.As(err, &refused) && refused.Status == http.StatusServiceUnavailable:
		default:
			return r, err
		}
		t := time.NewTimer(LeaderPoll)
		select {
		case <-changed:
		case <-t.C:
		case <-limited.Done():
			t.Stop()
			return r, api.Errorf(http.StatusServiceUnavailable,
				"the cluster has no leader: most of its %d nodes must be up and reach each other before anything can be configured. Volumes whose own nodes are up are served meanwhile. If so many are lost for good, `holdfast recover` on a data node that is left goes on without them", len(g.State().Nodes))
		}
		t.Stop()
	}
}

// try executes a command here, if this node leads, or at the leader.
func (g *Group) try(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error) {
	if g.State().ID == "" {
		return cluster.Result{}, replica.ErrNotLeader // the cluster is just being made, or this node has just joined
	}
	if g.leading.Load() {
		if e := cmd.GroupEnded; e != nil && e.How == cluster.EndingConfirmed {
			if err := g.cfg.MayConfirm(e); err != nil {
				return cluster.Result{}, err
			}
		}
		return g.Propose(ctx, cmd)
	}
	leader := g.Leader()
	if leader == 0 || leader == g.cfg.Identity.Node {
		return cluster.Result{}, replica.ErrNotLeader
	}
	c, err := g.cfg.Peers.Client(leader, by)
	if err != nil {
		return cluster.Result{}, replica.ErrNotLeader
	}
	return c.Do(ctx, cmd)
}

// Made returns the state once there is one: a cluster that is being made, or a node that has just
// joined, has none for a moment.
func (g *Group) Made(ctx context.Context) (*cluster.State, error) {
	limited, cancel := context.WithTimeout(ctx, LeaderTimeout)
	defer cancel()
	for {
		changed := g.Changes.Next()
		if s := g.State(); s.ID != "" {
			return s, nil
		}
		select {
		case <-changed:
		case <-limited.Done():
			return nil, api.Errorf(http.StatusServiceUnavailable, "this node does not know the cluster yet: it must reach most of the other nodes; try again in a moment")
		}
	}
}

// Leader returns the number of the node that leads the cluster, or 0.
func (g *Group) Leader() uint64 { return g.replica.Status().Leader.Node() }

// awaitIndex waits until this node has applied an entry.
func (g *Group) awaitIndex(ctx context.Context, index uint64) error {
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
			return nil // it took effect, which is what counts; this node is late
		}
	}
}

// machine is the cluster's state as its raft group takes it. A full disk does not end the
// node: what is not saved now is in the log, and is saved later.
type machine struct {
	*cluster.Machine
	g *Group
}

// Checkpoint implements replica.StateMachine. It returns 0 if the disk is full, even without the
// ballast.
func (m machine) Checkpoint(ctx context.Context) (uint64, error) {
	index, err := m.Machine.Checkpoint(ctx)
	if !capacity.IsFull(err) {
		return index, err
	}
	m.g.cfg.Log.Error("THE DISK IS FULL: free space, or enlarge it. What this node keeps free for this is used now", "data", m.g.cfg.Data, "err", err)
	if _, err := m.g.cfg.Disk.DropBallast(); err != nil {
		return 0, err
	}
	if index, err = m.Machine.Checkpoint(ctx); capacity.IsFull(err) {
		return 0, nil
	}
	return index, err
}
