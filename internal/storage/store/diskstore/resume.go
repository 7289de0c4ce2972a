package diskstore

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store"
)

// A Duplicate continues from what an earlier one has left in its directory. It keeps a region only
// if all of these hold, and otherwise clears it and copies it again:
//
//   - An earlier pass has come past the region, and has then synced the target.
//   - The region has no bit in either change map, and the maps have the same ID. So it has been the
//     same on the store since before the first pass, whether or not changes were being repeated.
//   - The copy has no hole in the region where the original has data, as it would if a check of the
//     target's file system had shortened or removed the file.
//
// The duplicate's map gets the bits of the store's when a pass begins, and that of each change that
// is repeated. It thus knows of the changes that a store has lost, if that was rolled back.

func progressPath(storeDir string) string { return filepath.Join(storeDir, trashDir, progressFile) }

// ForgetProgress makes the next Duplicate in targetDir start over. It must precede deleting files
// there, in case that is interrupted.
func ForgetProgress(targetDir string) error { return removeChangeMap(progressPath(targetDir)) }

// openProgress opens or creates the change map of the duplicate in dir.
func openProgress(dir string) (*changeMap, error) {
	found, err := openChangeMap(progressPath(dir))
	if found != nil || err != nil {
		return found, err
	}
	return createChangeMap(progressPath(dir))
}

// resume finds out what earlier passes have left that is still current. The result is durable
// before anything is cleared, so that a later pass clears at least the same.
func (d *Duplicate) resume() error {
	ofStore, err := readChanges(changesPath(filepath.Dir(d.source.root)))
	if err != nil {
		return store.Unreadable("read which objects have changed", err)
	}
	d.earlier, err = d.progress.absorb(ofStore)
	return err
}

// removeOrphans removes the objects that the store no longer has.
func (d *Duplicate) removeOrphans(pace Pacer) error {
	var removeErr error
	listErr := d.target.ListObjects(func(id uint64) bool {
		removeErr = d.paced(pace, id, func() error {
			_, err := os.Lstat(d.source.base(id))
			if !isNotExist(err) {
				return nil // the pass reports any error
			}
			if err := d.checkSource(); err != nil {
				return err
			}

			// The pass copies the object again if the store has only its other chunks.
			return d.removeCopy(id)
		})
		return removeErr == nil
	})
	return errors.Join(listErr, removeErr)
}

// paced is like locked for a step of the pass that copies no data.
func (d *Duplicate) paced(pace Pacer, id uint64, work func() error) error {
	return pace(func(int64) (int64, error) { return 0, d.locked(id, work) })
}

// removeCopy removes an object from the duplicate, and makes sure that no pass takes a later,
// partial copy of it for current.
func (d *Duplicate) removeCopy(id uint64) error {
	if d.earlier.mayReuse(id) {
		if err := errors.Join(d.progress.mark(wholeObject(id)), d.progress.sync()); err != nil {
			return err
		}
		index, mask := bitOf(id, allRegions)
		d.earlier.bitmap[index] |= mask
	}
	return d.target.RemoveObject(id)
}

// planObject returns the parts of an object that the pass must copy. It removes the object from the
// duplicate unless some of it can be kept. The object must be locked.
func (d *Duplicate) planObject(id uint64) ([]chunkCursor, error) {
	if size, ok := d.reusableSize(id); ok {
		if lost, err := d.lostRegions(id, size); err == nil {
			return d.outdatedParts(id, size, lost), nil
		}
	}
	if err := d.removeCopy(id); err != nil {
		return nil, err
	}

	extra, err := d.source.extraChunks(id)
	var parts []chunkCursor
	for _, chunk := range append([]uint32{0}, extra...) {
		parts = append(parts, chunkCursor{key: fileKey{id: id, chunk: chunk}, end: d.source.chunkSize(), last: true})
	}
	return parts, err
}

// reusableSize returns the size of an object, if the current regions of its copy can be kept. The
// rare objects that have several host files are copied anew.
func (d *Duplicate) reusableSize(id uint64) (size int64, ok bool) {
	if !d.earlier.mayReuse(id) {
		return 0, false
	}
	size, originalOK := d.source.sizeOfOnlyFile(id)
	copiedSize, copyOK := d.target.sizeOfOnlyFile(id)
	if !originalOK || !copyOK {
		return 0, false
	}

	// No other difference is explained by the maps. It may come from a check of either file system.
	hasGrown := copiedSize < size && !d.earlier.isCurrent(id, size-1)
	return size, copiedSize == size || hasGrown
}

// sizeOfOnlyFile returns the size of an object, if that is known to have exactly one host file.
func (o *objects) sizeOfOnlyFile(id uint64) (size int64, ok bool) {
	path, whole := ObjectFile(filepath.Dir(o.root), id)
	info, err := os.Lstat(path)
	if err != nil || !whole {
		return 0, false
	}
	return info.Size(), true
}

// lostRegions returns the regions in which an object with one host file has data, and its copy has
// a hole or has ended.
func (d *Duplicate) lostRegions(id uint64, size int64) (map[int64]bool, error) {
	original, err := os.Open(d.source.base(id))
	if err != nil {
		return nil, err
	}
	defer original.Close()
	copied, err := os.Open(d.target.base(id))
	if err != nil {
		return nil, err
	}
	defer copied.Close()

	lost := map[int64]bool{}
	for off := int64(0); off < size; {
		data, err := original.Seek(off, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			break // only a hole is left
		}
		if err != nil {
			return nil, err
		}

		hole, err := copied.Seek(data, unix.SEEK_HOLE)
		if err != nil && !errors.Is(err, unix.ENXIO) {
			return nil, err
		}
		if err == nil && hole > data {
			off = hole
			continue
		}

		region := data / mapRegionBytes
		lost[region] = true
		off = (region + 1) * mapRegionBytes
	}
	return lost, nil
}

// outdatedParts returns the parts of an object with one host file that its copy lacks.
func (d *Duplicate) outdatedParts(id uint64, size int64, lost map[int64]bool) (parts []chunkCursor) {
	key := fileKey{id: id}
	for off := int64(0); off < size; off += mapRegionBytes {
		if d.earlier.isCurrent(id, off) && !lost[off/mapRegionBytes] {
			continue
		}

		// The limit keeps the clearing of a part short.
		if n := len(parts); n > 0 && parts[n-1].end == off && off-parts[n-1].off < maxSpanBytes {
			parts[n-1].end += mapRegionBytes
		} else {
			parts = append(parts, chunkCursor{key: key, off: off, end: off + mapRegionBytes, clears: true})
		}
	}

	// Space may have been reserved beyond the end, where no region is looked at.
	return append(parts, chunkCursor{key: key, off: size, end: size, last: true})
}
