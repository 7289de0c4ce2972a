package filedata

import (
	"time"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// maxFragments is the number of places in which 1 MiB of a file may lie. It allows for one
// overwritten piece, so that a single small write never causes a copy of 256 blocks.
const maxFragments = 3

// MayBeScattered reports whether a file's blocks are likely enough to be out of order that they
// are worth a look.
func MayBeScattered(inode *schema.Inode) bool {
	blocks := content.BlocksTo(inode.Size)
	if !inode.HasBlocks() || inode.Remnant || blocks <= maxFragments {
		return false
	}

	// A small file that is appended to now and then lies in pieces between other files.
	grewSlowly := blocks <= content.MaxRangeBlocks && inode.Mtime-inode.Btime > int64(time.Minute)
	return inode.Mapped || inode.Packed || grewSlowly
}

// Scattered looks at the next MiB of a file that holds data, from the block first on. If that lies
// in too many places, it returns the blocks to move, in the order of the file. next is the block at
// which to go on, or 0 at the end of the file.
//
// Blocks that a clone shares are left out, because they cannot be in order for both files. Those
// that only snapshots share are not: the current file counts for more.
func (bl *Blocks) Scattered(ino schema.Ino, first uint64) (ranges []content.Range, next uint64, err error) {
	var extents []Extent
	err = Inspect(bl.base, func(tx *txn.Tx, files *Files) error {
		if inode, status := tx.Newest(ino); status == nfsstatus.OK && MayBeScattered(inode) {
			extents, next = files.unsharedExtents(inode, first)
		}
		return nil
	})
	if err != nil {
		return nil, 0, err
	}

	// The records of each extent may cost a seek, so entries are applied in between. A count that
	// is out of date does no harm.
	var fragments content.Fragments
	for _, extent := range extents {
		ranges = append(ranges, extent.Stored())
		if fragments.Count > maxFragments {
			continue
		}

		err := bl.ViewBlocks(func(records *content.Txn) {
			plan := records.Plan(extent.Stored())
			fragments.Add(plan, extent.First)
			plan.Release()
		})
		if err != nil {
			return nil, 0, err
		}
	}

	if fragments.Count <= maxFragments {
		return nil, next, nil
	}
	return ranges, next, nil
}

// unsharedExtents returns the extents that Scattered looks at, and its result next.
func (fd *Files) unsharedExtents(inode *schema.Inode, first uint64) (all []Extent, next uint64) {
	const window = content.MaxRangeBlocks
	size := content.BlocksTo(inode.Size)
	first = fd.seekData(inode, first)
	if first >= size {
		return nil, 0
	}

	// The windows are aligned, so that the next pass finds the same ones in order.
	end := min((first/window+1)*window, size)
	for extent := range fd.eachExtent(inode, first, end) {
		for _, share := range fd.Shares(fd.StorageOf(extent), extent.Stored(), window) {
			if share.First > extent.At {
				all = append(all, extent.untilStored(share.First))
			}
			extent = extent.Clip(extent.untilStored(share.End).End, extent.End)
		}
		if extent.blocks() > 0 {
			all = append(all, extent)
		}
	}

	if end == size {
		return all, 0
	}
	return all, end
}
