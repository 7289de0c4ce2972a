package content

import (
	"context"
	"encoding/binary"

	"holdfast/internal/storage/store"
)

// A bundle is an object that holds blocks of many files, back to back. A host file for each small
// file would cost a flush in each checkpoint, and several seeks in each scan.
//
// Bundles are numbered like packs, and the same records say which blocks lie in them. They differ
// in how their space is tracked. The log fills a pack, so a pack's live ranges must be recorded.
// Every block of a bundle is handed out here, exactly once, so it is enough to record the ranges
// that are given back. Creating or removing a file then reads no record of the bundle, and a sweep
// takes time only for what has been removed since the last one.

const (
	// bundleBit distinguishes a bundle from the packs of the log, whose numbers are lower.
	bundleBit = 1 << 62
	// BundleBlocks is the size of a bundle. It is part of the format.
	BundleBlocks = 64 << 20 / BlockBytes

	// smallBlocks is how far a file can grow in bundles. A hard disk reads about as much in the
	// time of a seek.
	smallBlocks = 1 << 20 / BlockBytes
	// maxPieces limits the fragments of a file that grows slowly, between other files.
	maxPieces = 16
	// maxInstalledBlocks is the size up to which a rebuild puts a file into bundles. It is larger
	// than smallBlocks because the file is known not to grow meanwhile.
	maxInstalledBlocks = 16 * smallBlocks
)

// IsBundle reports whether a result of IsPack is a bundle.
func IsBundle(pack uint64) bool { return pack&bundleBit != 0 }

// series is a sequence of bundles that are filled in order. Its value is the number of the first.
type series uint64

const (
	// writtenSeries is filled by log entries and images.
	writtenSeries series = bundleBit
	// movedSeries is filled by a Move, which writes its blocks before it records them.
	movedSeries series = bundleBit | bundleBit>>1
)

func seriesOf(bundle uint64) series { return series(bundle) & movedSeries }

// extentAt returns the place for the blocks [first, end) of a file at a position of the series,
// which counts blocks. The result is shorter if the bundle ends first.
func (s series) extentAt(position, first, end uint64) extent {
	inBundle := position % BundleBlocks
	return extent{
		first:     first,
		end:       min(end, first+BundleBlocks-inBundle),
		pack:      uint64(s) + position/BundleBlocks,
		packBlock: inBundle,
	}
}

// endOf returns the number of blocks that a series has handed out.
func (t *Txn) endOf(s series) uint64 {
	return t.number(putKey(&t.keyBuf, prefixCount, uint64(s), countFilled))
}

func (t *Txn) setEnd(s series, position uint64) {
	t.setNumber(t.key(prefixCount, uint64(s), countFilled), position)
}

// belongsInBundle reports whether new blocks of a file should go into a bundle, to spare it a home
// object. That is so for a small file, and for the rest of a file that large writes have put into
// packs. file.Blocks must include span.
func (t *Txn) belongsInBundle(file *File, span Range) bool {
	end := max(BlocksTo(file.Size), span.End)
	tail := Range{File: file.ID, First: end - min(end, smallBlocks), End: end}
	if !t.Bundles || span.First >= span.End || span.First < tail.First {
		return false
	}

	// Most writes need no lookup.
	isSmall := tail.First == 0
	if isSmall && file.Blocks-span.Blocks() < maxPieces {
		return true
	}
	if !isSmall && !file.Packed {
		return false
	}

	pieces := t.overlapping(new(fewExtents)[:], prefixPlaced, tail)
	if len(pieces) >= maxPieces {
		return false
	}
	for _, piece := range pieces {
		if !IsBundle(piece.pack) {
			return true
		}
	}
	return isSmall
}

// placeInBundle gives new places to span, which must not be placed, and appends them to all.
func (t *Txn) placeInBundle(all []place, span Range) []place {
	position := t.endOf(writtenSeries)
	for first := span.First; first < span.End; {
		piece := writtenSeries.extentAt(position, first, span.End)
		t.addExtent(prefixPlaced, span.File, piece)
		all = append(all, piece.place())

		position += piece.blocks()
		first = piece.end
	}

	t.setEnd(writtenSeries, position)
	return all
}

// Freed is a range of an object that no file uses any longer, but that still takes space. Its File
// is the object.
type Freed struct {
	Range
	// Index is the applied index at which it became unused.
	Index uint64
}

// release records that the place of an extent in a bundle has become unused.
func (t *Txn) release(unused extent) {
	t.addFreed(Range{File: unused.pack | packBit, First: unused.packBlock, End: unused.packBlock + unused.blocks()})
}

// addFreed stores the record of a Freed: the uvarints length and index.
func (t *Txn) addFreed(span Range) {
	value := binary.AppendUvarint(t.arena.Buffer(2*binary.MaxVarintLen64), span.Blocks())
	value = binary.AppendUvarint(value, t.index)
	t.records.Set(t.key(prefixFreed, span.File, span.End), value)
}

func decodeFreed(key, value []byte) (freed Freed, err error) {
	freed.File, freed.End, err = splitKey(key)
	if err != nil {
		return freed, err
	}

	blocks, blocksBytes := binary.Uvarint(value)
	if blocksBytes <= 0 || blocks == 0 || blocks > freed.End || freed.End > MaxBlocks {
		return freed, corrupt("freed range", key)
	}
	index, indexBytes := binary.Uvarint(value[blocksBytes:])
	if indexBytes <= 0 || blocksBytes+indexBytes != len(value) {
		return freed, corrupt("freed range", key)
	}

	freed.First = freed.End - blocks
	freed.Index = index
	return freed, nil
}

// scanFreed calls fn for the records with keys in [lo, hi), until it returns false.
func scanFreed(records Scanner, lo, hi []byte, fn func(freed Freed) bool) error {
	var decodeErr error
	err := records.Scan(lo, hi, func(key, value []byte) bool {
		var freed Freed
		freed, decodeErr = decodeFreed(key, value)
		return decodeErr == nil && fn(freed)
	})
	if err != nil {
		return err
	}
	return decodeErr
}

// ScanFreed calls fn for the ranges of bundles that await a sweep, in order, until it returns
// false. It needs no lock, because only a sweep changes such a record.
func ScanFreed(records Scanner, fn func(freed Freed) bool) error {
	return scanFreed(records, Key(prefixFreed, packBit, 0), []byte{prefixFreed + 1}, fn)
}

// SweepBundles gives the space of unused ranges back to the host. They must come from ScanFreed, in
// order, and a checkpoint must cover them. Entries may be applied meanwhile. The caller then syncs
// the objects and calls MarkFreed.
func SweepBundles(ctx context.Context, objects store.Store, unused []Range) error {
	for len(unused) > 0 {
		if err := ctx.Err(); err != nil {
			return err
		}

		count := 1
		for count < len(unused) && unused[count].File == unused[0].File {
			count++
		}

		if err := sweepBundle(objects, unused[:count]); err != nil {
			return err
		}
		unused = unused[count:]
	}
	return nil
}

// sweepBundle is like SweepBundles for the ranges of one bundle.
func sweepBundle(objects store.Store, unused []Range) error {
	object := unused[0].File

	var t Txn
	t.records.Reset(objects)
	swept := t.number(Key(prefixCount, object, countSwept))
	if err := t.Err(); err != nil {
		return err
	}
	if swept+Bytes(unused)/BlockBytes == BundleBlocks {
		return objects.RemoveObject(object)
	}

	// A range may never have been written. A hole beyond the end would set the object's length, and
	// so could cut off what an entry is appending.
	length, err := objects.ObjectLength(object)
	if err != nil {
		return err
	}
	for _, hole := range joined(unused) {
		off := int64(hole.First * BlockBytes)
		end := min(int64(hole.End*BlockBytes), length)
		if off >= end {
			break
		}
		// Damage may have cut the object within a block, which a hole would not free. Unlike a
		// truncation, a write cannot shorten the object.
		if partial := end % BlockBytes; partial != 0 {
			if err := objects.WriteObject(object, end-partial, make([]byte, BlockBytes)); err != nil {
				return err
			}
			end += BlockBytes - partial
		}
		if err := objects.PunchObject(object, off, end-off); err != nil {
			return err
		}
	}
	return nil
}

// joined returns sorted ranges with the adjacent ones merged.
func joined(ranges []Range) (all []Range) {
	for _, next := range ranges {
		if last := len(all) - 1; last >= 0 && all[last].File == next.File && all[last].End == next.First {
			all[last].End = next.End
		} else {
			all = append(all, next)
		}
	}
	return all
}

// MarkFreed records that the space of a Freed has durably returned to the host.
func (t *Txn) MarkFreed(span Range) {
	t.records.Delete(t.key(prefixFreed, span.File, span.End))
	if _, inBundle := IsPack(span.File); !inBundle {
		return
	}

	key := t.key(prefixCount, span.File, countSwept)
	swept := t.number(key) + span.Blocks()
	if swept == BundleBlocks {
		t.records.Delete(key)
	} else {
		t.setNumber(key, swept)
	}
}

// FilledBytes returns the length of the part of a bundle that has been handed out. A crash may
// leave data beyond it, which is overwritten as the bundle fills.
func (t *Txn) FilledBytes(bundle uint64) uint64 {
	owner := seriesOf(bundle)
	start := (bundle - uint64(owner)) * BundleBlocks
	end := max(t.endOf(owner), start)
	return min(end-start, BundleBlocks) * BlockBytes
}
