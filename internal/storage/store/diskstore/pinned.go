package diskstore

import (
	"fmt"
	"sync"

	"golang.org/x/sys/unix"
)

// Btrfs frees an extent only when no part of it is in use. The parts that were punched, truncated
// or overwritten stay pinned until then, so removing nine in ten files of a bundle frees nothing.
// The store therefore writes the remaining data over itself, which moves it to new extents. A crash
// leaves either copy.
//
// Btrfs's own defragmentation skips data that lies between holes. The attribute NOCOW does not help
// either: it pins punched space too, and keeps the rest from moving.

const (
	// regionBytes is the size of the aligned parts of a file that are judged and rewritten as a
	// whole. A pack or a bundle is one region.
	regionBytes = 64 << 20
	// maxRegions bounds the list of changed regions to about 2 MiB. A region that is left out, or
	// forgotten in a restart, is judged after its next change.
	maxRegions = 1 << 15
	// A region is rewritten if its pinned bytes exceed a fraction of its data: busyPinned at any
	// time, and idlePinned if space is wanted. Freeing a byte thus costs at most four.
	busyPinned, idlePinned = 1.0, 0.25
	// busyChangeBytes is how much of a region must change before a busy store judges it.
	busyChangeBytes = regionBytes / 8
	// A step judges up to stepRegions, and rewrites about stepBytes.
	stepRegions = 64
	stepBytes   = 8 << 20
	// moveBytes is how much is rewritten while other changes of the file wait.
	moveBytes = 512 << 10
)

type region struct {
	file fileKey
	off  int64
}

// regionChanges is what has happened to a region, in bytes.
type regionChanges struct {
	changed int64 // since it was last judged
	removed int64 // punched or truncated since it was listed
}

// pinnedSpace lists the regions in which Btrfs may have pinned space.
type pinnedSpace struct {
	mu      sync.Mutex
	regions map[region]regionChanges

	// next and end are what remains of the region that is being rewritten. Collect owns them.
	next region
	end  int64
}

// track calls change, which changes a range of f. Every change of a file's content or length must
// pass through it, or a rewrite could undo the change. p is nil on other file systems.
func (p *pinnedSpace) track(f *file, off, length int64, change func() error) error {
	if p == nil {
		return change()
	}
	f.changeMu.Lock()
	defer f.changeMu.Unlock()

	var before, after unix.Stat_t
	if err := unix.Fstat(f.fd, &before); err != nil {
		return err
	}
	if err := change(); err != nil || off >= before.Size {
		return err
	}
	if err := unix.Fstat(f.fd, &after); err != nil {
		return err
	}

	// Only the extents at the two ends of the range can remain partly in use.
	const statBlockBytes = 512
	removed := max(before.Blocks-after.Blocks, 0) * statBlockBytes
	end := min(off+length, before.Size)
	first := off - off%regionBytes
	last := end - end%regionBytes
	p.note(region{file: f.key, off: first}, min(end, first+regionBytes)-off, removed)
	if first < last && last < end {
		p.note(region{file: f.key, off: last}, end-last, removed)
	}
	return nil
}

func (p *pinnedSpace) note(where region, changed, removed int64) {
	p.mu.Lock()
	defer p.mu.Unlock()

	changes, listed := p.regions[where]
	if listed || len(p.regions) < maxRegions {
		changes.changed += changed
		changes.removed += min(removed, changed)
		p.regions[where] = changes
	}
}

// due returns regions to judge. Unless all is set, they are those that have changed much.
func (p *pinnedSpace) due(all bool) []region {
	p.mu.Lock()
	defer p.mu.Unlock()

	var due []region
	for where, changes := range p.regions {
		if all || changes.changed >= busyChangeBytes {
			due = append(due, where)
		}
		if len(due) == stepRegions {
			break
		}
	}
	return due
}

// judge reports whether a region with the given extents is to be rewritten now. If that is worth
// it only when space is wanted, the region stays listed.
func (p *pinnedSpace) judge(where region, extents []extent, wantsSpace bool) bool {
	data, pinned := measurePinned(extents)

	p.mu.Lock()
	defer p.mu.Unlock()
	removed := p.regions[where].removed
	delete(p.regions, where)
	if data == 0 {
		return false
	}

	fraction := float64(max(pinned, removed)) / float64(data)
	if wantsSpace || fraction > busyPinned {
		return fraction > idlePinned
	}
	if fraction > 0 {
		p.regions[where] = regionChanges{removed: removed}
	}
	return false
}

// measurePinned returns the bytes of data in a region, and an estimate of the bytes that they pin.
// Both are 0 if the region must not be rewritten.
//
// Only root may ask for the original size of an extent. But its remaining pieces are still as far
// apart on the disk as in the file, so the gaps between such pieces are pinned. This misses the
// ends of an extent, for which judge has the count of removed bytes.
func measurePinned(extents []extent) (data, pinned int64) {
	ends := map[int64]int64{} // where the last piece with each displacement ends in the file
	for _, piece := range extents {
		// A snapshot of the host or a reservation would keep the old extent beside the new one.
		if piece.flags&(extentShared|extentUnwritten) != 0 {
			return 0, 0
		}

		data += piece.length
		if piece.flags&extentUnknown != 0 {
			continue
		}
		displacement := piece.physical - piece.logical
		if end, ok := ends[displacement]; ok {
			pinned += piece.logical - end
		}
		ends[displacement] = piece.logical + piece.length
	}
	return data, pinned
}

// unpin does one step toward freeing pinned space, and reports whether it has rewritten anything.
func (o *objects) unpin(wantsSpace bool) (bool, error) {
	pinned := o.pinned
	if pinned == nil {
		return false, nil
	}

	// The new extents are needed before the old ones are freed.
	free, _, err := space(o.root)
	if err != nil || free < 2*stepBytes {
		return false, err
	}

	if pinned.next.off >= pinned.end {
		found, err := o.chooseRegion(wantsSpace)
		if err != nil || !found {
			return false, err
		}
	}

	err = o.rewriteStep()
	if IsFull(err) {
		return false, nil // the next call continues
	}
	if err != nil {
		pinned.end = 0 // an unreadable region must not hold up the others
		return false, fmt.Errorf("store: rewrite object %x: %w", pinned.next.file.id, err)
	}
	return true, nil
}

// chooseRegion looks for the next region to rewrite.
func (o *objects) chooseRegion(wantsSpace bool) (found bool, err error) {
	for _, where := range o.pinned.due(wantsSpace) {
		extents, err := o.regionExtents(where)
		rewrite := o.pinned.judge(where, extents, wantsSpace) // after an error, it drops the region
		if err != nil {
			return false, fmt.Errorf("store: map object %x: %w", where.file.id, err)
		}
		if rewrite {
			last := extents[len(extents)-1]
			o.pinned.next = where
			o.pinned.end = last.logical + last.length
			return true, nil
		}
	}
	return false, nil
}

func (o *objects) regionExtents(where region) ([]extent, error) {
	f, err := o.open(where.file, false /* create */)
	if err != nil || f == nil {
		return nil, err
	}
	defer o.files.put(f)
	return extentsIn(f.fd, where.off, regionBytes)
}

// rewriteStep rewrites the next part of the chosen region.
func (o *objects) rewriteStep() error {
	pinned := o.pinned
	f, err := o.open(pinned.next.file, false /* create */)
	if err != nil || f == nil {
		pinned.end = 0
		return err
	}
	defer o.files.put(f)
	defer o.markFileDirty(f) // the next checkpoint must learn of a failed write

	buf := make([]byte, moveBytes)
	for done := 0; done < stepBytes && pinned.next.off < pinned.end; pinned.next.off += moveBytes {
		moved, err := rewriteRange(f, pinned.next.off, buf)
		if err != nil {
			return err
		}
		done += moved
	}
	return nil
}

// rewriteRange writes the data in the len(buf) bytes at off over itself, and returns its size.
func rewriteRange(f *file, off int64, buf []byte) (moved int, err error) {
	// This read fills the page cache, so that other changes need not wait for the disk.
	if _, err := unix.Pread(f.fd, buf, off); err != nil {
		return 0, err
	}

	// Starting the writeback for each range keeps the new extents small. It follows the unlocking.
	length := int64(len(buf))
	defer func() { _ = unix.SyncFileRange(f.fd, off, length, unix.SYNC_FILE_RANGE_WRITE) }() // advisory

	f.changeMu.Lock()
	defer f.changeMu.Unlock()
	extents, err := extentsIn(f.fd, off, length)
	if err != nil {
		return 0, err
	}

	for _, piece := range extents {
		count, err := unix.Pread(f.fd, buf[:piece.length], piece.logical)
		if err != nil {
			return 0, err
		}
		if err := writePieces(f.fd, buf[:count], piece.logical, pieceBytes); err != nil {
			return 0, err
		}
		moved += count
	}
	return moved, nil
}
