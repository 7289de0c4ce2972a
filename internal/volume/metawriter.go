package volume

import (
	"bytes"
	"errors"
	"fmt"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/fsck"
	"holdfast/internal/volume/schema"
)

// metaWriter writes metadata in batches of a bounded size.
type metaWriter struct {
	store      store.Store
	batch      store.Batch
	batchBytes int
}

// metaBatchBytes is the amount of metadata per commit.
const metaBatchBytes = 256 << 10

// set adds a pair to the batch. It retains key and value until the batch is committed.
func (w *metaWriter) set(key, value []byte) error {
	w.batch.Set(key, value)
	return w.commitIfFull(len(key) + len(value))
}

// commitIfFull adds size to that of the batch, and commits the batch once it is large enough.
func (w *metaWriter) commitIfFull(size int) error {
	w.batchBytes += size
	if w.batchBytes < metaBatchBytes {
		return nil
	}
	return w.commit()
}

func (w *metaWriter) commit() error {
	if err := w.store.Commit(&w.batch); err != nil {
		return fmt.Errorf("write metadata: %w", err)
	}
	w.batch.Reset()
	w.batchBytes = 0
	return nil
}

// deleteRange deletes the committed keys in [lo, hi). Most ranges are empty or short, and a range
// deletion slows down all reads until it is compacted away, so a few keys are deleted one by one.
func (w *metaWriter) deleteRange(lo, hi []byte) error {
	const few = 64
	if bytes.Compare(lo, hi) >= 0 {
		return nil
	}

	before := len(w.batch.Ops)
	err := w.store.Scan(lo, hi, func(key, _ []byte) bool {
		w.batch.Delete(bytes.Clone(key))
		w.batchBytes += len(key)
		return len(w.batch.Ops)-before <= few
	})

	if len(w.batch.Ops)-before > few {
		// There are too many keys, so one range deletion replaces those collected above.
		w.batch.Ops = w.batch.Ops[:before]
		w.batch.DeleteRange(lo, hi)
	}
	return err
}

// reindex updates the index of the predecessor's handles for an inode whose Former changes.
func (w *metaWriter) reindex(ino schema.Ino, old, now schema.Former) {
	schema.Reindex(ino, old, now, w.batch.Set, w.batch.Delete)
	w.batchBytes += len(old) + len(now)
}

// deleteInode deletes an inode and its records with the given prefixes.
func (w *metaWriter) deleteInode(ino schema.Ino, prefixes ...byte) error {
	w.batch.Delete(schema.InodeKey(ino))
	w.batchBytes += schema.InodeFixedBytes

	for _, prefix := range prefixes {
		lo := schema.NumberKey(prefix, uint64(ino))
		hi := schema.NumberKey(prefix, uint64(ino)+1)
		if err := w.deleteRange(lo, hi); err != nil {
			return err
		}
	}
	return nil
}

// inodesPerPage is the number of inodes that eachInode reads at once.
const inodesPerPage = 512

// inodeKeyBytes is the length of a schema.InodeKey: the prefix and the number.
const inodeKeyBytes = 1 + 8

// eachInode calls fn for the inodes in [first, end), until fn fails. fn may change the store.
func eachInode(source store.Store, first, end schema.Ino, fn func(inode *schema.Inode) error) error {
	for first < end {
		page, err := readInodePage(source, first, end, inodesPerPage)
		if err != nil {
			return err
		}
		for _, inode := range page {
			if err := fn(inode); err != nil {
				return err
			}
		}

		if len(page) < inodesPerPage {
			break
		}
		first = page[inodesPerPage-1].Ino + 1
	}
	return nil
}

// readInodePage returns the first inodes in [first, end), at most limit of them.
func readInodePage(source store.Store, first, end schema.Ino, limit int) ([]*schema.Inode, error) {
	var page []*schema.Inode
	var corrupt error
	err := source.Scan(schema.InodeKey(first), schema.InodeKey(end), func(key, value []byte) bool {
		if len(key) != inodeKeyBytes {
			corrupt = fsck.BadStructure("the key %.32x has %d bytes", key, len(key))
			return false
		}
		inode, err := schema.DecodeInode(schema.InoOfKey(key), value)
		if err != nil {
			corrupt = err
			return false
		}

		page = append(page, inode)
		return len(page) < limit
	})
	return page, errors.Join(corrupt, err)
}
