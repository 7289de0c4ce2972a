// Package store holds the durable state of one replica of a volume: metadata in an ordered
// key-value store, and file contents in sparse host files ("objects").
//
// Nothing written through a Store is durable until FlushMeta or SyncObjects returns; the Raft log
// is the write-ahead log. After a crash, the metadata reflects a prefix of the committed batches
// that includes at least all batches before the last FlushMeta. The objects reflect an arbitrary
// subset of the writes since the last SyncObjects. The volume replays the object writes that may be
// missing (see effects in package volume).
package store

import (
	"context"
	"errors"
	"fmt"

	"holdfast/internal/storage/vfs"
)

// ErrNotFound is returned by Get if the key does not exist.
var ErrNotFound = errors.New("store: key not found")

// ErrNotCached is returned by GetCached, unwrapped, if only Get can tell the value of the key.
var ErrNotCached = errors.New("store: key not cached")

// ErrNoData is returned by SeekObject when there is no data (or no hole) at or after the offset.
var ErrNoData = errors.New("store: no data beyond this offset")

// ErrNotReserved is returned by AllocateObject if the disk has too little space.
var ErrNotReserved = errors.New("store: not enough space for a reservation")

// ErrUnreadable is wrapped by the error of a call that could not read stored data, because of a
// checksum mismatch or a disk read error. Another replica may have an intact copy.
var ErrUnreadable = errors.New("the disk returned corrupt data or no data")

// Unreadable returns the error for a failed read. It wraps ErrUnreadable unless the cause is a
// shortage of file descriptors or memory, which does not indicate damage.
func Unreadable(doing string, err error) error {
	if vfs.Exhausted(err) {
		return fmt.Errorf("store: %s: %w", doing, err)
	}
	return fmt.Errorf("store: %s: %w: %w", doing, ErrUnreadable, err)
}

// Store is the durable state of one replica. Package diskstore implements it on disk, and NewMem in
// memory with the same crash semantics.
//
// All methods but Close may run concurrently. Batches are applied in call order. Only one goroutine
// at a time may modify a given range of an object, and none while another sets its length. An error
// from Commit, Stage or Spill, or from a change of an object, other than ErrNotReserved, means that
// the disk has failed, and the replica stops.
type Store interface {
	// Get returns the value of key, or ErrNotFound. The caller may keep the value, but must not
	// change it. An empty value is nil.
	Get(key []byte) ([]byte, error)
	// GetCached is like Get, but returns ErrNotCached rather than wait for a disk.
	GetCached(key []byte) ([]byte, error)
	// Scan calls fn for each key in [lo, hi) in order until fn returns false. A nil hi is no bound.
	// The slices are valid during the call only, and must not be changed. fn may use the store,
	// but the scan sees the state in which it began.
	//
	// Caches hide no old damage from a pass over all keys: a scan whose keys can differ in their
	// first byte uses nothing that was cached over an hour before the last scan with an empty lo.
	// Only such a pass should have an empty lo, because that may empty a cache.
	Scan(lo, hi []byte, fn func(key, value []byte) bool) error
	// ScanCached is like Scan, but stops rather than wait for a disk. It returns the key from which
	// Scan must continue, which must not be changed, or nil if the scan is complete or fn has
	// stopped it. It is much cheaper than Scan, so frequent scans should begin with it.
	ScanCached(lo, hi []byte, fn func(key, value []byte) bool) (rest []byte)

	// Commit applies a copy of b atomically. It is Stage followed by Spill.
	Commit(b *Batch) error
	// Stage applies a copy of b atomically, for all reads, snapshots and flushes that follow. It
	// only touches memory and does not wait for a concurrent Spill, unless b deletes a range or is
	// very large, or the calls of Spill have fallen far behind.
	Stage(b *Batch) error
	// Spill passes the staged changes on to the database if they have outgrown their limit. It
	// makes nothing durable, and waits for a disk only if the database has fallen behind.
	Spill() error

	// WriteObject writes data at off, creating the object if need be and growing it as pwrite does.
	WriteObject(id uint64, off int64, data []byte) error
	// ReadObject fills buf from off. Holes, bytes past the end and nonexistent objects read as
	// zeros. It returns an error only if the disk failed.
	ReadObject(id uint64, off int64, buf []byte) error
	// ReadObjectUncached is like ReadObject, but bypasses all caches where the host allows it, so
	// that it returns what the disk holds.
	ReadObjectUncached(id uint64, off int64, buf []byte) error
	// ShareObject is like WriteObject for data that the host file at path holds at the same offset.
	// The object becomes a hard link to that file if it can, and nothing is written.
	ShareObject(id uint64, off int64, data []byte, path string) error
	// ObjectLength returns the length of an object, or 0 if it does not exist.
	ObjectLength(id uint64) (int64, error)
	// TruncateObject sets the object's length, as ftruncate does; an object that does not exist is
	// created only if size > 0.
	TruncateObject(id uint64, size int64) error
	// PunchObject makes [off, off+length) a hole. If the range extends past the end, the object's
	// length may grow.
	PunchObject(id uint64, off, length int64) error
	// AllocateObject reserves space for [off, off+length). It changes neither the content nor the
	// length that readers see, even if the range extends past the end. It returns
	// ErrNotReserved, and may keep part of the space, if the disk would be left nearly full.
	AllocateObject(id uint64, off, length int64) error
	// RemoveObject deletes the object. It costs one rename; the space is reclaimed in the
	// background. Removing a nonexistent object is not an error.
	RemoveObject(id uint64) error
	// ListObjects calls fn with the id of every object, in no particular order.
	ListObjects(fn func(id uint64) bool) error

	// SyncObjects makes durable every object write that returned before the call.
	SyncObjects(ctx context.Context) error
	// FlushMeta makes durable every batch that was committed before the call.
	FlushMeta(ctx context.Context) error

	// SnapshotMeta cheaply captures the current metadata. The caller must close the result.
	SnapshotMeta() (MetaSnapshot, error)

	// Space returns free and total bytes of the file system that holds the store.
	Space() (free, total uint64, err error)
	Close() error
}

// MetaSnapshot is a frozen copy of a store's metadata.
type MetaSnapshot interface {
	// Scan is like Store.Scan, but reads the frozen copy.
	Scan(lo, hi []byte, fn func(key, value []byte) bool) error
	Close() error
}

// Batch is an ordered list of metadata changes that Commit applies atomically. The zero value is
// empty and ready for use.
type Batch struct {
	Ops []Op
}

// OpKind is the type of an Op.
type OpKind uint8

// The kinds of Op.
const (
	OpSet OpKind = iota
	OpDelete
	OpDeleteRange // deletes [Key, Value)
)

// Op is one change of a Batch.
type Op struct {
	Kind       OpKind
	Key, Value []byte
}

// Set adds or replaces a key. The slices are kept until Commit returns.
func (b *Batch) Set(key, value []byte) {
	b.Ops = append(b.Ops, Op{Kind: OpSet, Key: key, Value: value})
}

// Delete removes a key. A missing key is not an error.
func (b *Batch) Delete(key []byte) { b.Ops = append(b.Ops, Op{Kind: OpDelete, Key: key}) }

// DeleteRange removes every key in [lo, hi).
func (b *Batch) DeleteRange(lo, hi []byte) {
	b.Ops = append(b.Ops, Op{Kind: OpDeleteRange, Key: lo, Value: hi})
}

// Reset empties the batch for reuse.
func (b *Batch) Reset() { b.Ops = b.Ops[:0] }
