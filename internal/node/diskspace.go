package node

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"

	"holdfast/internal/cluster"
	"holdfast/internal/node/capacity"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/raft/replica"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
)

// makeSpace frees space if the disk is full, before the node writes anything: the ballast, copies
// that did not come whole, and what is to be deleted anyway.
func (n *Node) makeSpace() error {
	if full, err := n.disk.PrepareStart(); err != nil || !full {
		return err
	}
	volumes, err := os.ReadDir(n.folder.Join(datadir.Volumes))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("free space: %w", err)
	}
	for _, v := range volumes {
		if err := wal.RemoveSpares(vfs.OS(), n.folder.Join(datadir.Volumes, v.Name(), "log")); err != nil {
			return fmt.Errorf("free space: %w", err)
		}
		if err := volumeserver.DiscardPartial(n.folder.Join(datadir.Volumes, v.Name()), n.folder.ToTrash, n.log); err != nil {
			n.log.Error("what was received of a copy cannot be thrown away", "folder", v.Name(), "err", err)
		}
	}
	if err := os.RemoveAll(n.folder.Join(datadir.Trash)); err != nil {
		return fmt.Errorf("free space: %w", err)
	}
	return nil
}

// spaceToOpen refuses to open a part in a volume on a full disk, on which that would be the end of
// the node, and to begin one of which this node is to get a copy, if not even its log would fit.
func (n *Node) spaceToOpen(v *cluster.Volume) error {
	free, err := n.disk.SpaceToOpen()
	if err != nil {
		return err
	}
	if _, begun := n.ledger.Get(uint64(v.ID)); begun || replica.IsWitness(n.id.Node) || slices.Contains(v.First, v.MemberID(n.id.Node)) {
		return nil
	}
	log := uint64(volumeserver.EmptyLogBytes(cmp.Or(n.tuning.segmentBytes, int64(n.local.LogSegment))))
	if need := log + capacity.KeptFree; free < need {
		return fmt.Errorf("%w: %s are free, and its log alone takes %s", capacity.ErrNoSpace, capacity.Text(free), capacity.Text(need))
	}
	return nil
}

// reopenOutgrown closes a volume's part whose copy had no room; keep opens it again, without what
// was received.
func (n *Node) reopenOutgrown(v *cluster.Volume) {
	if !n.disk.Shortages.Discarding(v.ID) {
		return
	}
	n.mu.Lock()
	g := n.groups[v.ID]
	delete(n.groups, v.ID)
	n.mu.Unlock()
	if g == nil {
		return
	}
	if err := g.Close(); err != nil {
		n.log.Info("a volume's part whose copy had no room did not close in order", "volume", v.Spec.Name, "err", err)
	}
}

// tidyLogs drops what the logs of this node's volumes can spare.
func (n *Node) tidyLogs() {
	for _, s := range n.ownServers() {
		s.TidyLog()
	}
}
