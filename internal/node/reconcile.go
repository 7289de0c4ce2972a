package node

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/internal/nfs/portmap"
	"holdfast/internal/node/capacity"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/raft/replica"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/wire/rpc"
)

// reconcileRetry is the delay before retrying a volume that failed to start.
const reconcileRetry = 2 * time.Second

// follow reconciles the node with the cluster state until the node stops.
func (n *Node) follow() {
	for n.ctx.Err() == nil {
		changed := n.cluster.Changes.Next()
		if err := n.reconcile(); vfs.Exhausted(err) {
			n.log.Warn("the node is out of file descriptors or memory; retrying", "err", err)
		} else if err != nil {
			n.fail(err)
			return
		}
		select {
		case <-changed:
		case <-wait.Beat(reconcileRetry):
		case <-n.ctx.Done():
		}
	}
}

// reconcile updates the node's peers and replicas to match the cluster state, and saves that state.
// An error stops the node.
func (n *Node) reconcile() error {
	s := n.state()
	n.setPeers(s)
	if s.ID == "" {
		return nil
	}
	n.applyMembership(s)
	n.nodePorts.CloseStale(s)
	for i := range s.Volumes {
		v := &s.Volumes[i]
		if p, begun := n.ledger.Get(uint64(v.ID)); !slices.Contains(v.ReplicaNodes(), n.id.Node) || begun && p.Generation != v.Generations[n.id.Node] {
			continue // either an earlier generation's replica must be removed first, or the cluster state is older than the replica
		}
		n.closeIfOutOfSpace(v)
		n.stopFailed(v)
		n.recordOpenError(v, n.ensureReplica(v))
	}
	if err := n.saveAndDrop(s); err != nil {
		return err
	}
	n.nodePorts.OpenMissing(n.ctx, s)
	n.mapPorts()
	return nil
}

// manyExports is the number of exports from which saving the cluster state takes milliseconds.
const manyExports = 1000

// saveAndDrop saves the cluster state, and deletes the replicas that it does not assign to this
// node.
func (n *Node) saveAndDrop(s *cluster.State) error {
	exports := 0
	for i := range s.Volumes {
		exports += len(s.Volumes[i].Spec.Exports)
	}
	// In a series of changes, a large state is not saved after each. The log has them all.
	if exports >= manyExports && time.Since(n.stateSaved) < reconcileRetry/2 && len(n.unassignedVolumes(s)) == 0 {
		return nil
	}
	n.stateSaved = time.Now()
	// Checkpoint before deleting anything, so that after a crash this node knows that it no longer
	// holds the replica.
	saved, err := n.cluster.Checkpoint(n.ctx)
	if err == nil && saved == 0 && len(n.unassignedVolumes(s)) > 0 { // the disk is full, but the deletion will free space
		if err = n.data.space.DropStart(); err == nil {
			saved, err = n.cluster.Checkpoint(n.ctx)
		}
	}
	if err != nil {
		return err
	}
	if saved == 0 {
		return n.emptyTrash() // the disk is full
	}
	return n.dropUnassigned(s)
}

// isFatal reports whether the failure of a volume's replica must stop the process. In a pair, every
// disk fault is fatal, because the other node can continue alone only once this node is down.
func (n *Node) isFatal(d *dataDisk, err error) bool {
	if n.state().IsPair() && (volumeserver.DiskFailed(err) || errors.Is(err, errDiskUnusable)) {
		return true
	}
	return d == n.data && volumeserver.SyncFailed(err)
}

// replicaFailed handles the failure of a volume's replica.
func (n *Node) replicaFailed(d *dataDisk, err error) {
	if n.isFatal(d, err) {
		n.fail(err)
		return
	}
	if d != n.data && breaksDisk(err) {
		n.failDisk(d, err)
	}
	n.cluster.Changes.Signal() // triggers reconcile, which calls stopFailed
}

// stopFailed closes this node's replica of a volume if it has failed. ensureReplica reopens it
// later.
func (n *Node) stopFailed(v *cluster.Volume) {
	n.mu.Lock()
	defer n.mu.Unlock()
	g := n.groups[v.ID]
	if g == nil {
		return
	}
	if err := g.Raft().Failure(); err != nil && !n.isFatal(n.diskOf(g), err) {
		delete(n.groups, v.ID)
		n.openErrors[v.ID] = volumeserver.Stop(g, err, n.log.With("volume", v.Spec.Name), n.work.Go)
	}
}

// recordOpenError records why this node's replica of a volume failed to open, so that the failure
// does not affect other volumes. The open is retried later.
func (n *Node) recordOpenError(v *cluster.Volume, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	was := n.spaceProblems[v.ID]
	if n.openErrors[v.ID] != nil {
		was = n.openErrors[v.ID].Error()
	}
	delete(n.openErrors, v.ID)
	delete(n.spaceProblems, v.ID)
	if err == nil {
		return
	}
	if errors.Is(err, capacity.ErrNoSpace) {
		n.spaceProblems[v.ID] = err.Error()
	} else {
		n.openErrors[v.ID] = err
	}
	if was != err.Error() {
		n.log.Error("failed to open this node's replica of a volume; retrying", "volume", v.Spec.Name, "err", err)
	}
}

// mapPorts registers the service ports of each volume address with the port mapper, for NFSv3
// clients. The addresses need not be on this node.
func (n *Node) mapPorts() {
	var mappings []portmap.Mapping
	for _, s := range n.servers() {
		for _, m := range s.FloatingMounts() {
			mappings = append(mappings, portmap.Mapping{Addr: m.Addr.Addr(), Services: portmap.NFS(m.Addr.Port(), m.Addr.Port())})
		}
	}
	slices.SortFunc(mappings, func(a, b portmap.Mapping) int { return a.Addr.Compare(b.Addr) })
	n.portmap.Set(mappings)
}

// lockerFaults reports a fault if rpcbind directs clients to this machine's own lock manager or
// status monitor instead of Holdfast's.
func (n *Node) lockerFaults() []api.Fault {
	var names []string
	for _, prog := range n.portmap.Occupied() {
		names = append(names, map[uint32]string{rpc.ProgNLM: "the lock manager", rpc.ProgNSM: "the status monitor"}[prog])
	}
	if len(names) == 0 {
		return nil
	}
	return []api.Fault{n.fault(api.FaultLockers, strings.Join(names, " and "))}
}

// applyMembership closes the connections of revoked peers and updates this node's election priority
// in each group.
func (n *Node) applyMembership(s *cluster.State) {
	n.mux.Disconnect(func(p identity.Peer) bool { return s.IsRevoked(p.Node, p.Serial) })
	self := s.Node(n.id.Node)
	if self == nil {
		return
	}
	for _, g := range n.allGroups() {
		r := g.Raft()
		if r.Status().Leader == 0 && !self.Standby && !self.Leaving {
			continue // keep the low priority that ensureReplica gives to nodes other than the volume's home until a leader is elected
		}
		r.SetLowPriority(g.LowPriority())
	}
}

// ensureReplica starts this node's member of a volume, or passes it the new configuration if it is
// running.
func (n *Node) ensureReplica(v *cluster.Volume) error {
	n.mu.Lock()
	g, open, broken := n.groups[v.ID], n.groups != nil, n.openErrors[v.ID]
	n.mu.Unlock()
	switch {
	case !open:
		return nil
	case volumeserver.Pausing(broken):
		return broken
	case g != nil:
		g.Configure(v)
		return nil
	}
	_, begun := n.ledger.Get(uint64(v.ID))
	g, err := n.openGroup(v)
	if err != nil {
		return err
	}
	n.mu.Lock()
	open = n.groups != nil
	if open {
		n.groups[v.ID] = g
	}
	n.mu.Unlock()
	if !open {
		return g.Close()
	}
	g.Start()
	n.diskOf(g).stop(g) // the disk may have failed while the replica was being opened
	state := n.state()
	// The first leader of a new volume is its home node, if that node is up.
	away := !begun && state.Home(v.Resource()) != n.id.Node
	g.Raft().SetLowPriority(away || g.LowPriority())
	n.log.Info("this node holds the volume", "volume", v.Spec.Name, "id", v.ID)
	n.cluster.Changes.Signal()
	return nil
}

func (n *Node) openGroup(v *cluster.Volume) (group, error) {
	d, err := n.usableDisk(n.diskName(v))
	if err != nil {
		return nil, err
	}
	g, err := n.openGroupOn(v, d)
	if d != n.data && breaksDisk(err) {
		n.failDisk(d, err)
	}
	return g, err
}

func (n *Node) openGroupOn(v *cluster.Volume, d *dataDisk) (group, error) {
	c := n.volumeConfig(v, d)
	if replica.IsWitness(n.id.Node) {
		return volumeserver.OpenWitness(n.ctx, v, c)
	}
	if err := n.checkSpaceToOpen(v, d); err != nil {
		return nil, err
	}
	if err := errors.Join(n.fetchRestored(v, d, c.Dir), n.fetchFormer(v, d, c.Dir)); err != nil {
		return nil, err
	}
	return volumeserver.Open(n.ctx, v, c)
}

// unassignedVolumes returns the IDs of the volumes that have a replica on this node but are no
// longer assigned to it.
func (n *Node) unassignedVolumes(s *cluster.State) (ids []uint32) {
	index := n.cluster.Applied()
	for _, id := range n.ledger.List() {
		p, _ := n.ledger.Get(id)
		if id == cluster.OwnGroup || index < p.Since {
			continue // the state predates this node's membership in the group
		}
		v := s.VolumeByID(uint32(id))
		if v == nil || !slices.Contains(v.ReplicaNodes(), n.id.Node) || v.Generations[n.id.Node] != p.Generation {
			ids = append(ids, uint32(id))
		}
	}
	return ids
}

// dropUnassigned stops the replicas that the state does not assign to this node, and deletes their
// files.
func (n *Node) dropUnassigned(s *cluster.State) error {
	for _, id := range n.unassignedVolumes(s) {
		if err := n.drop(id, whyKept(s, s.VolumeByID(id), id, n.id.Node)); err != nil {
			return fmt.Errorf("drop this node's replica of volume %d: %w", id, err)
		}
	}
	return n.emptyTrash()
}

// drop stops this node's replica of a volume and deletes it, unless there is a reason to preserve
// the files.
func (n *Node) drop(id uint32, kept keepReason) error {
	n.mu.Lock()
	g, open, broken := n.groups[id], n.groups != nil, n.openErrors[id]
	delete(n.groups, id)
	delete(n.openErrors, id)
	n.mu.Unlock()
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
	if isCopy && !kept.last && (s.Volume().Applied() == 0 || s.LastCopy().Problem != "") {
		kept = keepReason{} // the replica is unusable
	}
	if g != nil {
		if err := g.Close(); err != nil {
			n.log.Warn("failed to close a replica that is being deleted", "id", id, "err", err)
		}
	}
	// The ledger entry stays while the disk is out of use, so that the files are removed when it
	// returns. A disk that is no longer configured is not expected back.
	entry, _ := n.ledger.Get(uint64(id))
	if d := n.diskNamed(entry.Disk); d != nil {
		if n.checkMounted(d); d.failed() != nil {
			return nil
		}
		if err := n.removeFiles(d, id, kept); err != nil {
			return n.contain(d, err)
		}
	}
	defer n.cluster.Changes.Signal() // housekeeping may need to report the drop
	return n.ledger.Remove(uint64(id))
}

// removeFiles releases, sets aside or deletes the files of a closed replica.
func (n *Node) removeFiles(d *dataDisk, id uint32, kept keepReason) error {
	dir, name, err := d.dir.FindVolume(id)
	if err != nil || dir == "" {
		return err
	}
	released, err := d.dir.Release(dir)
	switch {
	case released || err != nil:
	case kept.why != "":
		err = n.setAside(d, dir, cmp.Or(kept.volume, name), kept.why)
	default:
		err = d.dir.ToTrash(dir, filepath.Base(dir))
	}
	if err == nil {
		n.log.Info("this node no longer holds the volume", "directory", filepath.Base(dir))
	}
	return err
}
