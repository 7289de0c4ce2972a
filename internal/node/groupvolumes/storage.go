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

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/capacity"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/raft/replica"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// retryEvery is how soon it is tried again to open a volume.
const retryEvery = 2 * time.Second

// storage is the folder of one group's volumes, from when it is opened here to when it is closed.
type storage struct {
	cfg    *Config
	group  string
	epoch  uint64
	log    *slog.Logger
	folder datadir.Folder
	disk   capacity.Disk
	caches *volumeserver.Caches
	ticks  replica.Ticks
	users  *wait.Users
	work   sync.WaitGroup

	jobs    chan func() // for the goroutine that opens and closes volumes
	leaving sync.Mutex  // held while a volume leaves the storage

	ctx     context.Context // ends when it is to be closed
	stop    context.CancelFunc
	opened  atomic.Bool // the volumes that could be opened have begun to serve
	closed  chan struct{}
	failure atomic.Pointer[error]
	// pulse and closing are when these began, while they last.
	pulse, closing atomic.Pointer[time.Time]

	mu      sync.Mutex
	servers map[uint32]*volumeserver.Server
	broken  map[uint32]error // why volumes could not be opened
	faults  []api.Fault      // of folders that no volume has
}

func newStorage(ctx context.Context, cfg *Config, group string, o api.StorageOrder) *storage {
	s := &storage{
		cfg: cfg, group: group, epoch: o.Epoch, log: cfg.Log.With("group", group), users: wait.NewUsers(), closed: make(chan struct{}),
		servers: map[uint32]*volumeserver.Server{}, broken: map[uint32]error{}, jobs: make(chan func()),
	}
	s.folder.Path, s.folder.Log = o.Folder, s.log
	s.disk.Data, s.disk.Log, s.disk.TidyLogs = o.Folder, s.log, s.tidyLogs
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

// fail gives the storage up, unless err is nil.
func (s *storage) fail(err error) {
	if err != nil && s.failure.CompareAndSwap(nil, &err) {
		s.log.Error("this node gives up the storage of a group", "err", err)
		s.stop()
	}
}

// ofStorage reports whether a replica's failure is one of the storage, rather than of its volume.
func ofStorage(err error) bool {
	return volumeserver.DiskFailed(err) || errors.Is(err, replica.ErrNotDurable) && !vfs.Exhausted(err)
}

// replicaFailed gives up the storage if it is at fault. Otherwise only that volume stops: it would
// fail on the next node, too.
func (s *storage) replicaFailed(err error) {
	if ofStorage(err) {
		s.fail(err)
	}
	s.cfg.Changes.Signal() // for stopFailed
}

// stopFailed closes the volumes that have failed; reconcile opens them again later.
func (s *storage) stopFailed() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, server := range s.servers {
		if err := server.Raft().Failure(); err != nil && !ofStorage(err) {
			delete(s.servers, id)
			s.broken[id] = volumeserver.Stop(server, err, s.log.With("volume", server.Name()), s.work.Go)
		}
	}
}

func (s *storage) allServers() []*volumeserver.Server {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.servers))
}

func (s *storage) server(id uint32) (*volumeserver.Server, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.servers[id], s.broken[id]
}

func (s *storage) tidyLogs() {
	for _, server := range s.allServers() {
		server.TidyLog()
	}
}

// run serves the volumes until the storage is to be closed.
func (s *storage) run() {
	defer s.cfg.Changes.Signal()
	defer close(s.closed)
	defer s.stop()
	// The cluster's leader has told the machine, and this node may not have heard yet. An older
	// state would take a volume that has begun for a new one.
	s.await(func(g *cluster.FailoverGroup) bool { return g != nil && g.Epoch >= s.epoch })
	if state := s.cfg.Host.State(); s.ctx.Err() != nil || s.lost(state.FailoverGroup(s.group)) {
		return
	}
	unlock, err := s.claim()
	if err != nil {
		s.fail(err)
		return
	}
	defer unlock()
	s.caches = volumeserver.NewCaches(s.cfg.CacheBytes)
	s.work.Go(s.leaveAtEnd)
	s.work.Go(s.feelPulse)
	s.follow()
	s.close()
	s.closing.Store(nil)
}

// lost reports whether the group is not this node's any more.
func (s *storage) lost(g *cluster.FailoverGroup) bool {
	return g == nil || g.Epoch != s.epoch || g.Holder != s.cfg.Self
}

// await waits until the group is so, or the storage is to be closed.
func (s *storage) await(is func(g *cluster.FailoverGroup) bool) {
	for s.ctx.Err() == nil {
		changed := s.cfg.Changes.Next()
		if is(s.cfg.Host.State().FailoverGroup(s.group)) {
			return
		}
		select {
		case <-changed:
		case <-s.ctx.Done():
		}
	}
}

// leaveAtEnd gives up addresses and clients when it is time, whatever the disk keeps run doing.
func (s *storage) leaveAtEnd() {
	s.await(s.lost)
	s.stop()
	began := time.Now()
	s.closing.Store(&began)
	for _, server := range s.allServers() {
		server.Leave()
	}
}

// follow keeps the volumes as the cluster's state says.
func (s *storage) follow() {
	t := time.NewTicker(retryEvery)
	defer t.Stop()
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
		case <-t.C:
			seen = nil
			if err := s.disk.KeepBallast(); err != nil {
				s.log.Info("it is tried again", "err", err)
			}
		}
	}
}

func (s *storage) reconcile(state *cluster.State) {
	faults := s.dropDeleted(state)
	broken := map[uint32]error{}
	for i := range state.Volumes {
		v := &state.Volumes[i]
		if v.Spec.Group != s.group || s.ctx.Err() != nil {
			continue
		}
		server, failed := s.server(v.ID)
		if server != nil {
			server.Configure(v)
		} else if err := s.open(v, failed); err != nil && s.ctx.Err() == nil {
			broken[v.ID] = err
			if failed == nil || failed.Error() != err.Error() {
				s.log.Error("a volume cannot be opened", "volume", v.Spec.Name, "err", err)
			}
		}
	}
	s.mu.Lock()
	s.broken, s.faults = broken, faults
	s.mu.Unlock()
	if !s.opened.Load() && len(s.allServers()) == 0 {
		s.fail(hopeless(state, broken))
	}
}

// hopeless says why another node should try, where this one could open none of the volumes. A disk
// that is full is so everywhere, and has to stay mounted for somebody to make room.
func hopeless(state *cluster.State, broken map[uint32]error) error {
	for _, id := range slices.Sorted(maps.Keys(broken)) {
		if v := state.VolumeByID(id); v.Begun && !capacity.IsFull(broken[id]) && !vfs.Exhausted(broken[id]) && !volumeserver.Pausing(broken[id]) && !errors.Is(broken[id], errNotBegun) {
			return fmt.Errorf("volume %s: %w", v.Spec.Name, broken[id])
		}
	}
	return nil
}

// noteOpened lets the group go on with its list when clients are served.
func (s *storage) noteOpened() {
	if !s.opened.Load() && !slices.ContainsFunc(s.allServers(), func(v *volumeserver.Server) bool { return !v.IsServing() }) {
		s.opened.Store(true)
		s.cfg.Changes.Signal()
	}
}

// close closes every file that this process has on the storage.
func (s *storage) close() {
	s.users.End(api.Errorf(http.StatusServiceUnavailable, "group %s leaves this node: try again when it runs", s.group))
	s.work.Wait()
	all := s.allServers()
	s.mu.Lock()
	clear(s.servers)
	clear(s.broken)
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
