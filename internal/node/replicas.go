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
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/failover/pair"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/storage/vfs"
)

// group is this node's member of a volume's Raft group: either a replica with its server, or a
// witness.
type group interface {
	// Start starts the member.
	Start()
	// Configure is called when the cluster state may have changed.
	Configure()
	// HandOver transfers leadership away if this node is the leader. why is the reported cause.
	HandOver(ctx context.Context, why string)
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

	serverConfig func(*cluster.Volume, *dataDisk) *volumeserver.Config
	recordEvent  func(event.Event)
	connected    func(node uint64) bool
	fail         func(error) // stops the node

	// reconciling is held by replicas.reconcile, and while a disk is taken away. It guards the next
	// two fields.
	reconciling  wait.Mutex
	stateSavedAt time.Time
	halted       bool // the node has failed, and no replica may be opened

	moveTurn chan struct{} // holds a value while a move is copying

	mu     sync.Mutex
	groups map[uint32]group // nil once the node is stopping
	// openErrors holds the error of each replica that failed to open, also for lack of space.
	openErrors map[uint32]error

	// Only replicas.reconcile changes the following fields, so it reads them without the lock.
	moves        map[uint32]*replicaMove
	moveRefusals map[uint32]string // why a replica is not on its disk, or does not use its fast part
	unusedFast   []string          // see unusedFastParts
}

// isClosedLocked reports whether close has begun, because the node is stopping. rs.mu must be held.
func (rs *replicas) isClosedLocked() bool { return rs.groups == nil }

// reconcile opens the replicas that the state assigns to this node, and deletes the others.
//
// index must be that of the last entry in this very state. After a crash, the saved state can be
// older than a replica, and only the index tells such a replica from that of a deleted volume.
func (rs *replicas) reconcile(state *cluster.State, index uint64) error {
	rs.reconciling.Lock()
	defer rs.reconciling.Unlock()

	var assigned []*cluster.Volume
	for i := range state.Volumes {
		vol := &state.Volumes[i]
		entry, inLedger := rs.ledger.Get(uint64(vol.ID))
		if !slices.Contains(vol.ReplicaNodes(), rs.id.Node) {
			continue
		}
		if inLedger && entry.Generation != vol.Generations[rs.id.Node] {
			// Either an earlier generation's replica must be removed first, or the cluster state is
			// older than the replica.
			continue
		}

		rs.closeIfOutOfSpace(vol)
		rs.stopFailed(vol)
		err := rs.ensureReplica(vol)
		rs.recordOpenError(vol, err)
		assigned = append(assigned, vol)
	}

	rs.forgetOpenErrors(assigned)
	rs.reconcileMoves(state, assigned)
	return rs.saveAndDrop(state, index)
}

// manyExports is the number of exports from which saving the cluster state takes milliseconds.
const manyExports = 1000

// saveAndDrop saves the cluster state, and deletes the replicas that it does not assign to this
// node. index is the log index of the last entry in state.
func (rs *replicas) saveAndDrop(state *cluster.State, index uint64) error {
	exports := 0
	for i := range state.Volumes {
		exports += len(state.Volumes[i].Spec.Exports)
	}

	// In a series of changes, a large state is not saved after each. The log has them all.
	savedRecently := time.Since(rs.stateSavedAt) < ReconcileRetry/2
	mayPostpone := exports >= manyExports && savedRecently
	if mayPostpone && len(rs.unassignedVolumes(state, index)) == 0 {
		return nil
	}
	rs.stateSavedAt = time.Now()

	// Checkpoint before deleting anything, so that after a crash this node knows that it no longer
	// holds the replica. The index is 0 if the disk is too full for the checkpoint.
	savedIndex, err := rs.cluster.Checkpoint(rs.ctx)
	if err != nil {
		return err
	}
	diskFull := savedIndex == 0
	if diskFull && len(rs.unassignedVolumes(state, index)) > 0 {
		// The space reserved for the next start may be used, because the deletion will free more.
		if err := rs.disks.data.space.DropStartBallast(); err != nil {
			return err
		}
		if savedIndex, err = rs.cluster.Checkpoint(rs.ctx); err != nil {
			return err
		}
		diskFull = savedIndex == 0
	}

	if diskFull {
		return rs.emptyTrash()
	}
	return rs.dropUnassigned(state, index)
}

// isFatal reports whether the failure of a volume's replica must stop the process.
func (rs *replicas) isFatal(disk *dataDisk, err error) bool {
	// A partner of an earlier release continues alone only once this whole node is down.
	state := rs.cluster.State()
	diskFault := volumeserver.DiskFailed(err) || errors.Is(err, errDiskUnusable)
	if diskFault && state.IsPair() && state.Version < clusterversion.LeavingVolumes {
		return true
	}

	// A failed sync leaves the whole disk in an unknown state, and the node cannot run without its
	// data directory.
	return disk == rs.disks.data && volumeserver.SyncFailed(err)
}

// handleFailure handles the failure of a volume's replica. It stops the node if the failure is
// fatal, and takes a named disk out of use if the failure concerns the whole disk. Otherwise only
// the replica stops.
func (rs *replicas) handleFailure(disk *dataDisk, err error) {
	if rs.isFatal(disk, err) {
		rs.fail(err)
		return
	}

	if disk != rs.disks.data && breaksDisk(err) {
		rs.disks.fail(disk, err)
	}
	rs.cluster.Changes.Signal() // triggers reconcile, which calls stopFailed
}

// stopFailed closes this node's replica of a volume if it has failed. ensureReplica reopens it
// later.
func (rs *replicas) stopFailed(vol *cluster.Volume) {
	rs.mu.Lock()
	defer rs.mu.Unlock()

	member := rs.groups[vol.ID]
	if member == nil {
		return
	}

	// A replica with a fatal failure is left as it is, because the process is about to exit.
	if err := member.Raft().Failure(); err != nil && !rs.isFatal(rs.disks.causing(member, err), err) {
		delete(rs.groups, vol.ID)
		rs.openErrors[vol.ID] = volumeserver.Stop(member, err, rs.log.With("volume", vol.Spec.Name), rs.work.Go)
	}
}

// recordOpenError records why this node's replica of a volume failed to open, so that the failure
// does not affect other volumes. The open is retried later. A nil err clears the record. An error
// is logged only if it differs from the previous one.
func (rs *replicas) recordOpenError(vol *cluster.Volume, err error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()

	previous := rs.openErrors[vol.ID]
	delete(rs.openErrors, vol.ID)
	if err == nil {
		return
	}

	rs.openErrors[vol.ID] = err
	if previous == nil || previous.Error() != err.Error() {
		rs.log.Error("failed to open this node's replica of a volume; retrying", "volume", vol.Spec.Name, "err", err)
	}
}

// forgetOpenErrors forgets the errors of replicas that were never created, and are no longer
// assigned to this node. Those of all other replicas end with drop.
func (rs *replicas) forgetOpenErrors(assigned []*cluster.Volume) {
	// The ledger may be waiting for its disk, so it is read before the lock is taken.
	relevant := rs.ledger.List()
	for _, vol := range assigned {
		relevant = append(relevant, uint64(vol.ID))
	}

	rs.mu.Lock()
	defer rs.mu.Unlock()
	maps.DeleteFunc(rs.openErrors, func(id uint32, _ error) bool { return !slices.Contains(relevant, uint64(id)) })
}

// ensureReplica starts this node's member of a volume, or passes it the new configuration if it is
// running.
func (rs *replicas) ensureReplica(vol *cluster.Volume) error {
	rs.mu.Lock()
	member := rs.groups[vol.ID]
	stopping := rs.isClosedLocked()
	openErr := rs.openErrors[vol.ID]
	rs.mu.Unlock()

	switch {
	case stopping || rs.halted:
		return nil
	case volumeserver.TooSoonToReopen(openErr):
		return openErr // the replica has failed recently, and must not be reopened yet
	case member != nil:
		member.Configure()
		return nil
	case rs.staysClosedToMove(vol):
		return openErr
	}

	// Opening adds the ledger entry, so whether the replica is new must be read first.
	_, inLedger := rs.ledger.Get(uint64(vol.ID))
	member, err := rs.openGroup(vol)
	if err != nil {
		return err
	}

	// The node may have begun to stop while the lock was not held.
	rs.mu.Lock()
	stopping = rs.isClosedLocked()
	if !stopping {
		rs.groups[vol.ID] = member
	}
	rs.mu.Unlock()
	if stopping {
		return member.Close()
	}

	member.Start()
	// The disk may have failed while the replica was being opened.
	rs.disks.holding(member).stopIfFailed(member)
	if fast := rs.disks.fastHolding(member); fast != nil {
		fast.stopIfFailed(member)
	}

	state := rs.cluster.State()
	// The first leader of a new volume is its home node, if that node is up.
	yieldsToHome := !inLedger && state.InitialLeader(vol.Resource()) != rs.id.Node
	member.Raft().SetLowPriority(yieldsToHome || member.LowPriority())

	rs.log.Info("this node holds the volume", "volume", vol.Spec.Name, "id", vol.ID)
	rs.cluster.Changes.Signal()
	return nil
}

// openGroup opens this node's member of a volume. A named disk that turns out to be broken is taken
// out of use.
func (rs *replicas) openGroup(vol *cluster.Volume) (group, error) {
	disk, err := rs.disks.usable(rs.diskOf(vol))
	if err != nil {
		return nil, err
	}

	member, err := rs.openGroupOn(vol, disk)
	if !breaksDisk(err) {
		return member, err
	}

	fast, _ := rs.disks.fastOf(disk.dir.Volume(vol.Spec.Name, vol.ID)) // if that fails, so has disk
	if broken := blame(disk, fast, err); broken != rs.disks.data {
		rs.disks.fail(broken, err)
	}
	return member, err
}

// openGroupOn opens a witness or a replica on a usable disk. The initial files of a restored or
// recovered volume are moved into place first.
func (rs *replicas) openGroupOn(vol *cluster.Volume, disk *dataDisk) (group, error) {
	cfg := rs.serverConfig(vol, disk)
	_, cfg.PreviousErr = rs.lookup(vol.ID)
	cfg.Begin = func(files *volumeserver.ReplicaFiles) error {
		// Each of these does nothing unless the volume is being restored or recovered here.
		restoredErr := rs.initRestored(vol, files)
		formerErr := rs.initFromFormer(vol, files)
		return errors.Join(restoredErr, formerErr)
	}
	if durable.IsWitness(rs.id.Node) {
		return volumeserver.OpenWitness(rs.ctx, vol, cfg)
	}

	// This comes first, because the former group's member must stop even if there is no space for
	// the new one.
	if err := rs.moveFormer(vol, disk, cfg.Dir); err != nil {
		return nil, err
	}

	fast, err := rs.prepareFast(vol, disk, cfg.Dir)
	if err != nil {
		return nil, err
	}
	if fast != nil {
		if _, err := fast.space.SpaceToOpen(); err != nil {
			return nil, fmt.Errorf("the fast part in %s: %w", fast.dir.Path, err)
		}
		cfg.Fast = &fast.space
		cfg.Fail = func(err error) { rs.handleFailure(blame(disk, fast, err), err) }
	}

	if err := rs.checkSpaceToOpen(vol, disk, cfg.SegmentBytes); err != nil {
		return nil, err
	}
	if err := rs.moveRestored(vol, disk, cfg.Dir); err != nil {
		return nil, err
	}

	server, err := volumeserver.Open(rs.ctx, vol, cfg)
	if move := rs.moves[vol.ID]; move != nil && move.whole && move.copying.Load() {
		move.reopened = true
	}
	if err != nil {
		return nil, err
	}
	if err := fastpart.DropLeftovers(cfg.Dir, disk.dir); err != nil {
		rs.log.Warn("failed to delete the files of an unfinished move", "volume", vol.Spec.Name, "err", err)
	}
	return server, nil
}

// unassignedVolumes returns the IDs of the volumes that have a replica on this node but are no
// longer assigned to it. index is the log index of the last entry in state.
func (rs *replicas) unassignedVolumes(state *cluster.State, index uint64) (ids []uint32) {
	for _, id := range rs.ledger.List() {
		entry, _ := rs.ledger.Get(id)
		if id == cluster.OwnGroup {
			continue // the cluster's Raft group is not a volume
		}
		if index < entry.Since {
			continue // the state predates this node's membership in the group
		}
		if rs.neededForRecovery(state, uint32(id)) {
			continue
		}

		// A replica of an earlier generation must go even if the node has been assigned a new one.
		vol := state.VolumeByID(uint32(id))
		assigned := vol != nil && slices.Contains(vol.ReplicaNodes(), rs.id.Node)
		current := assigned && vol.Generations[rs.id.Node] == entry.Generation
		if !current {
			ids = append(ids, uint32(id))
		}
	}
	return ids
}

// dropUnassigned stops the replicas that the state does not assign to this node, and deletes their
// files. index is the log index of the last entry in state.
func (rs *replicas) dropUnassigned(state *cluster.State, index uint64) error {
	for _, id := range rs.unassignedVolumes(state, index) {
		kept := whyKept(state, state.VolumeByID(id), id, rs.id.Node)
		if err := rs.drop(id, kept); err != nil {
			return fmt.Errorf("drop this node's replica of volume %d: %w", id, err)
		}
	}
	return rs.emptyTrash()
}

// drop stops this node's replica of a volume and deletes it, unless there is a reason to preserve
// the files.
func (rs *replicas) drop(id uint32, kept keepReason) error {
	rs.mu.Lock()
	member := rs.groups[id]
	stopping := rs.isClosedLocked()
	openErr := rs.openErrors[id]
	delete(rs.groups, id)
	delete(rs.openErrors, id)
	rs.mu.Unlock()
	if stopping {
		return nil
	}

	// A replica that has failed is closed in the background, and may still have its files open.
	if stopped, ok := errors.AsType[*volumeserver.StoppedError](openErr); ok {
		select {
		case <-stopped.Closed():
		case <-time.After(closeTimeout):
			// The stopped replica no longer writes anything, so it is safe to proceed.
		}
	}

	// An empty or incomplete copy is not worth keeping, unless it may be the last one.
	if server, isCopy := member.(*volumeserver.Server); isCopy && !kept.mayBeLast {
		unusable := server.Volume().Applied() == 0 || server.Completeness().Problem != ""
		if unusable {
			kept = keepReason{}
		}
	}
	if member != nil {
		if err := member.Close(); err != nil {
			rs.log.Warn("failed to close a replica that is being deleted", "id", id, "err", err)
		}
	}

	if err := rs.dropLeftover(id); err != nil {
		rs.log.Warn("failed to delete the files that a move has left", "id", id, "err", err)
	}

	// The ledger entry stays while the disk is out of use, so that the files are removed when it
	// returns. A disk that is no longer configured is not expected back.
	entry, _ := rs.ledger.Get(uint64(id))
	if disk := rs.disks.named(entry.Disk); disk != nil {
		rs.disks.checkMounted(disk)
		if disk.failed() != nil {
			return nil
		}
		if err := rs.removeFiles(disk, id, kept); err != nil {
			return rs.disks.containError(disk, err)
		}
	}

	defer rs.cluster.Changes.Signal() // housekeeping may need to report the drop
	return rs.ledger.Remove(uint64(id))
}

// removeFiles disposes of the files of a closed replica. If an administrator has asked for their
// release, they are released. Otherwise they are set aside if kept gives a reason, and else moved
// to the trash.
func (rs *replicas) removeFiles(disk *dataDisk, id uint32, kept keepReason) error {
	dir, name, err := disk.dir.FindVolume(id)
	if err != nil || dir == "" {
		return err
	}

	// ReleaseIfMarked acts only if an administrator has asked to have the files handed back.
	released, err := disk.dir.ReleaseIfMarked(dir)
	if err != nil {
		return err
	}
	if !released {
		if kept.preservesFiles() {
			err = rs.setAside(disk, dir, cmp.Or(kept.volume, name), kept.why)
		} else {
			// The fast part goes first, because only dir says where it is.
			rs.disks.discardFast(dir)
			err = disk.dir.ToTrash(dir, filepath.Base(dir))
		}
		if err != nil {
			return err
		}
	}

	rs.log.Info("this node no longer holds the volume", "directory", filepath.Base(dir))
	return nil
}

// stopOn stops the replicas on a disk that has failed. It does not block.
func (rs *replicas) stopOn(disk *dataDisk) {
	rs.work.Go(func() {
		for _, server := range rs.servers() {
			if rs.disks.holding(server) == disk || rs.disks.fastHolding(server) == disk {
				disk.stopIfFailed(server)
			}
		}
		rs.cluster.Changes.Signal() // triggers reconcile, which calls stopFailed
	})
}

// emptyTrash empties the trash of all disks in the background.
func (rs *replicas) emptyTrash() error {
	for _, disk := range rs.disks.devices() {
		if disk.failed() != nil {
			continue
		}
		trashErr := disk.dir.EmptyTrash(rs.ctx, rs.work.Go)
		if err := rs.disks.containError(disk, trashErr); err != nil {
			return err
		}
	}
	return nil
}

// members returns this node's members of all Raft groups.
func (rs *replicas) members() map[uint32]pair.Member {
	rs.mu.Lock()
	defer rs.mu.Unlock()

	all := map[uint32]pair.Member{cluster.OwnGroup: rs.cluster.Replica()}
	for id, member := range rs.groups {
		all[id] = member.Raft()
	}
	return all
}

// unusable returns the IDs of the volumes whose member has failed or cannot be opened.
func (rs *replicas) unusable() []uint32 {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return slices.Sorted(maps.Keys(rs.openErrors))
}

// lastCopies implements peerapi.OpCopies.
func (rs *replicas) lastCopies() []api.LastCopy {
	copies := []api.LastCopy{}
	for _, server := range rs.servers() {
		copies = append(copies, server.Completeness())
	}

	for _, vol := range rs.cluster.State().Volumes {
		member, err := rs.lookup(vol.ID)
		mayBeIntact := errors.Is(err, errMountFormerFast) || capacity.IsFull(err) || vfs.Exhausted(err)
		_, exists := rs.ledger.Get(uint64(vol.ID))
		if exists && member == nil && mayBeIntact && !durable.IsWitness(rs.id.Node) {
			copies = append(copies, api.LastCopy{
				Volume:   vol.Spec.Name,
				Group:    vol.ID,
				Node:     rs.id.Name,
				ID:       rs.id.Node,
				Problem:  err.Error(),
				Unopened: true,
			})
		}
	}
	return copies
}

// exhaustionFaults reports that storage is waiting for file descriptors or memory, or that a volume
// failed to open for lack of them.
func (rs *replicas) exhaustionFaults() []api.Fault {
	rs.mu.Lock()
	defer rs.mu.Unlock()

	openErrors := slices.Collect(maps.Values(rs.openErrors))
	if vfs.Awaiting() || slices.ContainsFunc(openErrors, vfs.Exhausted) {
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
	for _, member := range rs.all() {
		if server, ok := member.(*volumeserver.Server); ok {
			all = append(all, server)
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
	for _, member := range groups {
		if server, ok := member.(*volumeserver.Server); ok {
			leaving.Go(server.Leave)
		}
	}
	leaving.Wait()

	// The replicas close at the same time, so that they share the disk's flushes, and the time that
	// each gives to its last checkpoint does not add up.
	errs := wait.Each(slices.Collect(maps.Values(groups)), func(member group) error {
		err := member.Close()
		// The error of a replica that has already failed counts only if it is fatal to the node.
		healthy := member.Raft().Failure() == nil
		if healthy || rs.isFatal(rs.disks.causing(member, err), err) {
			return err
		}
		return nil
	})
	return errors.Join(errs...)
}

// lookup returns this node's member of a volume, or the error with which it failed to open.
func (rs *replicas) lookup(id uint32) (group, error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return rs.groups[id], rs.openErrors[id]
}
