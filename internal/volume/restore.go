package volume

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/audit"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// Restorer rebuilds a volume's state in a store from the pieces of a full Copy and of subsequent
// incremental copies. The state is invalid until Finish has returned. If the process dies first,
// Open finds the state invalid, and the next Restorer starts from scratch.
type Restorer struct {
	metaWriter
	index    uint64                   // log index of the last copy that was completed with EndPart
	unsealed bool                     // KeyUnsealed has been set
	hash     func(name string) uint64 // hashes file names; tests replace it to provoke collisions
}

// metaWriter writes metadata in batches of a bounded size.
type metaWriter struct {
	store store.Store
	batch store.Batch
	bytes int
}

// ErrBadPiece is returned by a Restorer for a piece that no Copy could have produced.
var ErrBadPiece = errors.New("volume: the copy contains invalid data")

// ErrOccupied is returned by NewRestorer for a store that holds a volume.
var ErrOccupied = errors.New("volume: a volume already exists")

// restoreBatchBytes is the amount of metadata per commit.
const restoreBatchBytes = 256 << 10

// NewRestorer starts a restore into a store that is empty or holds only the remains of another
// restore.
func NewRestorer(s store.Store) (*Restorer, error) {
	valid, err := schema.Get(s, schema.KeyValid)
	if err != nil {
		return nil, fmt.Errorf("restore: %w", err)
	}
	if len(valid) != 1 || valid[0] != 0 {
		some, err := schema.Get(s, schema.KeyState)
		if err != nil {
			return nil, fmt.Errorf("restore: %w", err)
		}
		if some != nil {
			return nil, fmt.Errorf("%w: restore into an empty directory", ErrOccupied)
		}
	}
	r := &Restorer{metaWriter: metaWriter{store: s}, hash: schema.HashName}
	r.batch.DeleteRange([]byte{0}, []byte{0xff})
	r.batch.Set(schema.KeyValid, []byte{0})
	if err := r.commit(); err != nil {
		return nil, err
	}
	if err := s.FlushMeta(context.Background()); err != nil {
		return nil, fmt.Errorf("restore: %w", err)
	}
	var failed error
	err = s.ListObjects(func(id uint64) bool {
		failed = s.RemoveObject(id)
		return failed == nil
	})
	if err = errors.Join(failed, err); err != nil {
		return nil, fmt.Errorf("restore: remove the remains of another restore: %w", err)
	}
	return r, nil
}

// set adds a pair to the batch. It retains key and value until the batch is committed.
func (w *metaWriter) set(key, value []byte) error {
	w.batch.Set(key, value)
	return w.commitIfFull(len(key) + len(value))
}

// commitIfFull adds bytes to the size of the batch, and commits the batch once it is large enough.
func (w *metaWriter) commitIfFull(bytes int) error {
	if w.bytes += bytes; w.bytes < restoreBatchBytes {
		return nil
	}
	return w.commit()
}

func (w *metaWriter) commit() error {
	if err := w.store.Commit(&w.batch); err != nil {
		return fmt.Errorf("write metadata: %w", err)
	}
	w.batch.Reset()
	w.bytes = 0
	return nil
}

// Put applies a piece. It does not retain p.
func (r *Restorer) Put(p *Piece) error {
	var err error
	id := uint64(p.Ino)
	if _, pack := content.IsPack(id); pack && p.Kind != PieceGone || p.Off > MaxFileBytes || uint64(len(p.Data)) > MaxFileBytes-p.Off {
		return fmt.Errorf("%w: beyond the maximum file size", ErrBadPiece)
	}
	switch p.Kind {
	case PieceData:
		err = r.store.WriteObject(id, int64(p.Off), p.Data)
	case PieceSet, PieceDelete:
		return r.putMeta(p)
	case PieceGone:
		return r.removeInodes(p.Ino, p.Length)
	default:
		return fmt.Errorf("%w: kind %d", ErrBadPiece, p.Kind)
	}
	if err != nil {
		return fmt.Errorf("restore object %d: %w", p.Ino, err)
	}
	return nil
}

// replicatedPrefixes lists the prefixes of the keys that are the same on all replicas.
var replicatedPrefixes = []byte{
	schema.PrefixXattr, content.PrefixChunk, schema.PrefixClient, schema.PrefixDirent, schema.PrefixInline, content.PrefixAllocated, content.PrefixPatch,
	schema.PrefixInode, schema.PrefixJob, schema.PrefixOrigin, schema.PrefixDataset, schema.PrefixMeta, schema.PrefixSnapshot, schema.PrefixOrphan, schema.PrefixProgram, schema.PrefixVersion, schema.PrefixChanged, schema.PrefixCounter,
}

func isReplicatedKey(key []byte) bool {
	return len(key) > 0 && slices.Contains(replicatedPrefixes, key[0])
}

func (r *Restorer) putMeta(p *Piece) error {
	if !isReplicatedKey(p.Key) {
		return fmt.Errorf("%w: key %x", ErrBadPiece, p.Key)
	}
	key := append([]byte(nil), p.Key...)
	value := append([]byte(nil), p.Data...)
	if p.Kind == PieceSet {
		return r.set(key, value)
	}
	if !isPrefixRange(key, value) {
		return fmt.Errorf("%w: deletes from %x to %x", ErrBadPiece, key, value)
	}
	if err := r.deleteRange(key, value); err != nil {
		return err
	}
	return r.commitIfFull(len(key) + len(value))
}

// isPrefixRange reports whether all keys in [lo, hi) start with the same byte as lo.
func isPrefixRange(lo, hi []byte) bool {
	return len(hi) > 0 && (hi[0] <= lo[0] || hi[0] == lo[0]+1 && len(hi) == 1)
}

// deleteRange deletes the committed keys in [lo, hi). Most ranges are empty or short, and a range
// deletion slows down all reads until it is compacted away.
func (w *metaWriter) deleteRange(lo, hi []byte) error {
	const few = 64
	if bytes.Compare(lo, hi) >= 0 {
		return nil
	}
	before := len(w.batch.Ops)
	err := w.store.Scan(lo, hi, func(key, _ []byte) bool {
		w.batch.Delete(bytes.Clone(key))
		w.bytes += len(key)
		return len(w.batch.Ops)-before <= few
	})
	if len(w.batch.Ops)-before > few {
		w.batch.Ops = w.batch.Ops[:before]
		w.batch.DeleteRange(lo, hi)
	}
	return err
}

// deleteInode deletes an inode and its records with the given prefixes.
func (w *metaWriter) deleteInode(ino Ino, prefixes ...byte) error {
	w.batch.Delete(schema.InodeKey(ino))
	w.bytes += schema.InodeFixedBytes
	for _, prefix := range prefixes {
		if err := w.deleteRange(schema.NumberKey(prefix, uint64(ino)), schema.NumberKey(prefix, uint64(ino)+1)); err != nil {
			return err
		}
	}
	return nil
}

// eachInode calls fn for the inodes in [first, end), until fn fails. fn may change the store.
func eachInode(s store.Store, first, end Ino, fn func(n *Inode) error) error {
	for first < end {
		var page []*Inode
		var bad error
		err := s.Scan(schema.InodeKey(first), schema.InodeKey(end), func(key, value []byte) bool {
			var n *Inode
			if len(key) != 9 {
				bad = audit.BadStructure("the key %.32x has %d bytes", key, len(key))
			} else if n, bad = schema.DecodeInode(schema.InoOfKey(key), value); bad == nil {
				page = append(page, n)
			}
			return bad == nil && len(page) < copyPage
		})
		if err := errors.Join(bad, err); err != nil {
			return err
		}
		for _, n := range page {
			if err := fn(n); err != nil {
				return err
			}
		}
		if len(page) < copyPage {
			break
		}
		first = page[copyPage-1].Ino + 1
	}
	return nil
}

// removeInodes applies a PieceGone: it removes any inodes in the range that earlier copies created.
// No other piece of the current copy refers to them.
func (r *Restorer) removeInodes(first Ino, count uint64) error {
	if count > ^uint64(0)-uint64(first) {
		return fmt.Errorf("%w: %d inodes from %d", ErrBadPiece, count, first)
	}
	return eachInode(r.store, first, first+Ino(count), func(n *Inode) error {
		err := r.deleteInode(n.Ino, schema.PrefixXattr, schema.PrefixDirent, schema.PrefixInline, schema.PrefixVersion, content.PrefixChunk, content.PrefixAllocated, content.PrefixPatch)
		return cmp.Or(err, r.commitIfFull(0))
	})
}

// EndPart marks the end of one Copy's pieces. index is the log index at which that copy was taken.
func (r *Restorer) EndPart(index uint64) error {
	if err := r.commit(); err != nil {
		return err
	}
	b, err := schema.Get(r.store, schema.KeyState)
	if err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	s, err := schema.DecodeState(b)
	if err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	if s.Applied != index || index <= r.index {
		return fmt.Errorf("%w: the state is at entry %d, but %d was expected, and the previous part is at %d", ErrBadPiece, s.Applied, index, r.index)
	}
	r.index = index
	return nil
}

// Checksum returns the digest of the restored state. It matches the result of Volume.Checksum on
// the original volume at the index of the last copy.
func (r *Restorer) Checksum(ctx context.Context) (sum Digest, err error) {
	if sum, err = digest(ctx, r.store); err != nil {
		return sum, fmt.Errorf("restore: checksum: %w", err)
	}
	return sum, nil
}

// Finish makes the restored state valid and durable, and returns the volume. The log of its
// replicas must start at Applied. All client state is discarded. Finish fails with ErrBadStructure
// unless the state is a consistent file system whose data matches its checksums.
func (r *Restorer) Finish(ctx context.Context, cfg Config, epoch Epoch) (*Volume, error) {
	return r.finish(cfg, epoch, func(n *Inode) error { return r.verifyFile(ctx, n) })
}

// finish implements Finish. It calls each, unless that is nil, for each file that has blocks.
func (r *Restorer) finish(cfg Config, epoch Epoch, each func(n *Inode) error) (_ *Volume, err error) {
	defer func() { // programs may panic on bad records, which the structure check does not cover
		if p := recover(); p != nil {
			err = audit.BadStructure("%v", p)
		}
	}()
	if r.index == 0 {
		return nil, fmt.Errorf("%w: no part is complete", ErrBadPiece)
	}
	checked, err := audit.Structure(r.store, r.hash)
	if err == nil && each != nil {
		err = r.eachFile(each)
	}
	if err == nil {
		// The protocol state is dropped without being decoded, so that a backup stays restorable
		// when the format of that state changes.
		r.deleteProtocolState()
		for key, u := range checked.Counters {
			key.Set(&r.batch, u)
		}
		err = errors.Join(r.set(schema.KeyState, checked.State.Encode()), r.commit())
	}
	if err != nil {
		return nil, fmt.Errorf("volume %s: restore: %w", cfg.Name, err)
	}
	cfg.Store = r.store
	v, err := open(cfg, true)
	if err != nil {
		return nil, err
	}
	if has := v.Version(); has > max(epoch.Version, clusterversion.Oldest) {
		return nil, fmt.Errorf("volume %s: restore: the backup is from a newer release and needs cluster version %d, but this cluster is at %d: upgrade all nodes", v.base.Name, has, epoch.Version)
	}
	err = v.beginEpoch(r.index, &epoch)
	if err == nil {
		err = v.persistEpoch()
	}
	if err == nil {
		err = v.validate(v.Applied())
	}
	if err != nil {
		return nil, fmt.Errorf("volume %s: restore: %w", v.base.Name, err)
	}
	return v, nil
}
