package volume

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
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
	var failed error
	err := store.ReadStream(bufio.NewReaderSize(r, 256<<10), func(key, value []byte) error {
		failed = in.put(key, value)
		return failed
	})
	switch {
	case failed != nil:
		err = v.base.ReportDamage(failed, true)
	case in.index == 0:
		err = fmt.Errorf("%w: no header: %w", ErrBadImage, cmp.Or(err, io.ErrUnexpectedEOF))
	case err != nil:
		if errors.Is(err, store.ErrBadStream) {
			err = fmt.Errorf("%w: %w", ErrBadImage, err)
		}
		err = errors.Join(err, in.commit(), v.base.Store.FlushMeta(context.Background())) // keep what has arrived
	default:
		if err = in.commit(); err == nil {
			// Entries that were applied before a crash, and not again, may have created objects.
			err = v.removeStrayObjects()
		}
		if err == nil {
			err = v.validate(in.index)
		}
	}
	if err != nil {
		return fmt.Errorf("volume %s: install full copy: %w", v.base.Name, err)
	}
	return nil
}

// installer applies the pieces of an image in place.
type installer struct {
	metaWriter
	v      *Volume
	blocks content.Txn
	index  uint64 // of the image; 0 before its header
	base   resumePoint
	// All inodes before done are installed. reserving is set if the inode at done has allocated
	// blocks.
	done      schema.Ino
	reserving bool
	flushed   int // bytes since the last flush
}

const (
	// installChanges is the number of content records per commit.
	installChanges = 1024
	// installFlushBytes bounds the progress that a crash can undo.
	installFlushBytes = 64 << 20
)

func (in *installer) put(key, value []byte) (err error) {
	if len(key) == 0 || (PieceKind(key[0]) == imageHeader) != (in.index == 0) {
		return fmt.Errorf("%w: a piece is out of place", ErrBadImage)
	}
	switch kind, key := PieceKind(key[0]), bytes.Clone(key[1:]); {
	case kind == imageHeader:
		return in.begin(value)
	case kind == imageAlive:
	case kind == PieceGone && len(value) == 16:
		first := schema.Ino(binary.BigEndian.Uint64(value))
		err = in.removeInodes(first, first+schema.Ino(binary.BigEndian.Uint64(value[8:])))
	case (kind != PieceSet && kind != PieceDelete) || !isReplicatedKey(key) || (kind == PieceDelete && !isPrefixRange(key, value)):
		return fmt.Errorf("%w: a piece of kind %d for the key %.32x", ErrBadImage, kind, key)
	case key[0] == content.PrefixChunk && kind == PieceSet:
		in.blocks.Install(key, bytes.Clone(value))
	case key[0] == content.PrefixChunk:
		in.blocks.Uninstall(key, value)
	case kind == PieceDelete:
		err = in.deleteRange(key, bytes.Clone(value))
	case key[0] == schema.PrefixInode && len(key) == 9:
		err = in.beginInode(schema.InoOfKey(key), value)
		fallthrough
	default:
		in.batch.Set(key, bytes.Clone(value))
	}
	in.bytes += len(key) + len(value)
	if err == nil && in.full() {
		err = in.commit()
	}
	return err
}

func (in *installer) full() bool {
	return in.bytes >= metaBatchBytes || in.blocks.Changes()+len(in.blocks.Ops) >= installChanges
}

// begin checks the header, and marks the state as invalid.
func (in *installer) begin(header []byte) error {
	own, err := in.v.point()
	if err != nil {
		return err
	}
	var version, index uint64
	if len(header) < 16 || !schema.ReadNumbers(header[:16], &version, &index) {
		return fmt.Errorf("%w: invalid header", ErrBadImage)
	}
	if err := schema.CheckVersion(uint32(version)); err != nil {
		return err
	}
	base, ok := decodeResumePoint(header[16:])
	for _, s := range slices.Concat(base.steps, own.steps) {
		ok = ok && base.since(s.end-1) <= own.since(s.end-1)
	}
	if !ok || index == 0 || index < own.floor {
		return fmt.Errorf("%w: it was not made for the state of this replica", ErrBadImage)
	}
	if err := in.v.invalidate(base.advanced(0, index)); err != nil {
		return err
	}
	missing, err := content.LoadMissing(in.store)
	in.index = index
	in.base = base
	in.blocks.Begin(in.store, in.v.base.Packs, index, missing)
	return err
}

// advance records that all inodes before ino are installed.
func (in *installer) advance(ino schema.Ino) error {
	if ino < in.done {
		return fmt.Errorf("%w: inode %d follows inode %d", ErrBadImage, ino, in.done)
	}
	if in.reserving {
		if err := in.commit(); err != nil { // so that the allocated ranges can be read
			return err
		}
		in.blocks.Reserve(uint64(in.done))
	}
	in.done = ino
	in.reserving = false
	return nil
}

// beginInode prepares for the records of an inode.
func (in *installer) beginInode(ino schema.Ino, record []byte) error {
	n, err := schema.DecodeInode(ino, record)
	if err != nil {
		return fmt.Errorf("%w: %v", ErrBadImage, err)
	}
	if err := in.advance(ino); err != nil {
		return err
	}
	in.reserving = n.Unwritten > 0
	old, err := schema.LoadInode(in.store, ino)
	if old != nil && in.base.since(ino) == 0 { // the image does not say which of its records are gone
		old, err = nil, in.removeInode(old)
	}
	in.reindex(ino, cmp.Or(old, &schema.Inode{}).Former, n.Former)
	switch {
	case old == nil:
		return err
	case old.HasBlocks() && n.Inline:
		in.blocks.Discard(uint64(ino))
	case old.Unwritten > 0:
		in.blocks.Unreserve(uint64(ino))
	}
	return nil
}

func (in *installer) removeInode(n *schema.Inode) error {
	if n.HasBlocks() {
		in.blocks.Discard(uint64(n.Ino))
	}
	in.reindex(n.Ino, n.Former, "")
	if err := in.deleteInode(n.Ino, schema.PrefixXattr, schema.PrefixDirent, schema.PrefixInline, schema.PrefixVersion); err != nil {
		return err
	}
	if n.Ino == in.done { // new records follow, and must not be overtaken by these deletions
		return in.commit()
	}
	return nil
}

// removeInodes removes the inodes in [first, end).
func (in *installer) removeInodes(first, end schema.Ino) error {
	if err := in.advance(first); err != nil {
		return err
	}
	err := eachInode(in.store, first, end, func(n *schema.Inode) error {
		if err := in.removeInode(n); err != nil || !in.full() {
			return err
		}
		return in.commit()
	})
	if err != nil {
		return err
	}
	return in.advance(end)
}

// commit commits the pending changes together with the progress.
func (in *installer) commit() error {
	in.blocks.NoteLost(in.store, 0)
	if err := in.blocks.Err(); err != nil {
		return err
	}
	for i := range in.blocks.Ops {
		if err := in.blocks.Ops[i].Run(in.store, in.v.base.Packs); err != nil {
			return err
		}
	}
	if len(in.blocks.Ops) > 0 { // nothing repeats them once the progress is durable
		if err := in.store.SyncObjects(context.Background()); err != nil {
			return err
		}
	}
	in.blocks.Publish(&in.batch)
	in.batch.Set(schema.KeyResume, in.base.advanced(in.done, in.index).encode())
	in.flushed += in.bytes
	if err := in.metaWriter.commit(); err != nil {
		return err
	}
	in.blocks.Begin(in.store, in.v.base.Packs, in.index, in.blocks.Missing)
	if in.flushed < installFlushBytes {
		return nil
	}
	in.flushed = 0
	return in.store.FlushMeta(context.Background())
}

// invalidate durably marks the state as incomplete and drops the in-memory state.
func (v *Volume) invalidate(point resumePoint) error {
	v.base.ApplyMu.Lock()
	defer v.base.ApplyMu.Unlock()
	v.Blocks.ForgetReceived()
	// The blocks that the image leaves alone must be durable, because the log will not be replayed.
	if err := v.base.Store.SyncObjects(context.Background()); err != nil {
		return err
	}
	v.base.Mu.Lock()
	defer v.base.Mu.Unlock()
	v.base.Changes++
	var b store.Batch
	b.DeleteRange([]byte{schema.PrefixEffects}, []byte{schema.PrefixEffects + 1})
	b.Set(schema.KeyValid, []byte{0})
	b.Set(schema.KeyResume, point.encode())
	if err := v.base.Store.Commit(&b); err != nil {
		return err
	}
	if err := v.base.Store.FlushMeta(context.Background()); err != nil {
		return err
	}
	return v.load(false)
}

// validate marks the state, which must be at index, as complete and loads it.
func (v *Volume) validate(index uint64) error {
	if err := v.base.Store.SyncObjects(context.Background()); err != nil {
		return err
	}
	v.base.ApplyMu.Lock()
	defer v.base.ApplyMu.Unlock()
	v.base.Mu.Lock()
	defer v.base.Mu.Unlock()
	stored, err := schema.Get(v.base.Store, schema.KeyState)
	if err != nil {
		return err
	}
	st, err := schema.DecodeState(stored)
	if err != nil {
		return err
	}
	if st.Applied != index {
		return fmt.Errorf("%w: the metadata is at index %d, but %d was expected", ErrBadImage, st.Applied, index)
	}
	var b store.Batch
	b.Delete(schema.KeyValid)
	b.Delete(schema.KeyResume)
	b.Set(schema.KeyCheckpoint, binary.BigEndian.AppendUint64(nil, index))
	if err := v.base.Store.Commit(&b); err != nil {
		return err
	}
	if err := v.base.Store.FlushMeta(context.Background()); err != nil {
		return err
	}
	if err := v.load(false); err != nil {
		return err
	}
	v.wakeWaiters()
	return nil
}
