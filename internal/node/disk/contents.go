package disk

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/relocate"
	"holdfast/internal/storage/wal"
)

// Contents is what a probe has found on a disk. It may be seconds old and lacks what could not be
// read, so nothing may be deleted on its evidence.
type Contents struct {
	// Replicas describes the directories in datadir.Volumes, by the IDs of their Raft groups.
	Replicas map[uint32]ReplicaDir
	// Staged has the IDs of the replicas that have begun to move to the disk (package relocate).
	Staged map[uint32]bool
	// HasKept is set if datadir.Kept is not empty.
	HasKept bool
}

// ReplicaDir describes the directory of a replica.
type ReplicaDir struct {
	// FastPart is the path of its fast part, or "" if it has none.
	FastPart string
	// BeingReleased is set if it has datadir.ReleaseMark.
	BeingReleased bool
}

func readContents(dir *datadir.Dir) Contents {
	contents := Contents{Replicas: map[uint32]ReplicaDir{}, Staged: map[uint32]bool{}}

	kept, _ := dir.Files().ReadDir(dir.Join(datadir.Kept)) // it usually does not exist
	contents.HasKept = len(kept) > 0

	restored, _ := dir.Files().ReadDir(dir.Join(datadir.Restored)) // likewise
	for _, entry := range restored {
		name, isStaged := strings.CutSuffix(entry.Name(), datadir.Moving)
		if id, ok := datadir.VolumeID(name); ok && isStaged {
			contents.Staged[id] = true
		}
	}

	// A replica reports its own errors when it is opened.
	names, _ := dir.VolumeDirs()
	for _, name := range names {
		id, ok := datadir.VolumeID(name)
		if !ok {
			continue
		}
		part, _ := fastpart.Path(dir.Join(datadir.Volumes, name))
		_, err := dir.Files().Lstat(dir.Join(datadir.Volumes, name, datadir.ReleaseMark))
		contents.Replicas[id] = ReplicaDir{FastPart: part, BeingReleased: err == nil}
	}
	return contents
}

// makeSpaceToStart discards unfinished restores. If the disk is full, it makes enough space for the
// node to start: it removes the ballast, spare log segments, partially received or moved copies,
// and files already due for deletion. It must run before the node writes anything to the disk.
func (d *Disk) makeSpaceToStart() error {
	full, err := d.Space.PrepareStart()
	if err != nil {
		return err
	}
	d.Dir.DropUnfinished()
	if !full {
		return nil
	}

	if err := relocate.DropUnwanted(d.Dir, func(string) bool { return false }); err != nil {
		d.Dir.Log.Error("failed to delete the files of an unfinished move", "err", err)
	}

	files := d.Dir.Files()
	volumes, err := files.ReadDir(d.Dir.Join(datadir.Volumes))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("free space: %w", err)
	}
	parts, err := fastpart.List(d.Dir)
	if err != nil {
		return fmt.Errorf("free space: %w", err)
	}

	// What cannot be removed from one replica must not keep the others closed.
	removeSpares := func(dir string) {
		if err := wal.RemoveSpares(files, filepath.Join(dir, fastpart.LogDir)); err != nil {
			d.Dir.Log.Error("failed to remove the spare segments of a log", "directory", dir, "err", err)
		}
	}
	for _, entry := range volumes {
		dir := d.Dir.Join(datadir.Volumes, entry.Name())
		removeSpares(dir)
		if err := volumeserver.DiscardPartial(dir, d.Dir.ToTrash, d.Dir.Log); err != nil {
			d.Dir.Log.Error("failed to discard a partially received copy", "directory", entry.Name(), "err", err)
		}
	}
	for _, part := range parts {
		removeSpares(part)
	}

	if err := files.RemoveAll(d.Dir.Join(datadir.Trash)); err != nil {
		d.Dir.Log.Error("failed to empty the trash", "err", err)
	}
	return nil
}
