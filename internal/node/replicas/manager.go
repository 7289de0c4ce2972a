// Package replicas opens, moves and discards a node's replicas as the cluster state assigns them.
//
// A replica is this node's part in one volume's Raft group: a directory on a disk, an entry in the
// ledger and, while it is open, a Member. Users know it as a copy. That of a witness has no data.
//
// Each replica is a state machine with a goroutine of its own, so that one which waits for its disk
// delays no other. state.go has its transitions, and says when files are deleted. What a replica
// must wait for, it names as a precondition there: no order among replicas is implied.
package replicas

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clock"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/disk"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/ledger"
)

// RetryInterval is how often Assign must be called if nothing changes. Steps that have failed are
// tried again at that pace.
const RetryInterval = 2 * time.Second

// Member is an open replica: a *volumeserver.Server or a *volumeserver.Witness.
type Member interface {
	// Start starts the member.
	Start()
	// Configure is called when the cluster state may have changed.
	Configure()
	// HandOver transfers leadership away if this node is the leader. why is the reported cause.
	HandOver(ctx context.Context, why string)
	// Close stops the member and leaves its files in place.
	Close() error
	// Raft returns its member of the volume's Raft group.
	Raft() volumeserver.Member
	// LowPriority reports whether this node should have low election priority in the group.
	LowPriority() bool
}

// Config connects a Manager to its node.
type Config struct {
	Identity *identity.Identity
	Cluster  *clustergroup.Member
	Ledger   *ledger.Ledger
	Disks    *disk.Set
	Clock    clock.Clock
	Log      *slog.Logger

	// ServerConfig returns the configuration of a replica on a disk, but for what concerns its
	// failures, its fast part and its initial files.
	ServerConfig func(*cluster.Volume, *disk.Disk) *volumeserver.Config
	// RecordEvent records an event in the background.
	RecordEvent func(event.Event)
	// Connected reports whether this node is in contact with another.
	Connected func(node uint64) bool
	// Status returns the status of the whole cluster, for which it asks all nodes.
	Status func(context.Context) api.Status
	// Fail stops the node. It must not block.
	Fail func(error)
	// Go runs a function in a goroutine for which the node waits when it stops.
	Go func(func())
}

// Manager holds the replicas of a node. Its methods never wait for a disk, unless they say so.
type Manager struct {
	cfg Config
	ctx context.Context // canceled when the node stops

	// latest is the newest cluster state. saved is one that the state on disk includes, or nil.
	latest, saved atomic.Pointer[view]
	// saveDue wakes the goroutine that saves the cluster state.
	saveDue chan struct{}
	// tooFullToSave is set while that fails for lack of space.
	tooFullToSave atomic.Bool

	// rounds counts the calls of Assign and Settle. settled is signaled when a replica goes idle.
	rounds  atomic.Uint64
	settled wait.Changes

	moveTurn turn
	survey   survey

	mu        sync.Mutex
	replicas  map[uint32]*replica // by the ID of the Raft group
	openTurns map[string]*turn    // by the name of the disk
	closed    bool
}

// view is a cluster state with the index of its last entry. After a crash, the saved state can be
// older than a replica, and only the index tells such a replica from that of a deleted volume.
type view struct {
	state *cluster.State
	index uint64
}

// New returns a Manager whose replicas run until ctx is done. The caller must then call Close.
func New(ctx context.Context, cfg Config) *Manager {
	return &Manager{
		cfg:       cfg,
		ctx:       ctx,
		saveDue:   make(chan struct{}, 1),
		replicas:  map[uint32]*replica{},
		openTurns: map[string]*turn{},
	}
}

// self returns this node's number.
func (m *Manager) self() uint64 { return m.cfg.Identity.Node }

// Assign hands a cluster state to the replicas, and returns at once. index must be that of the last
// entry in this very state. Calls must not overlap.
func (m *Manager) Assign(state *cluster.State, index uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return
	}

	if first := m.latest.Swap(&view{state: state, index: index}) == nil; first {
		m.cfg.Go(m.keepStateSaved)
		m.cfg.Go(m.keepSurveying)
	}
	wait.Notify(m.saveDue)

	for i := range state.Volumes {
		if vol := &state.Volumes[i]; slices.Contains(vol.ReplicaNodes(), m.self()) {
			m.ensureLocked(vol.ID)
		}
	}
	for _, id := range m.cfg.Ledger.List() {
		if id != cluster.OwnGroup {
			m.ensureLocked(uint32(id))
		}
	}

	// A replica may have been discarded while the target of its move was absent.
	for _, one := range m.cfg.Disks.ForVolumes() {
		for id := range one.Contents().Staged {
			m.ensureLocked(id)
		}
	}
	m.wakeAllLocked()
}

// ensureLocked starts the goroutine of a replica, unless it is running.
func (m *Manager) ensureLocked(id uint32) {
	if m.replicas[id] == nil {
		m.replicas[id] = newReplica(m, id)
		m.cfg.Go(m.replicas[id].run)
	}
}

// wakeAll has all replicas consider their next steps, and returns the number of that round.
func (m *Manager) wakeAll() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.wakeAllLocked()
}

func (m *Manager) wakeAllLocked() uint64 {
	round := m.rounds.Add(1)
	for _, r := range m.replicas {
		r.wake()
	}
	return round
}

// remove takes a replica that has ended off the list. It returns false if the cluster state has
// changed since seen, because the replica may be assigned again.
func (m *Manager) remove(r *replica, seen *view) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.latest.Load() != seen {
		return false
	}

	delete(m.replicas, r.id)
	m.settled.Signal()
	return true
}

// settleTimeout limits Settle. A replica that takes longer is on a slow or hung disk, and must not
// hold up the others.
const settleTimeout = 5 * time.Second

// Settle waits until each replica has taken all steps that it can take now, but only for seconds.
func (m *Manager) Settle(ctx context.Context) {
	limited, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()

	round := m.wakeAll()
	isBusy := func(r *replica) bool { return r.settledIn.Load() < round }
	_ = m.settled.Until(limited, func() bool { return !slices.ContainsFunc(m.all(), isBusy) })
}

// all returns the replicas in the order of their IDs.
func (m *Manager) all() []*replica {
	m.mu.Lock()
	defer m.mu.Unlock()

	all := make([]*replica, 0, len(m.replicas))
	for _, id := range slices.Sorted(maps.Keys(m.replicas)) {
		all = append(all, m.replicas[id])
	}
	return all
}

// reportOf returns what a replica has last published, or the zero report if there is none.
func (m *Manager) reportOf(id uint32) report {
	m.mu.Lock()
	r := m.replicas[id]
	m.mu.Unlock()

	if r == nil {
		return report{}
	}
	return *r.published.Load()
}

// Lookup returns a replica if it is open, and otherwise the reason, if there is one.
func (m *Manager) Lookup(id uint32) (Member, error) {
	published := m.reportOf(id)
	return published.member, published.err
}

// Members returns the open replicas by the IDs of their Raft groups.
func (m *Manager) Members() map[uint32]Member {
	members := map[uint32]Member{}
	for _, r := range m.all() {
		if member := r.published.Load().member; member != nil {
			members[r.id] = member
		}
	}
	return members
}

// Servers returns the open replicas that have data.
func (m *Manager) Servers() (servers []*volumeserver.Server) {
	for _, r := range m.all() {
		if server, ok := r.published.Load().member.(*volumeserver.Server); ok {
			servers = append(servers, server)
		}
	}
	return servers
}

// Unusable returns the IDs of the replicas that have failed or cannot be opened, in order.
func (m *Manager) Unusable() (ids []uint32) {
	for _, r := range m.all() {
		if r.published.Load().err != nil {
			ids = append(ids, r.id)
		}
	}
	return ids
}

// Close closes all replicas, and waits for their disks. The Manager's context must have ended.
func (m *Manager) Close() error {
	m.mu.Lock()
	m.closed = true
	m.mu.Unlock()

	// All addresses are released first, because the remaining steps wait for the disks.
	var leaving sync.WaitGroup
	for _, server := range m.Servers() {
		leaving.Go(server.Leave)
	}
	leaving.Wait()

	// The replicas close at the same time, so that they share the disk's flushes, and the time that
	// each gives to its last checkpoint does not add up.
	return errors.Join(wait.Each(m.all(), (*replica).shutDown)...)
}
