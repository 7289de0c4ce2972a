package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
)

// PieceKind is the type of a Piece.
type PieceKind uint8

// The kinds of Piece. These values are part of the backup format.
const (
	PieceData   PieceKind = 2 // object Ino holds Data at Off
	PieceSet    PieceKind = 5 // metadata Key is Data
	PieceDelete PieceKind = 6 // there are no metadata keys in [Key, Data)
	PieceGone   PieceKind = 7 // the Length inodes starting at Ino do not exist
)

// Piece is one unit of a Copy. Passing the pieces to a Restorer in order rebuilds the volume's
// state.
type Piece struct {
	Kind        PieceKind
	Ino         Ino
	Off, Length uint64
	Key, Data   []byte
}

// Copy copies a running volume. The result is the state at exactly one index, the applied index
// when Finish is called. The documentation of package backup explains why this works.
type Copy struct {
	// Repair is called by Objects for blocks that this replica cannot deliver. If it returns nil,
	// they are read again. By default it returns its argument.
	Repair func(ctx context.Context, e *filedata.BlockError) error

	v        *Volume
	since    uint64
	watch    func(p *Piece)
	newEpoch bool // the index since belongs to an earlier epoch, and starting a new epoch may have changed any inode
	limit    Ino  // inodes with this or a higher number did not exist when the copy started
	page     int  // number of inodes scanned per batch; Apply is blocked during a batch

	cursor Ino   // the last inode that Objects has reached; guarded by v.ApplyMu
	err    error // why the copy cannot continue; guarded by v.ApplyMu
	meta   store.MetaSnapshot
}

var (
	// ErrCopyBusy is returned by BeginCopy while another copy is in progress.
	ErrCopyBusy = errors.New("volume: another copy is in progress on this node: wait until it is done, or cancel it")
	// ErrCopyLost is returned by a Copy whose volume was replaced by an image.
	ErrCopyLost = errors.New("volume: this node received a full copy of the volume while the volume was being copied: start again")
	// ErrNotInHistory is returned by BeginCopy if the base index (since) is not part of the
	// volume's history.
	ErrNotInHistory = errors.New("volume: the base of the incremental copy is not in this volume's history: start with a full copy")
)

// BeginCopy starts a copy of everything that changed after the index since, or of the whole volume
// if since is 0. The caller must call Close.
//
// Apply calls watch for each write to a file that Copy.Objects has already passed. The caller
// must order such a piece after every piece that Copy.Objects has yielded so far. watch must be
// fast, and a piece's data is valid only during the call.
//
// After a crash or after installing an image, objects can be ahead of the applied index, and a copy
// would mix the two states. The caller must therefore first call WaitApplied with an index that was
// committed after this replica last started or received an image.
func (v *Volume) BeginCopy(since uint64, watch func(p *Piece)) (*Copy, error) {
	v.base.ApplyMu.Lock()
	defer v.base.ApplyMu.Unlock()
	v.base.Mu.RLock()
	defer v.base.Mu.RUnlock()
	switch {
	case !v.base.Valid:
		return nil, fmt.Errorf("volume %s: copy: %w", v.base.Name, txn.ErrInvalid)
	case v.copy != nil:
		return nil, ErrCopyBusy
	case since > v.base.State.Applied:
		return nil, fmt.Errorf("%w: it ends at entry %d, but this copy of volume %s ends at %d", ErrNotInHistory, since, v.base.Name, v.base.State.Applied)
	}
	history, err := schema.LoadHistory(v.base.Store)
	if err != nil {
		return nil, v.base.ReportDamage(fmt.Errorf("volume %s: copy: %w", v.base.Name, err), false)
	}
	for _, h := range history {
		if since > h.Backup && since < h.Restored {
			return nil, fmt.Errorf("%w: it ends at entry %d, but volume %s was later restored or recovered to entry %d", ErrNotInHistory, since, v.base.Name, h.Backup)
		}
	}
	anew := len(history) > 0 && since < history[len(history)-1].Restored
	c := &Copy{Repair: func(_ context.Context, e *filedata.BlockError) error { return e }, v: v, since: since, newEpoch: anew, watch: watch, limit: v.base.State.NextIno, page: copyPage}
	v.copy, v.onWrite = c, c.observe
	return c, nil
}

// observe calls c.watch for a write that Copy.Objects may not see. v.ApplyMu must be held.
func (c *Copy) observe(file, off uint64, data []byte) {
	if ino := Ino(file); ino <= c.cursor || ino >= c.limit {
		c.watch(&Piece{Kind: PieceData, Ino: ino, Off: off, Data: data})
	}
}

// copyPage is the default of Copy.page. Reading this many inodes takes a few hundred microseconds.
const copyPage = 512

// Objects yields the verified blocks that were written after the base index, without their patches.
// Later writes to files that it has already passed are reported to the watch function. A piece is
// valid only during the call to yield.
func (c *Copy) Objects(ctx context.Context, yield func(p *Piece) error) error {
	buf := make([]byte, pieceBlocks*content.BlockBytes)
	for {
		page, more, err := c.nextPage()
		if err != nil {
			return c.v.base.ReportDamage(fmt.Errorf("volume %s: copy objects: %w", c.v.base.Name, err), false)
		}
		for _, ino := range page {
			if err := c.object(ctx, ino, buf, yield); err != nil {
				return c.v.base.ReportDamage(fmt.Errorf("volume %s: copy object %d: %w", c.v.base.Name, ino, err), false)
			}
		}
		if !more {
			return nil
		}
	}
}

// nextPage advances the cursor over one batch of inodes and returns those whose objects must be
// copied. It runs while no entry is being applied, so objects and metadata agree: every earlier
// change to an object shows in its inode, and every later change is reported to watch.
func (c *Copy) nextPage() (page []Ino, more bool, err error) {
	c.v.base.ApplyMu.Lock()
	defer c.v.base.ApplyMu.Unlock()
	if c.err != nil {
		return nil, false, c.err
	}
	seen, last := 0, c.limit-1
	var bad error
	err = c.v.base.Store.Scan(schema.InodeKey(c.cursor+1), schema.InodeKey(c.limit), func(key, value []byte) bool {
		n, err := schema.DecodeInode(schema.InoOfKey(key), value)
		if err != nil {
			bad = err
			return false
		}
		if n.HasBlocks() && n.ChangedAfter(c.since) {
			page = append(page, n.Ino)
		}
		if seen++; seen == c.page {
			last, more = n.Ino, true
		}
		return !more
	})
	if err = errors.Join(bad, err); err == nil {
		c.cursor = last
	}
	return page, more, err
}

// pieceBlocks is the number of blocks in the longest PieceData that Objects yields.
const pieceBlocks = content.ChunkBlocks

// object yields the blocks of one file.
func (c *Copy) object(ctx context.Context, ino Ino, buf []byte, yield func(p *Piece) error) error {
	rest := content.Range{File: uint64(ino), End: content.MaxBlocks}
	// Blocks beyond the present size reach the copy through watch. Following them here would never
	// end for a file that keeps growing.
	n, err := schema.LoadInode(c.v.base.Store, ino)
	if n == nil || err != nil {
		return err
	}
	for rest.End = content.BlocksTo(n.File().Size); rest.First < rest.End; {
		var ranges []content.Range
		if err := c.v.Blocks.ViewBlocks(func(t *content.Txn) { ranges, rest.First = t.Written(rest, c.since, pieceBlocks) }); err != nil {
			return c.explain(err)
		}
		for _, r := range ranges {
			if err := c.read(ctx, r, buf); err != nil {
				return c.explain(err)
			}
			off := r.First * content.BlockBytes
			if err := yield(&Piece{Kind: PieceData, Ino: ino, Off: off, Data: buf[:min(r.Blocks()*content.BlockBytes, MaxFileBytes-off)]}); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

// read reads a range into buf, and has it repaired if necessary.
func (c *Copy) read(ctx context.Context, r content.Range, buf []byte) error {
	// Wait for the entry that is being applied. Its writes were watched before they took effect, so
	// the caller may have put them ahead of this piece, which must therefore contain them.
	if err := c.explain(nil); err != nil {
		return err
	}
	for try := 0; ; try++ {
		_, faults, err := c.v.Blocks.ReadBlocks(r, content.Cache, buf)
		switch {
		case err != nil || !faults.Any():
			return cmp.Or(err, ctx.Err())
		case try == filedata.RepairTries:
			return &filedata.BlockError{Faults: faults}
		}
		if err := c.Repair(ctx, &filedata.BlockError{Faults: faults}); err != nil {
			return err
		}
	}
}

// explain returns the reason why the copy was aborted, or else err. It waits for Apply.
func (c *Copy) explain(err error) error {
	c.v.base.ApplyMu.Lock()
	defer c.v.base.ApplyMu.Unlock()
	return cmp.Or(c.err, err)
}

// Finish stops watching and returns the index of the copy. Everything passed to watch so far is
// part of the copy.
func (c *Copy) Finish() (index uint64, err error) {
	c.v.base.ApplyMu.Lock()
	defer c.v.base.ApplyMu.Unlock()
	if c.err != nil {
		return 0, fmt.Errorf("volume %s: copy: %w", c.v.base.Name, c.err)
	}
	c.v.copy, c.v.onWrite = nil, nil
	index = c.v.Applied()
	if c.meta, err = c.v.base.Store.SnapshotMeta(); err != nil {
		return 0, fmt.Errorf("volume %s: copy: %w", c.v.base.Name, err)
	}
	return index, nil
}

// Close releases the copy, whether or not it is finished.
func (c *Copy) Close() error {
	c.v.base.ApplyMu.Lock()
	if c.v.copy == c {
		c.v.copy, c.v.onWrite = nil, nil
	}
	c.v.base.ApplyMu.Unlock()
	if c.meta == nil {
		return nil
	}
	return c.meta.Close()
}

// abortCopy fails any running copy. ApplyMu must be held.
func (v *Volume) abortCopy(why error) {
	if v.copy != nil {
		v.copy.err = why
		v.copy, v.onWrite = nil, nil
	}
}

// Metadata yields the metadata as of the index that Finish returned. An incremental copy yields
// only the changes after its base index.
func (c *Copy) Metadata(ctx context.Context, yield func(p *Piece) error) (err error) {
	switch out := (changes{ctx: ctx, meta: c.meta, yield: yield}); {
	case c.since == 0:
		err = out.each([]byte{0}, []byte{0xff})
	case c.newEpoch:
		err = out.replaceAll(replicatedPrefixes...)
	default:
		err = out.all(func(Ino) uint64 { return c.since })
	}
	if err != nil {
		return c.v.base.ReportDamage(fmt.Errorf("volume %s: copy metadata: %w", c.v.base.Name, err), false)
	}
	return nil
}

// applyWaiter is a pending WaitApplied call.
type applyWaiter struct {
	index uint64
	done  chan struct{}
}

// WaitApplied returns when this replica has applied the entry at index.
func (v *Volume) WaitApplied(ctx context.Context, index uint64) error {
	v.base.Mu.Lock()
	if v.base.State.Applied >= index {
		v.base.Mu.Unlock()
		return nil
	}
	w := applyWaiter{index, make(chan struct{})}
	v.waiters = append(v.waiters, w)
	v.base.Mu.Unlock()
	select {
	case <-w.done:
		return nil
	case <-ctx.Done():
		v.base.Mu.Lock()
		v.waiters = slices.DeleteFunc(v.waiters, func(o applyWaiter) bool { return o == w })
		v.base.Mu.Unlock()
		return fmt.Errorf("volume %s: wait until entry %d is applied (the last applied entry is %d): %w", v.base.Name, index, v.Applied(), context.Cause(ctx))
	}
}

// wakeWaiters wakes the waiters whose index has been applied. Mu must be held.
func (v *Volume) wakeWaiters() {
	v.waiters = slices.DeleteFunc(v.waiters, func(w applyWaiter) bool {
		if w.index > v.base.State.Applied {
			return false
		}
		close(w.done)
		return true
	})
}
