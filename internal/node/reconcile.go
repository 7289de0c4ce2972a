package node

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"holdfast/internal/admin/api"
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

// reconcileRetry is how soon it is tried again to start a volume that could not be started.
const reconcileRetry = 2 * time.Second

// follow keeps the node as the cluster's state says, until the node stops.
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

// reconcile brings the node to what the cluster's state says, durably: whom it talks to, and which
// volumes it keeps. An error is the end of the node.
func (n *Node) reconcile() error {
	s := n.state()
	n.setPeers(s)
	if s.ID == "" {
		return nil
	}
	n.meet(s)
	n.nodePorts.End(s)
	for i := range s.Volumes {
		v := &s.Volumes[i]
		if p, begun := n.ledger.Get(uint64(v.ID)); !slices.Contains(v.Keepers(), n.id.Node) || begun && p.Part != v.Parts[n.id.Node] {
			continue // what it has of an earlier time goes first; or the state is older than what it has
		}
		n.reopenOutgrown(v)
		n.stopFailed(v)
		n.noteBroken(v, n.keep(v))
	}
	// Before anything goes: after a crash this node must know that it is not to have it.
	saved, err := n.cluster.Checkpoint(n.ctx)
	if err == nil && saved == 0 && len(n.leaving(s)) > 0 { // the disk is full, and room is to come
		if err = n.disk.DropStart(); err == nil {
			saved, err = n.cluster.Checkpoint(n.ctx)
		}
	}
	if err != nil {
		return err
	}
	if saved > 0 {
		err = n.letGo(s)
	} else {
		err = n.folder.EmptyTrash(n.ctx, n.work.Go) // the disk is full
	}
	if err != nil {
		return err
	}
	n.nodePorts.Begin(n.ctx, s)
	n.mapPorts()
	return nil
}

// endsNode reports whether the failure of a volume's replica ends the process. In a pair any fault
// of the disk does: the other node can go on alone only when this one is gone.
func (n *Node) endsNode(err error) bool {
	return volumeserver.SyncFailed(err) || n.state().IsPair() && volumeserver.DiskFailed(err)
}

// replicaFailed is told that a volume's replica has failed.
func (n *Node) replicaFailed(err error) {
	if n.endsNode(err) {
		n.fail(err)
		return
	}
	n.cluster.Changes.Signal() // for stopFailed
}

// stopFailed closes this node's replica of a volume if it has failed; keep opens it again later.
func (n *Node) stopFailed(v *cluster.Volume) {
	n.mu.Lock()
	defer n.mu.Unlock()
	g := n.groups[v.ID]
	if g == nil {
		return
	}
	if err := g.Raft().Failure(); err != nil && !n.endsNode(err) {
		delete(n.groups, v.ID)
		n.broken[v.ID] = volumeserver.Stop(g, err, n.log.With("volume", v.Spec.Name), n.work.Go)
	}
}

// noteBroken remembers why this node's part of a volume could not be opened; the others must not
// suffer. It is tried again.
func (n *Node) noteBroken(v *cluster.Volume, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	was := n.noSpace[v.ID]
	if n.broken[v.ID] != nil {
		was = n.broken[v.ID].Error()
	}
	delete(n.broken, v.ID)
	delete(n.noSpace, v.ID)
	if err == nil {
		return
	}
	if errors.Is(err, capacity.ErrNoSpace) {
		n.noSpace[v.ID] = err.Error()
	} else {
		n.broken[v.ID] = err
	}
	if was != err.Error() {
		n.log.Error("this node's part of a volume cannot be opened; trying on", "volume", v.Spec.Name, "err", err)
	}
}

// mapPorts tells NFSv3 clients that ask for ports where the volumes' addresses serve what. The
// addresses need not be here.
func (n *Node) mapPorts() {
	var mappings []portmap.Mapping
	for _, s := range n.servers() {
		for _, m := range s.Moving() {
			mappings = append(mappings, portmap.Mapping{Addr: m.Addr.Addr(), Services: portmap.NFS(m.Addr.Port(), m.Addr.Port())})
		}
	}
	slices.SortFunc(mappings, func(a, b portmap.Mapping) int { return a.Addr.Compare(b.Addr) })
	n.portmap.Set(mappings)
}

// lockerFaults says that clients that ask rpcbind find this machine's own kernel, if it is so.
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

// meet ends the connections of those who are not let in any more, and tells the groups whether this
// node wants to lead.
func (n *Node) meet(s *cluster.State) {
	n.mux.Disconnect(func(p identity.Peer) bool { return s.IsRevoked(p.Node, p.Serial) })
	self := s.Node(n.id.Node)
	if self == nil {
		return
	}
	for _, g := range n.allGroups() {
		r := g.Raft()
		if r.Status().Leader == 0 && !self.Standby && !self.Leaving {
			continue // it may be reluctant because it is not the volume's home, until there is a first leader
		}
		r.SetReluctant(g.Reluctant())
	}
}

// keep starts this node's part of a volume, or tells it of what has changed.
func (n *Node) keep(v *cluster.Volume) error {
	n.mu.Lock()
	g, open, broken := n.groups[v.ID], n.groups != nil, n.broken[v.ID]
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
	state := n.state()
	// A new volume is led first by the node that is its home, if that is there.
	away := !begun && state.Home(v.Resource()) != n.id.Node
	g.Raft().SetReluctant(away || g.Reluctant())
	n.log.Info("this node keeps the volume", "volume", v.Spec.Name, "id", v.ID)
	n.cluster.Changes.Signal()
	return nil
}

func (n *Node) openGroup(v *cluster.Volume) (group, error) {
	c := n.volumeConfig(v)
	if replica.IsWitness(n.id.Node) {
		return volumeserver.OpenWitness(n.ctx, v, c)
	}
	if err := n.spaceToOpen(v); err != nil {
		return nil, err
	}
	if err := errors.Join(n.fetchRestored(v, c.Dir), n.fetchFormer(v, c.Dir)); err != nil {
		return nil, err
	}
	return volumeserver.Open(n.ctx, v, c)
}

// leaving returns the volumes in which this node has a part that the state has not given it.
func (n *Node) leaving(s *cluster.State) (ids []uint32) {
	index := n.cluster.Applied()
	for _, id := range n.ledger.List() {
		p, _ := n.ledger.Get(id)
		if id == cluster.OwnGroup || index < p.Since {
			continue // the state is older than this node's part in the group
		}
		v := s.VolumeByID(uint32(id))
		if v == nil || !slices.Contains(v.Keepers(), n.id.Node) || v.Parts[n.id.Node] != p.Part {
			ids = append(ids, uint32(id))
		}
	}
	return ids
}

// letGo ends this node's part in volumes that the state has not given it, and deletes their files.
func (n *Node) letGo(s *cluster.State) error {
	for _, id := range n.leaving(s) {
		if err := n.drop(id, whyKept(s, s.VolumeByID(id), id, n.id.Node)); err != nil {
			return fmt.Errorf("drop this node's part of volume %d: %w", id, err)
		}
	}
	return n.folder.EmptyTrash(n.ctx, n.work.Go)
}

// drop ends this node's part in a volume and deletes it, unless there is a reason to keep the
// files.
func (n *Node) drop(id uint32, kept keepReason) error {
	n.mu.Lock()
	g, open, broken := n.groups[id], n.groups != nil, n.broken[id]
	delete(n.groups, id)
	delete(n.broken, id)
	n.mu.Unlock()
	if !open {
		return nil
	}
	if stopped, ok := errors.AsType[*volumeserver.Stopped](broken); ok {
		select {
		case <-stopped.Closed():
		case <-time.After(closeTimeout): // it writes nothing any more
		}
	}
	s, isCopy := g.(*volumeserver.Server)
	if isCopy && !kept.last && (s.Volume().Applied() == 0 || s.LastCopy().Problem != "") {
		kept = keepReason{} // nobody could use it
	}
	if g != nil {
		if err := g.Close(); err != nil {
			n.log.Warn("this node's part of a volume that is being deleted did not close in order", "id", id, "err", err)
		}
	}
	dir, name, err := n.folder.FindVolume(id)
	if err != nil {
		return err
	}
	if dir != "" {
		released, err := n.folder.Release(dir)
		switch {
		case released || err != nil:
		case kept.why != "":
			err = n.setAside(dir, cmp.Or(kept.volume, name), kept.why)
		default:
			err = n.folder.ToTrash(dir, filepath.Base(dir))
		}
		if err != nil {
			return err
		}
		n.log.Info("this node keeps the volume no longer", "folder", filepath.Base(dir))
	}
	defer n.cluster.Changes.Signal() // upkeep may have to tell
	return n.ledger.Remove(uint64(id))
}
