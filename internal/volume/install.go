package volume

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
)

// Install brings this replica's metadata to the state of the image in r. File data that has changed
// becomes missing. Install may read r beyond the end of the image.
//
// If the image's header is invalid, the state is unchanged. After any other error or a crash, the
// state is invalid until another Install succeeds: Valid reports false and Applied returns 0. The
// next image need not contain what has been installed (ResumePoint).
func (v *Volume) Install(r io.Reader) error {
	v.checkpointMu.Lock()
	defer v.checkpointMu.Unlock()

	in := &installer{v: v, metaWriter: metaWriter{store: v.base.Store}}
	if err := in.run(r); err != nil {
		return fmt.Errorf("volume %s: install full copy: %w", v.base.Name, err)
	}
	return nil
}

// installer applies the pieces of an image in place.
type installer struct {
	metaWriter
	v       *Volume
	blocks  content.Txn
	index   uint64 // of the image; 0 before its header
	version uint64 // the image's cluster version
	base    resumePoint
	// All inodes before currentIno are installed. mustReserve is set if that inode has allocated
	// blocks.
	currentIno     schema.Ino
	currentFile    content.File
	mustReserve    bool
	unflushedBytes int // bytes since the last flush
	// oldInodes has the next inodes that the replica had before the image. oldInodesEnded means
	// that no others follow them.
	oldInodes      []schema.Ino
	oldInodesEnded bool
}

const (
	// installBufferBytes is the size of the buffer through which an image is read.
	installBufferBytes = 256 << 10
	// recordsPerCommit is the number of content records per commit.
	recordsPerCommit = 1024
	// installFlushBytes bounds the progress that a crash can undo.
	installFlushBytes = 64 << 20
)

// run installs the pieces in stream, and makes the state valid if they are a whole image.
func (in *installer) run(stream io.Reader) error {
	var putErr error
	streamErr := store.ReadStream(bufio.NewReaderSize(stream, installBufferBytes), func(key, value []byte) error {
		putErr = in.put(key, value)
		return putErr
	})
	if putErr != nil {
		return in.v.base.ReportDamage(putErr, true /* stops */)
	}

	if !in.hasHeader() {
		if streamErr == nil {
			streamErr = io.ErrUnexpectedEOF
		}
		return fmt.Errorf("%w: no header: %w", ErrBadImage, streamErr)
	}
	if streamErr != nil {
		return in.suspend(streamErr)
	}
	return in.finish()
}

// hasHeader reports whether the image's header has arrived. The header sets in.index, and never to
// 0.
func (in *installer) hasHeader() bool { return in.index != 0 }

// suspend keeps what has arrived of a broken stream, so that the next image can leave it out. It
// returns streamErr together with its own errors.
func (in *installer) suspend(streamErr error) error {
	if errors.Is(streamErr, store.ErrBadStream) {
		streamErr = fmt.Errorf("%w: %w", ErrBadImage, streamErr)
	}

	commitErr := in.commit()
	flushErr := in.store.FlushMeta(context.Background())
	return errors.Join(streamErr, commitErr, flushErr)
}

// finish makes the state valid after the last piece.
func (in *installer) finish() error {
	if err := in.commit(); err != nil {
		return err
	}

	// Entries that were applied before a crash, and not again, may have created objects.
	if err := in.v.removeStrayObjects(); err != nil {
		return err
	}
	return in.v.validate(in.index)
}

// put handles the next pair of the stream. The first, and no other, must be the header.
func (in *installer) put(key, value []byte) error {
	isFirst := !in.hasHeader()
	isHeader := len(key) > 0 && PieceKind(key[0]) == imageHeader
	if len(key) == 0 || isHeader != isFirst {
		return fmt.Errorf("%w: a piece is out of place", ErrBadImage)
	}
	if isHeader {
		return in.begin(value)
	}

	if err := in.putPiece(PieceKind(key[0]), bytes.Clone(key[1:]), value); err != nil {
		return err
	}

	in.batchBytes += len(key) + len(value)
	if in.full() {
		return in.commit()
	}
	return nil
}

// putPiece checks a piece and adds it to the pending changes. It retains key. For a PieceDelete,
// key and value are the start and the end of a range of keys.
func (in *installer) putPiece(kind PieceKind, key, value []byte) error {
	switch {
	case kind == imageAlive:
		return nil

	case kind == PieceGone && len(value) == 2*8:
		// The value is the first inode and the count.
		first := schema.Ino(binary.BigEndian.Uint64(value))
		count := schema.Ino(binary.BigEndian.Uint64(value[8:]))
		return in.removeInodes(first, first+count)

	case kind == PieceSet && isReplicatedKey(key):
		return in.setRecord(key, value)

	case kind == PieceDelete && isReplicatedKey(key) && isPrefixRange(key, value):
		// Chunk records describe blocks, which must be freed with them.
		if key[0] == content.PrefixChunk {
			in.blocks.Uninstall(key, value)
			return nil
		}
		return in.deleteRange(key, bytes.Clone(value))
	}
	return fmt.Errorf("%w: a piece of kind %d for the key %.32x", ErrBadImage, kind, key)
}

// setRecord applies a PieceSet.
func (in *installer) setRecord(key, value []byte) error {
	if key[0] == content.PrefixChunk {
		// Chunk records describe blocks, which become missing if they have changed.
		in.blocks.Install(&in.currentFile, key, bytes.Clone(value))
		return nil
	}

	if key[0] == schema.PrefixInode && len(key) == inodeKeyBytes {
		if err := in.beginInode(schema.InoOfKey(key), value); err != nil {
			return err
		}
	}
	in.batch.Set(key, bytes.Clone(value))
	return nil
}

// full reports whether enough changes are pending for a commit.
func (in *installer) full() bool {
	return in.batchBytes >= metaBatchBytes || in.blocks.Changes()+len(in.blocks.Ops) >= recordsPerCommit
}

// begin checks the header, and marks the state as invalid.
func (in *installer) begin(header []byte) error {
	own, err := in.v.ownResumePoint()
	if err != nil {
		return err
	}

	// The header is the cluster version and the index, followed by the image's base.
	const numbersBytes = 2 * 8
	var version, index uint64
	if len(header) < numbersBytes || !schema.ReadNumbers(header[:numbersBytes], &version, &index) {
		return fmt.Errorf("%w: invalid header", ErrBadImage)
	}
	if err := schema.CheckVersion(uint32(version)); err != nil {
		return err
	}

	// The replica must have all that the image leaves out, and nothing newer than the image.
	base, ok := decodeResumePoint(header[numbersBytes:])
	hasBase := ok && own.includes(base)
	newEnough := index > 0 && index >= own.floor
	if !hasBase || !newEnough {
		return fmt.Errorf("%w: it was not made for the state of this replica", ErrBadImage)
	}

	// No inode is installed yet, but from now on records may be as new as the image.
	if err := in.v.invalidate(base.advanced(0 /* end */, index)); err != nil {
		return err
	}

	missing, err := content.LoadMissing(in.store)
	in.index = index
	in.base = base
	in.version = version
	in.beginBlocks(missing)
	return err
}

// beginBlocks starts the next batch of content records.
func (in *installer) beginBlocks(missing uint64) {
	in.blocks.Begin(in.store, in.v.base.Packs, in.index, missing)
	in.blocks.Bundles = in.version >= clusterversion.Bundles
}

// includes reports whether p has every inode at least at the index at which other has it.
func (p resumePoint) includes(other resumePoint) bool {
	// The indexes change only where a step of either point ends.
	for _, step := range slices.Concat(other.steps, p.steps) {
		last := step.end - 1
		if other.indexOf(last) > p.indexOf(last) {
			return false
		}
	}
	return true
}

// advance records that all inodes before ino are installed.
func (in *installer) advance(ino schema.Ino) error {
	if ino < in.currentIno {
		return fmt.Errorf("%w: inode %d follows inode %d", ErrBadImage, ino, in.currentIno)
	}

	if in.mustReserve {
		// The inode that ends here has allocated ranges, which need space on this host. Reserve can
		// read them only once they are committed.
		if err := in.commit(); err != nil {
			return err
		}
		in.blocks.Reserve(uint64(in.currentIno))
	}

	in.currentIno = ino
	in.mustReserve = false
	return nil
}

// nextOldInode returns the first inode from currentIno on that the replica had before the image, or
// AllInodes. It reads ahead, because an image asks about each new inode, and about each gap between
// the volume's inodes however old it is.
func (in *installer) nextOldInode() (schema.Ino, error) {
	const readAhead = 64

	passed, _ := slices.BinarySearch(in.oldInodes, in.currentIno)
	in.oldInodes = in.oldInodes[passed:]
	if len(in.oldInodes) == 0 && !in.oldInodesEnded {
		page, err := readInodePage(in.store, in.currentIno, schema.AllInodes, readAhead)
		if err != nil {
			return 0, err
		}
		for _, inode := range page {
			in.oldInodes = append(in.oldInodes, inode.Ino)
		}
		in.oldInodesEnded = len(page) < readAhead
	}

	if len(in.oldInodes) == 0 {
		return schema.AllInodes, nil
	}
	return in.oldInodes[0], nil
}

// beginInode ends the previous inode, and prepares for the records of ino. record is the encoded
// inode from the image, which the caller stores. If the replica has an earlier state of the inode,
// beginInode drops what the following pieces would not replace.
func (in *installer) beginInode(ino schema.Ino, record []byte) error {
	inode, err := schema.DecodeInode(ino, record)
	if err != nil {
		return fmt.Errorf("%w: %v", ErrBadImage, err)
	}
	if err := in.advance(ino); err != nil {
		return err
	}
	in.currentFile = inode.File()
	in.mustReserve = inode.Unwritten > 0

	var old *schema.Inode
	nextOld, err := in.nextOldInode()
	if err == nil && nextOld == ino {
		old, err = schema.LoadInode(in.store, ino)
	}
	if old == nil {
		in.reindex(ino, "" /* old */, inode.Former)
		return err
	}
	if in.base.indexOf(ino) == 0 {
		// The image takes the inode for new, so it does not say which of its records are gone.
		removeErr := in.removeInode(old)
		in.reindex(ino, "" /* old */, inode.Former)
		return removeErr
	}

	in.reindex(ino, old.Former, inode.Former)
	switch {
	case old.HasBlocks() && inode.Inline:
		in.blocks.Discard(uint64(ino))
	case old.Unwritten > 0:
		// The allocated ranges may change. advance reserves those that the image has.
		in.blocks.Unreserve(uint64(ino))
	}
	return nil
}

// removeInode removes an inode with its blocks and all its records.
func (in *installer) removeInode(inode *schema.Inode) error {
	if inode.HasBlocks() {
		in.blocks.Discard(uint64(inode.Ino))
	}

	in.reindex(inode.Ino, inode.Former, "" /* now */)
	err := in.deleteInode(inode.Ino, schema.PrefixXattr, schema.PrefixDirent, schema.PrefixInline, schema.PrefixVersion)
	if err != nil {
		return err
	}

	// When beginInode is the caller, new records of this inode follow. They must not be overtaken
	// by these deletions.
	if inode.Ino == in.currentIno {
		return in.commit()
	}
	return nil
}

// removeInodes removes the inodes in [first, end).
func (in *installer) removeInodes(first, end schema.Ino) error {
	if err := in.advance(first); err != nil {
		return err
	}

	nextOld, err := in.nextOldInode()
	if err != nil {
		return err
	}

	err = eachInode(in.store, nextOld, end, func(inode *schema.Inode) error {
		if err := in.removeInode(inode); err != nil {
			return err
		}
		if in.full() {
			return in.commit()
		}
		return nil
	})
	if err != nil {
		return err
	}
	return in.advance(end)
}

// commit commits the pending changes together with the progress.
func (in *installer) commit() error {
	// The operations below could hide that an object has lost blocks which have no checksums.
	in.blocks.NoteLost(in.store, 0 /* from */)
	if err := in.blocks.Err(); err != nil {
		return err
	}

	for i := range in.blocks.Ops {
		if err := in.blocks.Ops[i].Run(in.store, in.v.base.Packs); err != nil {
			return err
		}
	}

	// Nothing repeats these operations once the progress is durable, so they must be durable first.
	if len(in.blocks.Ops) > 0 {
		if err := in.store.SyncObjects(context.Background()); err != nil {
			return err
		}
	}

	in.blocks.Publish(&in.batch)
	in.batch.Set(schema.KeyResume, in.base.advanced(in.currentIno, in.index).encode())
	in.unflushedBytes += in.batchBytes
	if err := in.metaWriter.commit(); err != nil {
		return err
	}
	in.beginBlocks(in.blocks.Missing)

	// An occasional flush bounds the progress that a crash can undo.
	if in.unflushedBytes < installFlushBytes {
		return nil
	}
	in.unflushedBytes = 0
	return in.store.FlushMeta(context.Background())
}

// invalidate durably marks the state as incomplete and drops the in-memory state. It stores point,
// from which another image can continue if this one is interrupted.
func (v *Volume) invalidate(point resumePoint) (err error) {
	v.base.BetweenEntries(func() {
		v.Blocks.ForgetReceived()
		err = v.base.WriteBacklog(txn.AllEntries)
		if err != nil {
			return
		}

		// The blocks that the image leaves alone must be durable, because the log will not be
		// replayed.
		err = v.base.Store.SyncObjects(context.Background())
		if err != nil {
			return
		}
		v.base.UpdateLocal(func() { err = v.markInvalid(point) })
	})
	return err
}

// markInvalid is the part of invalidate that excludes readers too.
func (v *Volume) markInvalid(point resumePoint) error {
	// The log will not be replayed, so the effects of its entries are obsolete.
	var batch store.Batch
	batch.DeleteRange([]byte{schema.PrefixEffects}, []byte{schema.PrefixEffects + 1})
	batch.Set(schema.KeyValid, []byte{invalidMark})
	batch.Set(schema.KeyResume, point.encode())
	if !point.includes(pointAt(1)) {
		// Inodes that the image takes for new get new places, even for their old blocks.
		batch.Delete(schema.KeyDoubted)
	}
	if err := v.base.Store.Commit(&batch); err != nil {
		return err
	}
	if err := v.base.Store.FlushMeta(context.Background()); err != nil {
		return err
	}

	// load finds the mark, and so only drops what is in memory.
	return v.load(false /* restoring */)
}

// validate marks the state, which must be at index, as complete and loads it.
func (v *Volume) validate(index uint64) error {
	if err := v.base.Store.SyncObjects(context.Background()); err != nil {
		return err
	}

	var err error
	v.base.Update(func() { err = v.markValid(index) })
	return err
}

// markValid is the part of validate that runs within base.Update.
func (v *Volume) markValid(index uint64) error {
	stored, err := schema.Get(v.base.Store, schema.KeyState)
	if err != nil {
		return err
	}
	state, err := schema.DecodeState(stored)
	if err != nil {
		return err
	}
	if state.Applied != index {
		return fmt.Errorf("%w: the metadata is at index %d, but %d was expected", ErrBadImage, state.Applied, index)
	}

	// A state without the mark is valid. validate has synced the objects, so index is a checkpoint.
	var batch store.Batch
	batch.Delete(schema.KeyValid)
	batch.Delete(schema.KeyResume)
	batch.Set(schema.KeyCheckpoint, binary.BigEndian.AppendUint64(nil, index))
	if err := v.base.Store.Commit(&batch); err != nil {
		return err
	}
	if err := v.base.Store.FlushMeta(context.Background()); err != nil {
		return err
	}

	if err := v.load(false /* restoring */); err != nil {
		return err
	}
	v.wakeWaiters()
	return nil
}
