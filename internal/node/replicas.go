package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clock"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/failover/pair"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/storage/vfs"
)

// group is this node's member of a volume's Raft group: either a replica with its server, or a
// witness.
type group interface {
	// Start starts the member.
	Start()
	// Configure applies a change to the volume's configuration.
	Configure(v *cluster.Volume)
	// HandOver transfers leadership away if this node is the leader.
	HandOver(ctx context.Context)
	// Close stops the member and leaves its files in place.
	Close() error
	// Raft returns this node's member of the volume's group.
	Raft() volumeserver.Member
	// LowPriority reports whether this node should have low election priority in the group.
	LowPriority() bool
}

// replicas holds this node's members of the volumes' Raft groups, and keeps them in line with the
// cluster state.
type replicas struct {
	id      *identity.Identity
	cluster *clustergroup.Member
	ledger  *ledger.Ledger
	disks   *disks
	clock   clock.Clock
	log     *slog.Logger
	ctx     context.Context // canceled when the node stops
	work    *sync.WaitGroup

	configure   func(*cluster.Volume, *dataDisk) *volumeserver.Config
	recordEvent func(event.Event)
	fail        func(error) // stops the node

	stateSaved time.Time // owned by match

	mu     sync.Mutex
	groups map[uint32]group // nil once the node is stopping
	// openErrors holds the error of each replica that failed to open, also for lack of space.
	openErrors map[uint32]error
}

// match opens the replicas that the state assigns to this node, and deletes the others.
func (rs *replicas) match(s *cluster.State) error {
	for i := range s.Volumes {
		v := &s.Volumes[i]
		if p, begun := rs.ledger.Get(uint64(v.ID)); !slices.Contains(v.ReplicaNodes(), rs.id.Node) || (begun && p.Generation != v.Generations[rs.id.Node]) {
			continue // either an earlier generation's replica must be removed first, or the cluster state is older than the replica
		}
		rs.closeIfOutOfSpace(v)
		rs.stopFailed(v)
		rs.recordOpenError(v, rs.ensureReplica(v))
	}
	return rs.saveAndDrop(s)
}

// manyExports is the number of exports from which saving the cluster state takes milliseconds.
const manyExports = 1000

// saveAndDrop saves the cluster state, and deletes the replicas that it does not assign to this
// node.
func (rs *replicas) saveAndDrop(s *cluster.State) error {
	exports := 0
	for i := range s.Volumes {
		exports += len(s.Volumes[i].Spec.Exports)
	}
	// In a series of changes, a large state is not saved after each. The log has them all.
	if exports >= manyExports && time.Since(rs.stateSaved) < reconcileRetry/2 && len(rs.unassignedVolumes(s)) == 0 {
		return nil
	}
	rs.stateSaved = time.Now()
	// Checkpoint before deleting anything, so that after a crash this node knows that it no longer
	// holds the replica.
	saved, err := rs.cluster.Checkpoint(rs.ctx)
	if err == nil && saved == 0 && len(rs.unassignedVolumes(s)) > 0 { // the disk is full, but the deletion will free space
		if err = rs.disks.data.space.DropStart(); err == nil {
			saved, err = rs.cluster.Checkpoint(rs.ctx)
		}
	}
	if err != nil {
		return err
	}
	if saved == 0 {
		return rs.emptyTrash() // the disk is full
	}
	return rs.dropUnassigned(s)
}

// isFatal reports whether the failure of a volume's replica must stop the process. In a pair, every
// disk fault is fatal, because the other node can continue alone only once this node is down.
func (rs *replicas) isFatal(d *dataDisk, err error) bool {
	if rs.cluster.State().IsPair() && (volumeserver.DiskFailed(err) || errors.Is(err, errDiskUnusable)) {
		return true
	}
	return d == rs.disks.data && volumeserver.SyncFailed(err)
}

// failed handles the failure of a volume's replica.
func (rs *replicas) failed(d *dataDisk, err error) {
	if rs.isFatal(d, err) {
		rs.fail(err)
		return
	}
	if d != rs.disks.data && breaksDisk(err) {
		rs.disks.fail(d, err)
	}
	rs.cluster.Changes.Signal() // triggers reconcile, which calls stopFailed
}

// stopFailed closes this node's replica of a volume if it has failed. ensureReplica reopens it
// later.
func (rs *replicas) stopFailed(v *cluster.Volume) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	g := rs.groups[v.ID]
	if g == nil {
		return
	}
	if err := g.Raft().Failure(); err != nil && !rs.isFatal(rs.disks.holding(g), err) {
		delete(rs.groups, v.ID)
		rs.openErrors[v.ID] = volumeserver.Stop(g, err, rs.log.With("volume", v.Spec.Name), rs.work.Go)
	}
}

// recordOpenError records why this node's replica of a volume failed to open, so that the failure
// does not affect other volumes. The open is retried later.
func (rs *replicas) recordOpenError(v *cluster.Volume, err error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	was := rs.openErrors[v.ID]
	delete(rs.openErrors, v.ID)
	if err == nil {
		return
	}
	rs.openErrors[v.ID] = err
	if was == nil || was.Error() != err.Error() {
		rs.log.Error("failed to open this node's replica of a volume; retrying", "volume", v.Spec.Name, "err", err)
	}
}

// ensureReplica starts this node's member of a volume, or passes it the new configuration if it is
// running.
func (rs *replicas) ensureReplica(v *cluster.Volume) error {
	rs.mu.Lock()
	g := rs.groups[v.ID]
	open := rs.groups != nil
	broken := rs.openErrors[v.ID]
	rs.mu.Unlock()
	switch {
	case !open:
		return nil
	case volumeserver.Pausing(broken):
		return broken
	case g != nil:
		g.Configure(v)
		return nil
	}
	_, begun := rs.ledger.Get(uint64(v.ID))
	g, err := rs.openGroup(v)
	if err != nil {
		return err
	}
	rs.mu.Lock()
	open = rs.groups != nil
	if open {
		rs.groups[v.ID] = g
	}
	rs.mu.Unlock()
	if !open {
		return g.Close()
	}
	g.Start()
	rs.disks.holding(g).stop(g) // the disk may have failed while the replica was being opened
	state := rs.cluster.State()
	// The first leader of a new volume is its home node, if that node is up.
	away := !begun && state.Home(v.Resource()) != rs.id.Node
	g.Raft().SetLowPriority(away || g.LowPriority())
	rs.log.Info("this node holds the volume", "volume", v.Spec.Name, "id", v.ID)
	rs.cluster.Changes.Signal()
	return nil
}

func (rs *replicas) openGroup(v *cluster.Volume) (group, error) {
	d, err := rs.disks.usable(rs.disks.nameFor(v))
	if err != nil {
		return nil, err
	}
	g, err := rs.openGroupOn(v, d)
	if d != rs.disks.data && breaksDisk(err) {
		rs.disks.fail(d, err)
	}
	return g, err
}

func (rs *replicas) openGroupOn(v *cluster.Volume, d *dataDisk) (group, error) {
	c := rs.configure(v, d)
	_, c.PreviousErr = rs.lookup(v.ID)
	c.Begin = func(f *volumeserver.ReplicaFiles) error {
		return errors.Join(rs.initRestored(v, f), rs.initFromFormer(v, f))
	}
	if durable.IsWitness(rs.id.Node) {
		return volumeserver.OpenWitness(rs.ctx, v, c)
	}
	if err := rs.checkSpaceToOpen(v, d, c.SegmentBytes); err != nil {
		return nil, err
	}
	if err := errors.Join(rs.fetchRestored(v, d, c.Dir), rs.fetchFormer(v, d, c.Dir)); err != nil {
		return nil, err
	}
	return volumeserver.Open(rs.ctx, v, c)
}

// unassignedVolumes returns the IDs of the volumes that have a replica on this node but are no
// longer assigned to it.
func (rs *replicas) unassignedVolumes(s *cluster.State) (ids []uint32) {
	index := rs.cluster.Applied()
	for _, id := range rs.ledger.List() {
		p, _ := rs.ledger.Get(id)
		if id == cluster.OwnGroup || index < p.Since {
			continue // the state predates this node's membership in the group
		}
		v := s.VolumeByID(uint32(id))
		if v == nil || !slices.Contains(v.ReplicaNodes(), rs.id.Node) || v.Generations[rs.id.Node] != p.Generation {
			ids = append(ids, uint32(id))
		}
	}
	return ids
}

// dropUnassigned stops the replicas that the state does not assign to this node, and deletes their
// files.
func (rs *replicas) dropUnassigned(s *cluster.State) error {
	for _, id := range rs.unassignedVolumes(s) {
		if err := rs.drop(id, whyKept(s, s.VolumeByID(id), id, rs.id.Node)); err != nil {
			return fmt.Errorf("drop this node's replica of volume %d: %w", id, err)
		}
	}
	return rs.emptyTrash()
}

// drop stops this node's replica of a volume and deletes it, unless there is a reason to preserve
// the files.
func (rs *replicas) drop(id uint32, kept keepReason) error {
	rs.mu.Lock()
	g := rs.groups[id]
	open := rs.groups != nil
	broken := rs.openErrors[id]
	delete(rs.groups, id)
	delete(rs.openErrors, id)
	rs.mu.Unlock()
	if !open {
		return nil
	}
	if stopped, ok := errors.AsType[*volumeserver.StoppedError](broken); ok {
		select {
		case <-stopped.Closed():
		case <-time.After(closeTimeout): // the stopped replica no longer writes anything, so it is safe to proceed
		}
	}
	s, isCopy := g.(*volumeserver.Server)
	if isCopy && !kept.last && (s.Volume().Applied() == 0 || s.Completeness().Problem != "") {
		kept = keepReason{} // the replica is unusable
	}
	if g != nil {
		if err := g.Close(); err != nil {
			rs.log.Warn("failed to close a replica that is being deleted", "id", id, "err", err)
		}
	}
	// The ledger entry stays while the disk is out of use, so that the files are removed when it
	// returns. A disk that is no longer configured is not expected back.
	entry, _ := rs.ledger.Get(uint64(id))
	if d := rs.disks.named(entry.Disk); d != nil {
		rs.disks.checkMounted(d)
		if d.failed() != nil {
			return nil
		}
		if err := rs.removeFiles(d, id, kept); err != nil {
			return rs.disks.contain(d, err)
		}
	}
	defer rs.cluster.Changes.Signal() // housekeeping may need to report the drop
	return rs.ledger.Remove(uint64(id))
}

// removeFiles releases, sets aside or deletes the files of a closed replica.
func (rs *replicas) removeFiles(d *dataDisk, id uint32, kept keepReason) error {
	dir, name, err := d.dir.FindVolume(id)
	if err != nil || dir == "" {
		return err
	}
	released, err := d.dir.Release(dir)
	switch {
	case released || err != nil:
	case kept.why != "":
		err = rs.setAside(d, dir, cmp.Or(kept.volume, name), kept.why)
	default:
		err = d.dir.ToTrash(dir, filepath.Base(dir))
	}
	if err == nil {
		rs.log.Info("this node no longer holds the volume", "directory", filepath.Base(dir))
	}
	return err
}

// stopOn stops the replicas on a disk that has failed. It does not block.
func (rs *replicas) stopOn(d *dataDisk) {
	rs.work.Go(func() {
		for _, s := range rs.servers() {
			if rs.disks.holding(s) == d {
				d.stop(s)
			}
		}
		rs.cluster.Changes.Signal()
	})
}

// emptyTrash empties the trash of all disks in the background.
func (rs *replicas) emptyTrash() error {
	for _, d := range rs.disks.working() {
		if err := rs.disks.contain(d, d.dir.EmptyTrash(rs.ctx, rs.work.Go)); err != nil {
			return err
		}
	}
	return nil
}

// members returns this node's members of all Raft groups.
func (rs *replicas) members() map[uint32]pair.Member {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	all := map[uint32]pair.Member{cluster.OwnGroup: rs.cluster.Member()}
	for id, g := range rs.groups {
		all[id] = g.Raft()
	}
	return all
}

// lastCopies implements peerapi.OpCopies.
func (rs *replicas) lastCopies() []api.LastCopy {
	copies := []api.LastCopy{}
	for _, s := range rs.servers() {
		copies = append(copies, s.Completeness())
	}
	return copies
}

// exhaustionFaults reports that storage is waiting for file descriptors or memory, or that a volume
// failed to open for lack of them.
func (rs *replicas) exhaustionFaults() []api.Fault {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if vfs.Awaiting() || slices.ContainsFunc(slices.Collect(maps.Values(rs.openErrors)), vfs.Exhausted) {
		return []api.Fault{{Kind: api.FaultExhausted, Node: rs.id.Name}}
	}
	return nil
}

// all returns this node's members of all volumes.
func (rs *replicas) all() []group {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return slices.Collect(maps.Values(rs.groups))
}

// servers returns the volume replicas on this node's own disks.
func (rs *replicas) servers() []*volumeserver.Server {
	var all []*volumeserver.Server
	for _, g := range rs.all() {
		if s, ok := g.(*volumeserver.Server); ok {
			all = append(all, s)
		}
	}
	return all
}

// close closes all members permanently.
func (rs *replicas) close() error {
	rs.mu.Lock()
	groups := rs.groups
	rs.groups = nil // reconcile starts nothing from here on
	rs.mu.Unlock()
	// Release all addresses first, because the remaining steps wait for the disk.
	var leaving sync.WaitGroup
	for _, g := range groups {
		if s, ok := g.(*volumeserver.Server); ok {
			leaving.Go(s.Leave)
		}
	}
	leaving.Wait()
	var errs []error
	for _, g := range groups {
		// A replica that has just failed does not count as a node failure.
		if err := g.Close(); g.Raft().Failure() == nil || rs.isFatal(rs.disks.holding(g), err) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// lookup returns this node's member of a volume, or the error with which it failed to open.
func (rs *replicas) lookup(id uint32) (group, error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return rs.groups[id], rs.openErrors[id]
}
