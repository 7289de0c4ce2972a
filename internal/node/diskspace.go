package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/dustin/go-humanize"

	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
)

// makeSpaceToStart discards unfinished restores. If the disk is full, it makes enough space for the
// node to start: it removes the ballast, spare log segments, partially received copies, and files
// already due for deletion. It must run before the node writes anything.
func (d *dataDisk) makeSpaceToStart() error {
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
	for _, entry := range volumes {
		if err := wal.RemoveSpares(vfs.OS(), d.dir.Join(datadir.Volumes, entry.Name(), "log")); err != nil {
			return fmt.Errorf("free space: %w", err)
		}
		dir := d.dir.Join(datadir.Volumes, entry.Name())
		if err := volumeserver.DiscardPartial(dir, d.dir.ToTrash, d.dir.Log); err != nil {
			d.dir.Log.Error("failed to discard a partially received copy", "directory", entry.Name(), "err", err)
		}
	}

	parts, err := fastpart.List(d.dir)
	if err != nil {
		return fmt.Errorf("free space: %w", err)
	}
	for _, part := range parts {
		if err := wal.RemoveSpares(vfs.OS(), filepath.Join(part, fastpart.LogDir)); err != nil {
			return fmt.Errorf("free space: %w", err)
		}
	}

	if err := os.RemoveAll(d.dir.Join(datadir.Trash)); err != nil {
		return fmt.Errorf("free space: %w", err)
	}
	return nil
}

// checkSpaceToOpen refuses to open a replica on a full disk, where doing so would bring the node
// down. It also refuses to create a new replica if there is not even space for its log.
func (rs *replicas) checkSpaceToOpen(vol *cluster.Volume, disk *dataDisk, segmentBytes int64) error {
	free, err := disk.space.SpaceToOpen()
	if err != nil {
		return err
	}
	if _, begun := rs.ledger.Get(uint64(vol.ID)); begun || durable.IsWitness(rs.id.Node) {
		return nil // the replica has its log already, or is a witness, which stores no data
	}

	need := uint64(volumeserver.EmptyLogBytes(segmentBytes)) + disk.space.MinFree()
	if free < need {
		return fmt.Errorf("%w: %s is free, and even an empty copy needs %s",
			capacity.ErrNoSpace, humanize.IBytes(free), humanize.IBytes(need))
	}
	return nil
}

// hasRoomForFastPart reports whether the fast part of an empty replica would leave this device its
// reserve. Otherwise the replica would keep its volume from growing.
func (d *dataDisk) hasRoomForFastPart(vol *cluster.Volume) bool {
	usage, err := d.space.Usage()
	reserve := max(capacity.FastReserve(uint64(vol.Spec.Reserve), usage.Total), d.space.MinFree())
	logBytes := uint64(volumeserver.EmptyLogBytes(wal.DefaultSegmentBytes))
	return err == nil && !usage.Below(reserve+logBytes)
}

// closeIfOutOfSpace closes a replica that ran out of space while receiving a copy. Reconciliation
// then reopens it without the received data.
func (rs *replicas) closeIfOutOfSpace(vol *cluster.Volume) {
	disk := rs.disks.named(rs.diskOf(vol))
	if disk == nil {
		return
	}
	mustDiscard := disk.space.Shortages.TakeDiscard(vol.ID)
	if !mustDiscard {
		return
	}

	rs.mu.Lock()
	member := rs.groups[vol.ID]
	delete(rs.groups, vol.ID)
	rs.mu.Unlock()
	if member == nil {
		return
	}

	if err := member.Close(); err != nil {
		rs.log.Info("failed to close a replica that ran out of space", "volume", vol.Spec.Name, "err", err)
	}
}
