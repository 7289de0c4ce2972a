// Package groupvolumes serves the volumes that are on the storage of failover groups, while this
// node has those groups.
//
// Such a volume is a raft group with one member, whose log and state are on that storage. The node
// that gets the storage puts its own number on the files, and goes on as after a restart. So
// clients keep their sessions, opens and locks. That no two nodes do so at a time is the failover
// group's business.
//
// Whoever mounts the storage (package grouprunner) says when to open and to close it. Each storage
// has a goroutine, caches and ticks of its own, and nothing here holds a lock while it uses a disk.
// So storage that hangs holds up nothing else, and storage that fails ends its group on this node,
// but not the node.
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

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume"
)

// Config is what a Keeper works with.
type Config struct {
	Self uint64 // this node's number
	Host volumeserver.Host
	// Changes are signalled when the cluster's state has changed, or what this node does.
	Changes *wait.Changes
	// Server says what the server of a volume works with. What concerns the disk is replaced.
	Server func(v *cluster.Volume) *volumeserver.Config
	Data   *datadir.Folder // the node's own
	// NewLife is how a volume goes on whose state may lack what clients know of.
	NewLife    func(takeOver bool) volume.Life
	CacheBytes int64 // of each storage
	Log        *slog.Logger
}

// Keeper has the storage of all groups at one node.
type Keeper struct {
	cfg Config
	ctx context.Context // ends with the node

	mu       sync.Mutex
	storages map[string]*storage      // the last one of each group, closed or not
	ordered  map[string]time.Duration // when the newest order for each was given
}

// New returns a Keeper that closes everything when ctx ends.
func New(ctx context.Context, c Config) *Keeper {
	return &Keeper{cfg: c, ctx: ctx, storages: map[string]*storage{}, ordered: map[string]time.Duration{}}
}

// orderPatience is how long the answer to an order waits for it to be carried out.
const orderPatience = time.Second

// Order opens or closes the storage of a group, and says how far that is. It can be repeated.
func (k *Keeper) Order(ctx context.Context, group string, o api.StorageOrder) api.StorageStatus {
	status := api.StorageStatus{State: api.StorageClosed, UID: os.Geteuid(), GID: os.Getegid()}
	s := k.take(group, o)
	if s == nil {
		return status
	}
	ctx, cancel := context.WithTimeout(ctx, orderPatience)
	defer cancel()
	for {
		changed := k.cfg.Changes.Next()
		status.State, status.Stands = s.state(), s.stands()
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

// take begins what an order asks for, and returns the group's storage; nil if there never was one.
func (k *Keeper) take(group string, o api.StorageOrder) *storage {
	k.mu.Lock()
	defer k.mu.Unlock()
	s := k.storages[group]
	if o.Want == "" || o.At < k.ordered[group] {
		return s
	}
	k.ordered[group] = o.At
	switch {
	case s != nil && s.state() != api.StorageClosed:
		if o.Want == api.StorageClosed || o.Epoch != s.epoch {
			s.stop()
		}
	case o.Want != api.StorageOpen, k.ctx.Err() != nil:
	case s != nil && s.epoch == o.Epoch && s.failure.Load() != nil:
		// After a failed sync nobody knows what the page cache holds, until it is mounted anew.
	default:
		s = newStorage(k.ctx, &k.cfg, group, o)
		k.storages[group] = s
		go s.run() // Wait waits for it
	}
	return s
}

func (k *Keeper) all() []*storage {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Collect(maps.Values(k.storages))
}

// Wait waits until all is closed, after the end of what New was given.
func (k *Keeper) Wait() {
	for _, s := range k.all() {
		<-s.closed
	}
}

// Servers returns those of all volumes that are open here.
func (k *Keeper) Servers() []*volumeserver.Server {
	var all []*volumeserver.Server
	for _, s := range k.all() {
		all = append(all, s.allServers()...)
	}
	return all
}

// Server returns that of a volume. Without one, the error is why it could not be opened, if that
// was tried.
func (k *Keeper) Server(volume uint32) (*volumeserver.Server, error) {
	for _, s := range k.all() {
		if server, err := s.server(volume); server != nil || err != nil {
			return server, err
		}
	}
	return nil, nil
}

// Use calls f with the folder of a group's volumes. The storage is not closed before f returns,
// which it must do soon after its context has ended.
func (k *Keeper) Use(ctx context.Context, group string, f func(ctx context.Context, folder *datadir.Folder) error) error {
	for _, s := range k.all() {
		if s.group == group && s.state() == api.StorageOpen {
			return s.users.Do(ctx, func(ctx context.Context) error { return f(ctx, &s.folder) })
		}
	}
	return api.Errorf(http.StatusConflict, "this node has no folder for volumes of a group %s: run this on the node where that group runs (`holdfast group list`)", group)
}

// Faults tell of folders that no volume has, on the storage that is open here. node is our name.
func (k *Keeper) Faults(node string) (all []api.Fault) {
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
