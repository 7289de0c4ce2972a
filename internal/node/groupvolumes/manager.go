// Package groupvolumes serves the volumes that are stored on a failover group's storage, while the
// group runs on this node.
//
// Each of these volumes is a single-member Raft group whose log and state are on the group's
// storage. The node that acquires the storage labels the files with its own number and resumes as
// it would after a restart, so clients keep their sessions, opens and locks. The failover group
// ensures that only one node does this at a time.
//
// Package grouprunner mounts the storage and decides when to open and close it. Each group's
// storage has its own goroutine, caches and ticks, and this package never holds a lock during disk
// I/O. A hang therefore blocks nothing else, and a storage failure stops the group on this node
// without stopping the node.
package groupvolumes

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/atrest"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume"
)

// Config configures a Manager.
type Config struct {
	Self uint64 // this node's number
	Host volumeserver.Host
	// Changes is signaled when the cluster state or this node's activity changes.
	Changes *wait.Changes
	// Server returns the server configuration for a volume. The disk-related fields are overridden.
	Server func(v *cluster.Volume) *volumeserver.Config
	Data   *datadir.Dir // this node's data directory
	// Device finds the storage of a group's directory.
	Device func(group, dir string) atrest.Disk
	// NewEpoch returns a new epoch for a volume whose state may be missing changes that clients
	// have seen.
	NewEpoch   func(takeOver bool) volume.Epoch
	CacheBytes int64 // per storage
	Log        *slog.Logger
}

// Manager manages the storage of all groups on one node.
type Manager struct {
	cfg Config
	ctx context.Context // canceled when the node stops

	mu          sync.Mutex
	storages    map[string]*storage      // each group's latest storage, open or closed
	lastOrderAt map[string]time.Duration // time of each group's newest order
}

// New returns a Manager that closes everything when ctx is done.
func New(ctx context.Context, c Config) *Manager {
	return &Manager{cfg: c, ctx: ctx, storages: map[string]*storage{}, lastOrderAt: map[string]time.Duration{}}
}

// orderTimeout is how long Order waits for an order to complete before it responds.
const orderTimeout = time.Second

// Order opens or closes a group's storage and reports the progress. It is idempotent.
func (k *Manager) Order(ctx context.Context, group string, o api.StorageOrder) api.StorageStatus {
	status := api.StorageStatus{State: api.StorageClosed, UID: os.Geteuid(), GID: os.Getegid()}
	s := k.startOrder(group, o)
	if s == nil {
		return status
	}
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	for {
		changed := k.cfg.Changes.Next()
		status.State, status.StalledFor = s.state(), s.blockedFor()
		if err := s.failure.Load(); err != nil && s.epoch == o.Epoch {
			status.Problem = (*err).Error()
		}
		if o.Want == "" || status.State == o.Want || status.State == api.StorageClosed {
			return status
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return status
		}
	}
}

// startOrder starts executing an order. It returns the group's storage, or nil if the group never
// had one.
func (k *Manager) startOrder(group string, o api.StorageOrder) *storage {
	k.mu.Lock()
	defer k.mu.Unlock()
	s := k.storages[group]
	if o.Want == "" || o.At < k.lastOrderAt[group] {
		return s
	}
	k.lastOrderAt[group] = o.At
	switch {
	case s != nil && s.state() != api.StorageClosed:
		if o.Want == api.StorageClosed || o.Epoch != s.epoch {
			s.stop()
		}
	case o.Want != api.StorageOpen, k.ctx.Err() != nil:
	case s != nil && s.epoch == o.Epoch && s.failure.Load() != nil:
		// After a failed sync, the contents of the page cache are unknown until the storage is
		// remounted.
	default:
		s = newStorage(k.ctx, &k.cfg, group, o)
		k.storages[group] = s
		go s.run() // Manager.Wait waits for this goroutine
	}
	return s
}

func (k *Manager) all() []*storage {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Collect(maps.Values(k.storages))
}

// Wait waits until all storage is closed. Call it after the context passed to New is done.
func (k *Manager) Wait() {
	for _, s := range k.all() {
		<-s.closed
	}
}

// Servers returns the servers of all volumes that are open on this node.
func (k *Manager) Servers() []*volumeserver.Server {
	var all []*volumeserver.Server
	for _, s := range k.all() {
		all = append(all, s.allServers()...)
	}
	return all
}

// Server returns a volume's server. If there is none, it returns the error from the last attempt to
// open the volume, if any.
func (k *Manager) Server(volume uint32) (*volumeserver.Server, error) {
	for _, s := range k.all() {
		if server, err := s.server(volume); server != nil || err != nil {
			return server, err
		}
	}
	return nil, nil
}

// Encrypted returns the config.Encrypted value of the storage that a group last had on this node.
func (k *Manager) Encrypted(group string) string {
	k.mu.Lock()
	defer k.mu.Unlock()
	if s := k.storages[group]; s != nil && s.device.Load() != nil {
		return s.device.Load().Encrypted()
	}
	return config.EncryptedUnknown
}

// Use calls f with the directory of a group's volumes. The storage stays open until f returns, so f
// must return promptly once its context is done.
func (k *Manager) Use(ctx context.Context, group string, f func(ctx context.Context, dir *datadir.Dir) error) error {
	for _, s := range k.all() {
		if s.group == group && s.state() == api.StorageOpen {
			return s.users.Do(ctx, func(ctx context.Context) error { return f(ctx, &s.dir) })
		}
	}
	return api.Errorf(http.StatusConflict, "this node has no volume directory for group %s: run this on the node where the group is running (`holdfast group list`)", group)
}

// Faults reports directories on open storage that belong to no volume. node is this node's name.
func (k *Manager) Faults(node string) (all []api.Fault) {
	for _, s := range k.all() {
		s.mu.Lock()
		for _, f := range s.faults {
			f.Node = node
			all = append(all, f)
		}
		s.mu.Unlock()
	}
	slices.SortFunc(all, func(a, b api.Fault) int { return cmp.Compare(a.Detail, b.Detail) })
	return all
}
