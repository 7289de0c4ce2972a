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
	"holdfast/internal/raft/durable"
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
	// ServerConfig returns the server configuration for a volume. The disk-related fields are
	// overridden.
	ServerConfig func(v *cluster.Volume) *volumeserver.Config
	Data         *datadir.Dir // this node's data directory
	// TimeLog, if not nil, wraps the log of each volume to measure its writes.
	TimeLog func(durable.Log) durable.Log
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
func New(ctx context.Context, cfg Config) *Manager {
	return &Manager{cfg: cfg, ctx: ctx, storages: map[string]*storage{}, lastOrderAt: map[string]time.Duration{}}
}

// orderTimeout is how long Order waits for an order to complete before it responds.
const orderTimeout = time.Second

// Order opens or closes a group's storage and reports the progress. It is idempotent. It waits for
// the order to complete for orderTimeout at most, and the work goes on after that. An order without
// Want only asks for the status.
func (m *Manager) Order(ctx context.Context, group string, order api.StorageOrder) api.StorageStatus {
	status := api.StorageStatus{State: api.StorageClosed, UID: os.Geteuid(), GID: os.Getegid()}
	storage := m.startOrder(group, order)
	if storage == nil {
		return status
	}

	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()

	for {
		changed := m.cfg.Changes.Next()
		status.State = storage.state()
		status.StalledFor = storage.blockedFor()
		if err := storage.failure.Load(); err != nil && storage.groupEpoch == order.Epoch {
			status.Problem = (*err).Error()
		}
		onlyQuery := order.Want == ""
		settled := status.State == order.Want || status.State == api.StorageClosed
		if onlyQuery || settled {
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
func (m *Manager) startOrder(group string, order api.StorageOrder) *storage {
	m.mu.Lock()
	defer m.mu.Unlock()

	storage := m.storages[group]
	onlyQuery := order.Want == ""
	outdated := order.At < m.lastOrderAt[group]
	if onlyQuery || outdated {
		return storage
	}
	m.lastOrderAt[group] = order.At

	// Storage that is open for another assignment of the group (order.Epoch) must close first. A
	// repeated order then opens it anew.
	active := storage != nil && storage.state() != api.StorageClosed
	if active {
		mustClose := order.Want == api.StorageClosed || order.Epoch != storage.groupEpoch
		if mustClose {
			storage.stop()
		}
		return storage
	}

	nodeStopping := m.ctx.Err() != nil
	if order.Want != api.StorageOpen || nodeStopping {
		return storage
	}
	failedInThisEpoch := storage != nil && storage.groupEpoch == order.Epoch && storage.failure.Load() != nil
	if failedInThisEpoch {
		// After a failed sync, the contents of the page cache are unknown until the storage is
		// remounted.
		return storage
	}

	storage = newStorage(m.ctx, &m.cfg, group, order)
	m.storages[group] = storage
	go storage.run() // Manager.Wait waits for this goroutine
	return storage
}

func (m *Manager) all() []*storage {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Collect(maps.Values(m.storages))
}

// Wait waits until all storage is closed. Call it after the context passed to New is done.
func (m *Manager) Wait() {
	for _, storage := range m.all() {
		<-storage.closed
	}
}

// Servers returns the servers of all volumes that are open on this node.
func (m *Manager) Servers() []*volumeserver.Server {
	var all []*volumeserver.Server
	for _, storage := range m.all() {
		all = append(all, storage.allServers()...)
	}
	return all
}

// Server returns a volume's server. If there is none, it returns the error from the last attempt to
// open the volume, if any.
func (m *Manager) Server(volume uint32) (*volumeserver.Server, error) {
	for _, storage := range m.all() {
		if server, err := storage.server(volume); server != nil || err != nil {
			return server, err
		}
	}
	return nil, nil
}

// Encrypted returns the config.Encrypted value of the storage that a group last had on this node.
func (m *Manager) Encrypted(group string) string {
	m.mu.Lock()
	defer m.mu.Unlock()

	if storage := m.storages[group]; storage != nil && storage.device.Load() != nil {
		return storage.device.Load().Encryption()
	}
	return config.EncryptedUnknown
}

// Use calls f with the directory of a group's volumes. The storage stays open until f returns, so f
// must return promptly once its context is done.
func (m *Manager) Use(ctx context.Context, group string, f func(ctx context.Context, dir *datadir.Dir) error) error {
	for _, storage := range m.all() {
		if storage.group == group && storage.state() == api.StorageOpen {
			return storage.users.Do(ctx, func(ctx context.Context) error { return f(ctx, &storage.dir) })
		}
	}
	return api.Errorf(http.StatusConflict,
		"this node has no volume directory for group %s: run this on the node where the group is running "+
			"(`holdfast group list`)", group)
}

// Faults reports directories on open storage that belong to no volume. node is this node's name.
func (m *Manager) Faults(node string) (all []api.Fault) {
	for _, storage := range m.all() {
		storage.mu.Lock()
		for _, fault := range storage.faults {
			fault.Node = node
			all = append(all, fault)
		}
		storage.mu.Unlock()
	}

	slices.SortFunc(all, func(a, b api.Fault) int { return cmp.Compare(a.Detail, b.Detail) })
	return all
}
