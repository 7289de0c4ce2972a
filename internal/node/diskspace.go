package node

import (
	"errors"
	"fmt"
	"os"

	"github.com/dustin/go-humanize"

	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
)

// freeSpace discards unfinished restores. If the disk is full, it makes enough space for the node
// to start: it removes the ballast, partially received copies, and files already due for deletion.
// It must run before the node writes anything.
func (d *dataDisk) freeSpace() error {
	full, err := d.space.PrepareStart()
	if err != nil {
		return err
	}
	d.dir.DropUnfinished()
	if !full {
		return nil
	}
	volumes, err := os.ReadDir(d.dir.Join(datadir.Volumes))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("free space: %w", err)
	}
	for _, v := range volumes {
		if err := wal.RemoveSpares(vfs.OS(), d.dir.Join(datadir.Volumes, v.Name(), "log")); err != nil {
			return fmt.Errorf("free space: %w", err)
		}
		if err := volumeserver.DiscardPartial(d.dir.Join(datadir.Volumes, v.Name()), d.dir.ToTrash, d.dir.Log); err != nil {
			d.dir.Log.Error("failed to discard a partially received copy", "directory", v.Name(), "err", err)
		}
	}
	if err := os.RemoveAll(d.dir.Join(datadir.Trash)); err != nil {
		return fmt.Errorf("free space: %w", err)
	}
	return nil
}

// checkSpaceToOpen refuses to open a replica on a full disk, where doing so would bring the node
// down. It also refuses to create a new replica if there is not even space for its log.
func (rs *replicas) checkSpaceToOpen(v *cluster.Volume, d *dataDisk, segmentBytes int64) error {
	free, err := d.space.SpaceToOpen()
	if err != nil {
		return err
	}
	if _, begun := rs.ledger.Get(uint64(v.ID)); begun || durable.IsWitness(rs.id.Node) {
		return nil
	}
	log := uint64(volumeserver.EmptyLogBytes(segmentBytes))
	if need := log + d.space.Kept(); free < need {
		return fmt.Errorf("%w: %s is free, and even an empty copy needs %s", capacity.ErrNoSpace, humanize.IBytes(free), humanize.IBytes(need))
	}
	return nil
}

// closeIfOutOfSpace closes a replica that ran out of space while receiving a copy. Reconciliation
// then reopens it without the received data.
func (rs *replicas) closeIfOutOfSpace(v *cluster.Volume) {
	if d := rs.disks.named(rs.disks.nameFor(v)); d == nil || !d.space.Shortages.TakeDiscard(v.ID) {
		return
	}
	rs.mu.Lock()
	g := rs.groups[v.ID]
	delete(rs.groups, v.ID)
	rs.mu.Unlock()
	if g == nil {
		return
	}
	if err := g.Close(); err != nil {
		rs.log.Info("failed to close a replica that ran out of space", "volume", v.Spec.Name, "err", err)
	}
}
