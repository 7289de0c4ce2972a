package groupvolumes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/atrest"
	"holdfast/internal/raft/replica"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// retryInterval is the delay between attempts to open a volume.
const retryInterval = 2 * time.Second

// storage represents the directory of one group's volumes while it is open on this node. It belongs
// to one assignment of the group to this node, which cluster.FailoverGroup.Epoch numbers.
type storage struct {
	cfg        *Config
	group      string
	groupEpoch uint64
	log        *slog.Logger
	dir        datadir.Dir
	disk       capacity.Disk
	device     atomic.Pointer[atrest.Disk] // set before any volume is opened
	caches     *volumeserver.Caches
	ticks      replica.Ticks
	users      *wait.Users
	work       sync.WaitGroup

	jobs    chan func() // for the goroutine that opens and closes volumes
	leaveMu sync.Mutex  // held while a volume is leaving the storage

	ctx     context.Context // canceled when the storage must close
	stop    context.CancelFunc
	opened  atomic.Bool // all volumes that could be opened are serving
	closed  chan struct{}
	failure atomic.Pointer[error]
	// probingSince and closingSince hold the start times of a probe or close in progress.
	probingSince, closingSince atomic.Pointer[time.Time]

	mu         sync.Mutex
	servers    map[uint32]*volumeserver.Server
	openErrors map[uint32]error // errors of volumes that failed to open
	faults     []api.Fault      // for directories that belong to no volume
}

func newStorage(ctx context.Context, cfg *Config, group string, order api.StorageOrder) *storage {
	s := &storage{
		cfg:        cfg,
		group:      group,
		groupEpoch: order.Epoch,
		log:        cfg.Log.With("group", group),
		users:      wait.NewUsers(),
		closed:     make(chan struct{}),
		servers:    map[uint32]*volumeserver.Server{},
		openErrors: map[uint32]error{},
		jobs:       make(chan func()),
	}
	s.dir.Path = order.Dir
	s.dir.Log = s.log
	s.disk.Data = order.Dir
	s.disk.Log = s.log
	s.ctx, s.stop = context.WithCancel(ctx)
	return s
}

func (s *storage) state() api.StorageState {
	select {
	case <-s.closed:
		return api.StorageClosed
	default:
	}

	switch {
	case s.ctx.Err() != nil:
		return api.StorageClosing
	case s.opened.Load():
		return api.StorageOpen
	}
	return api.StorageOpening
}

// fail records err and closes the storage. It does nothing if err is nil.
func (s *storage) fail(err error) {
	if err == nil {
		return
	}

	if first := s.failure.CompareAndSwap(nil, &err); first {
		s.log.Error("this node is releasing the storage of a group", "err", err)
		s.stop()
	}
}

// isStorageFailure reports whether a replica's failure was caused by the storage rather than by its
// volume.
func isStorageFailure(err error) bool {
	notDurable := errors.Is(err, replica.ErrNotDurable) && !vfs.Exhausted(err)
	return volumeserver.DiskFailed(err) || notDurable
}

// replicaFailed releases the storage if the storage caused the failure. Otherwise only the volume
// stops, because it would fail on the next node too.
func (s *storage) replicaFailed(err error) {
	if isStorageFailure(err) {
		s.fail(err)
	}
	s.cfg.Changes.Signal() // wakes follow, which calls stopFailed
}

// stopFailed closes the volumes that have failed. reconcile reopens them later.
func (s *storage) stopFailed() {
	s.mu.Lock()
	defer s.mu.Unlock()

	for id, server := range s.servers {
		if err := server.Raft().Failure(); err != nil && !isStorageFailure(err) {
			delete(s.servers, id)
			s.openErrors[id] = volumeserver.Stop(server, err, s.log.With("volume", server.Name()), s.work.Go)
		}
	}
}

func (s *storage) allServers() []*volumeserver.Server {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.servers))
}

// server returns a volume's server, or the error with which the volume failed to open.
func (s *storage) server(id uint32) (*volumeserver.Server, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.servers[id], s.openErrors[id]
}

// run serves the volumes until the storage must close.
func (s *storage) run() {
	defer s.cfg.Changes.Signal()
	defer close(s.closed)
	defer s.stop()

	// The order came from the cluster leader, and this node's copy of the state may not have caught
	// up yet. With an older state, a volume that has already started would be mistaken for a new
	// volume.
	s.await(func(group *cluster.FailoverGroup) bool { return group != nil && group.Epoch >= s.groupEpoch })
	if state := s.cfg.Host.State(); s.ctx.Err() != nil || s.lost(state.FailoverGroup(s.group)) {
		return
	}

	unlock, err := s.claim()
	if err != nil {
		s.fail(err)
		return
	}
	defer unlock()

	s.device.Store(new(s.cfg.Device(s.group, s.dir.Path)))
	s.caches = volumeserver.NewCaches(s.cfg.CacheBytes)
	s.work.Go(s.leaveAtEnd)
	s.work.Go(s.probeDisk)

	s.follow()
	s.close()
	s.closingSince.Store(nil) // leaveAtEnd set it when the closing began
}

// lost reports whether this node no longer holds the group under the assignment for which the
// storage was opened.
func (s *storage) lost(group *cluster.FailoverGroup) bool {
	return group == nil || group.Epoch != s.groupEpoch || group.Holder != s.cfg.Self
}

// await waits until the group satisfies a condition or the storage must close.
func (s *storage) await(satisfied func(group *cluster.FailoverGroup) bool) {
	_ = s.cfg.Changes.Until(s.ctx, func() bool { return satisfied(s.cfg.Host.State().FailoverGroup(s.group)) })
}

// leaveAtEnd waits until this node loses the group or the storage must close for another reason. It
// then releases the volumes' addresses and clients. It has a goroutine of its own, so that this
// works even if run is blocked on the disk.
func (s *storage) leaveAtEnd() {
	s.await(s.lost)
	s.stop()

	began := time.Now()
	s.closingSince.Store(&began)
	for _, server := range s.allServers() {
		server.Leave()
	}
}

// follow reconciles the volumes with the cluster state.
func (s *storage) follow() {
	ticker := time.NewTicker(retryInterval)
	defer ticker.Stop()

	// seen is the state that was last reconciled. Resetting it forces another pass, which reopens
	// the volumes that are closed.
	var seen *cluster.State
	for s.ctx.Err() == nil {
		changed := s.cfg.Changes.Next()
		s.stopFailed()
		if state := s.cfg.Host.State(); state != seen {
			seen = state
			s.reconcile(state)
		}
		s.noteOpened()

		select {
		case <-changed:
		case <-s.ctx.Done():
		case job := <-s.jobs:
			job()
			seen = nil
		case <-ticker.C:
			seen = nil
			if err := s.disk.EnsureBallast(); err != nil {
				s.log.Info("failed to create the ballast; retrying", "err", err)
			}
		}
	}
}

// reconcile drops the deleted volumes, and opens or reconfigures the group's other volumes.
func (s *storage) reconcile(state *cluster.State) {
	faults := s.dropDeleted(state)

	broken := map[uint32]error{}
	for i := range state.Volumes {
		vol := &state.Volumes[i]
		if vol.Spec.Group != s.group || s.ctx.Err() != nil {
			continue
		}

		server, previousErr := s.server(vol.ID)
		if server != nil {
			server.Configure()
			continue
		}

		if err := s.open(vol, previousErr); err != nil && s.ctx.Err() == nil {
			broken[vol.ID] = err
			isNewError := previousErr == nil || previousErr.Error() != err.Error()
			if isNewError {
				s.log.Error("failed to open a volume", "volume", vol.Spec.Name, "err", err)
			}
		}
	}

	s.mu.Lock()
	s.openErrors = broken
	s.faults = faults
	s.mu.Unlock()

	// If not a single volume could be opened at the start, another node may do better.
	if !s.opened.Load() && len(s.allServers()) == 0 {
		s.fail(failoverReason(state, broken))
	}
}

// failoverReason decides whether the group should fail over after this node has failed to open any
// volume, and returns the reason or nil. A full disk does not count, because it is full on every
// node and must stay mounted for an administrator to free space. broken holds the volumes' errors
// by ID. A volume that has never started, is pausing after a failure or is waiting for the cluster
// does not count either, nor does a lack of descriptors or memory.
func failoverReason(state *cluster.State, broken map[uint32]error) error {
	for _, id := range slices.Sorted(maps.Keys(broken)) {
		vol := state.VolumeByID(id)
		err := broken[id]
		lacksResources := capacity.IsFull(err) || vfs.Exhausted(err)
		waiting := volumeserver.TooSoonToReopen(err) || errors.Is(err, errNotBegun)
		if vol.Begun && !lacksResources && !waiting {
			return fmt.Errorf("volume %s: %w", vol.Spec.Name, err)
		}
	}
	return nil
}

// noteOpened marks the storage as open once all its volumes are serving clients, which lets the
// group start its next resource.
func (s *storage) noteOpened() {
	if s.opened.Load() {
		return
	}
	for _, server := range s.allServers() {
		if !server.IsServing() {
			return
		}
	}

	s.opened.Store(true)
	s.cfg.Changes.Signal()
}

// close closes every file that this process has on the storage.
func (s *storage) close() {
	s.users.End(api.Errorf(http.StatusServiceUnavailable,
		"group %s is leaving this node: try again when it is running", s.group))
	s.work.Wait()

	all := s.allServers()
	s.mu.Lock()
	clear(s.servers)
	clear(s.openErrors)
	s.faults = nil
	s.mu.Unlock()
	s.cfg.Changes.Signal()

	var closing sync.WaitGroup
	for _, server := range all {
		closing.Go(func() {
			if err := server.Close(); !errors.Is(err, context.Canceled) {
				s.fail(err)
			}
		})
	}
	closing.Wait()
}
