package volume

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"holdfast/internal/storage/store"
)

// PieceKind is the type of a Piece.
type PieceKind uint8

// The kinds of Piece. These values are part of the backup format.
const (
	PieceClear    PieceKind = 1 // object Ino is empty
	PieceData     PieceKind = 2 // object Ino holds Data at Off
	PieceTruncate PieceKind = 3 // object Ino ends at Off
	PiecePunch    PieceKind = 4 // object Ino has a hole of Length at Off
	PieceSet      PieceKind = 5 // metadata Key is Data
	PieceDelete   PieceKind = 6 // there are no metadata keys in [Key, Data)
	PieceGone     PieceKind = 7 // the Length inodes starting at Ino do not exist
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
	v        *Volume
	since    uint64
	watch    func(p *Piece)
	newEpoch bool // the index since belongs to an earlier epoch, and starting a new epoch may have changed any inode
	limit    Ino  // inodes with this or a higher number did not exist when the copy started
	page     int  // number of inodes scanned per batch; Apply is blocked during a batch

	cursor Ino   // the last inode that Objects has reached; guarded by v.applying
	err    error // why the copy cannot continue; guarded by v.applying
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
// Apply calls watch for each change to an object that Copy.Objects has already passed. The caller
// must order such a piece after every piece that Copy.Objects has yielded so far. watch must be
// fast, and a piece's data is valid only during the call.
//
// After a crash or after installing an image, objects can be ahead of the applied index, and a copy
// would mix the two states. The caller must therefore first call WaitApplied with an index that was
// committed after this replica last started or received an image.
func (v *Volume) BeginCopy(since uint64, watch func(p *Piece)) (*Copy, error) {
	v.applyMu.Lock()
	defer v.applyMu.Unlock()
	v.mu.RLock()
	defer v.mu.RUnlock()
	switch {
	case !v.valid:
		return nil, fmt.Errorf("volume %s: copy: %w", v.name, ErrInvalid)
	case v.copy != nil:
		return nil, ErrCopyBusy
	case since > v.state.applied:
		return nil, fmt.Errorf("%w: it ends at entry %d, but this copy of volume %s ends at %d", ErrNotInHistory, since, v.name, v.state.applied)
	}
	history, err := loadHistory(v.store)
	if err != nil {
		return nil, v.reportDamage(fmt.Errorf("volume %s: copy: %w", v.name, err), false)
	}
	for _, h := range history {
		if since > h.backup && since < h.restored {
			return nil, fmt.Errorf("%w: it ends at entry %d, but volume %s was later restored or recovered to entry %d", ErrNotInHistory, since, v.name, h.backup)
		}
	}
	anew := len(history) > 0 && since < history[len(history)-1].restored
	c := &Copy{v: v, since: since, newEpoch: anew, watch: watch, limit: v.state.nextIno, page: copyPage}
	v.copy = c
	return c, nil
}

// observe calls c.watch for each object change that Copy.Objects will not see. v.applying must be
// held.
func (c *Copy) observe(ops []objectOp) {
	for i := range ops {
		op := &ops[i]
		if op.ino > c.cursor && op.ino < c.limit {
			continue
		}
		p := Piece{Ino: op.ino, Off: op.off}
		switch op.kind {
		case opWrite:
			p.Kind, p.Data = PieceData, op.data
		case opTruncate:
			p.Kind = PieceTruncate
		case opPunch:
			p.Kind, p.Length = PiecePunch, op.length
		case opRemove:
			p.Kind = PieceClear
		default:
			continue // reserved space is not content
		}
		c.watch(&p)
	}
}

// copyPage is the default of Copy.page. Reading this many inodes takes a few hundred microseconds.
const copyPage = 512

// Objects yields the current contents of each changed object. Later changes to objects that it has
// already passed are reported to the watch function. A piece is valid only during the call to
// yield.
func (c *Copy) Objects(ctx context.Context, yield func(p *Piece) error) error {
	buf := make([]byte, frameDataBytes)
	for {
		page, more, err := c.nextPage()
		if err != nil {
			return c.v.reportDamage(fmt.Errorf("volume %s: copy objects: %w", c.v.name, err), false)
		}
		for _, ino := range page {
			if err := c.object(ctx, ino, buf, yield); err != nil {
				return c.v.reportDamage(fmt.Errorf("volume %s: copy object %d: %w", c.v.name, ino, err), false)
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
	c.v.applyMu.Lock()
	defer c.v.applyMu.Unlock()
	if c.err != nil {
		return nil, false, c.err
	}
	seen, last := 0, c.limit-1
	var bad error
	err = c.v.store.Scan(inodeKey(c.cursor+1), inodeKey(c.limit), func(key, value []byte) bool {
		n, err := decodeInode(inoOfKey(key), value)
		if err != nil {
			bad = err
			return false
		}
		// The base copy may hold an object for a file that is now inline, and the file could grow
		// into that stale object again.
		if n.Type == TypeFile && n.Change > c.since && (!n.Inline || c.since > 0) {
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

// object yields the pieces of one object. The first piece empties the object, which also discards
// the changes that watch has reported since the cursor passed it. To cover those changes, object
// reads up to the file's current size rather than the size that nextPage saw.
func (c *Copy) object(ctx context.Context, ino Ino, buf []byte, yield func(p *Piece) error) error {
	n, err := c.current(ino)
	if err != nil {
		return err
	}
	if err := yield(&Piece{Kind: PieceClear, Ino: ino}); err != nil {
		return err
	}
	if n == nil || n.Inline {
		return ctx.Err()
	}
	return readExtents(c.v.store, n, buf, func(off uint64, data []byte) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		return yield(&Piece{Kind: PieceData, Ino: n.Ino, Off: off, Data: data})
	})
}

// current returns the latest version of an inode, or nil if it no longer exists. It waits until no
// entry is being applied.
func (c *Copy) current(ino Ino) (*Inode, error) {
	c.v.applyMu.Lock()
	defer c.v.applyMu.Unlock()
	if c.err != nil {
		return nil, c.err
	}
	b, err := get(c.v.store, inodeKey(ino))
	if b == nil || err != nil {
		return nil, err
	}
	return decodeInode(ino, b)
}

// Finish stops watching and returns the index of the copy. Everything passed to watch so far is
// part of the copy.
func (c *Copy) Finish() (index uint64, err error) {
	c.v.applyMu.Lock()
	defer c.v.applyMu.Unlock()
	if c.err != nil {
		return 0, fmt.Errorf("volume %s: copy: %w", c.v.name, c.err)
	}
	c.v.copy = nil
	index = c.v.Applied()
	if c.meta, err = c.v.store.SnapshotMeta(); err != nil {
		return 0, fmt.Errorf("volume %s: copy: %w", c.v.name, err)
	}
	return index, nil
}

// Close releases the copy, whether or not it is finished.
func (c *Copy) Close() error {
	c.v.applyMu.Lock()
	if c.v.copy == c {
		c.v.copy = nil
	}
	c.v.applyMu.Unlock()
	if c.meta == nil {
		return nil
	}
	return c.meta.Close()
}

// abortCopy fails any running copy because the state is being replaced. applying must be held.
func (v *Volume) abortCopy() {
	if v.copy != nil {
		v.copy.err = ErrCopyLost
		v.copy = nil
	}
}

// Metadata yields the metadata as of the index that Finish returned. An incremental copy yields
// only the changes after its base index.
func (c *Copy) Metadata(ctx context.Context, yield func(p *Piece) error) (err error) {
	switch {
	case c.since == 0:
		err = c.each(ctx, []byte{0}, []byte{0xff}, yield)
	case c.newEpoch:
		err = c.replaceAll(ctx, replicatedPrefixes, yield)
	default:
		err = c.changedMetadata(ctx, yield)
	}
	if err != nil {
		return c.v.reportDamage(fmt.Errorf("volume %s: copy metadata: %w", c.v.name, err), false)
	}
	return nil
}

// each yields the pairs in [lo, hi), omitting keys that are local to this replica.
func (c *Copy) each(ctx context.Context, lo, hi []byte, yield func(p *Piece) error) error {
	var failed error
	err := c.meta.Scan(lo, hi, func(key, value []byte) bool {
		if key[0] == prefixEffects || key[0] == prefixLocal {
			return true
		}
		if failed = ctx.Err(); failed == nil {
			failed = yield(&Piece{Kind: PieceSet, Key: key, Data: value})
		}
		return failed == nil
	})
	return errors.Join(failed, err)
}

// replace yields pieces that replace the range [lo, hi) with its current pairs.
func (c *Copy) replace(ctx context.Context, lo, hi []byte, yield func(p *Piece) error) error {
	if err := yield(&Piece{Kind: PieceDelete, Key: lo, Data: hi}); err != nil {
		return err
	}
	return c.each(ctx, lo, hi, yield)
}

func (c *Copy) replaceAll(ctx context.Context, prefixes []byte, yield func(p *Piece) error) error {
	for _, prefix := range prefixes {
		if err := c.replace(ctx, []byte{prefix}, []byte{prefix + 1}, yield); err != nil {
			return err
		}
	}
	return nil
}

// changedMetadata yields the metadata that changed after c.since. It finds the changes by scanning
// the inodes, because every change to a file's content or a directory's entries updates the inode's
// change attribute. The remaining metadata is small and is yielded in full.
func (c *Copy) changedMetadata(ctx context.Context, yield func(p *Piece) error) error {
	if err := c.replaceAll(ctx, []byte{prefixClient, prefixMeta, prefixOrphan, prefixProgram}, yield); err != nil {
		return err
	}
	next := Ino(0)
	var changed []*Inode
	flush := func() error {
		for _, n := range changed {
			if err := c.inode(ctx, n, yield); err != nil {
				return err
			}
		}
		changed = changed[:0]
		return nil
	}
	err := scanInodes(c.meta, func(n *Inode) error {
		if n.Ino > next {
			if err := yield(&Piece{Kind: PieceGone, Ino: next, Length: uint64(n.Ino - next)}); err != nil {
				return err
			}
		}
		next = n.Ino + 1
		if n.Change > c.since || n.atimeIndex > c.since {
			changed = append(changed, n)
		}
		if len(changed) < copyPage {
			return ctx.Err()
		}
		return flush()
	})
	if err == nil {
		err = flush()
	}
	if err != nil {
		return err
	}
	return yield(&Piece{Kind: PieceGone, Ino: next, Length: ^uint64(0) - uint64(next)})
}

func (c *Copy) inode(ctx context.Context, n *Inode, yield func(p *Piece) error) error {
	if err := yield(&Piece{Kind: PieceSet, Key: inodeKey(n.Ino), Data: encodeInode(n)}); err != nil {
		return err
	}
	if n.Change <= c.since { // only the access time changed
		return nil
	}
	if n.xattrs.had {
		if err := c.replace(ctx, xattrKey(n.Ino, ""), xattrKey(n.Ino+1, ""), yield); err != nil {
			return err
		}
	}
	switch n.Type {
	case TypeFile:
		return c.replace(ctx, inlineKey(n.Ino), inlineKey(n.Ino+1), yield)
	case TypeDir:
		return c.replace(ctx, direntKey(n.Ino, 0), direntKey(n.Ino+1, 0), yield)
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
	v.mu.Lock()
	if v.state.applied >= index {
		v.mu.Unlock()
		return nil
	}
	w := applyWaiter{index, make(chan struct{})}
	v.waiters = append(v.waiters, w)
	v.mu.Unlock()
	select {
	case <-w.done:
		return nil
	case <-ctx.Done():
		v.mu.Lock()
		v.waiters = slices.DeleteFunc(v.waiters, func(o applyWaiter) bool { return o == w })
		v.mu.Unlock()
		return fmt.Errorf("volume %s: wait until entry %d is applied (the last applied entry is %d): %w", v.name, index, v.Applied(), context.Cause(ctx))
	}
}

// wakeWaiters wakes the waiters whose index has been applied. mu must be held.
func (v *Volume) wakeWaiters() {
	v.waiters = slices.DeleteFunc(v.waiters, func(w applyWaiter) bool {
		if w.index > v.state.applied {
			return false
		}
		close(w.done)
		return true
	})
}
