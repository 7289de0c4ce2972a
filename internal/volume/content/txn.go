package content

import (
	"encoding/binary"

	"holdfast/internal/storage/store"
)

// Packs is the log that stores the payloads of large writes. *wal.Log implements it.
type Packs interface {
	// Locate returns the pack that holds an entry's payload, and the payload's offset in it.
	Locate(index uint64) (pack uint64, off int64, ok bool)
	// Holds reports whether the log may still read or extend a pack. Once it has returned false
	// for a pack, it always does.
	Holds(pack uint64) bool
	// PackPath returns the path of a pack that the log holds.
	PackPath(pack uint64) string
}

// NoPacks is the Packs of a volume without a log.
type NoPacks struct{}

// Locate implements Packs.
func (NoPacks) Locate(uint64) (uint64, int64, bool) { return 0, 0, false }

// Holds implements Packs.
func (NoPacks) Holds(uint64) bool { return false }

// PackPath implements Packs.
func (NoPacks) PackPath(uint64) string { return "" }

// Txn reads the records of files and collects changes to them, which its own reads see. The first
// error is kept (Err), and later calls then return arbitrary results. A Txn is not safe for
// concurrent use.
//
// What a file contains is replicated; where a replica keeps it is not. Replay after a crash, repair
// and rebuilds (DESIGN.md) rest on these invariants:
//
//  1. The replicated records follow from the log alone. No change reads file data, or lets a local
//     record decide a replicated one, so a replica with damaged or missing blocks cannot diverge.
//  2. A block's checksum describes the bytes that the Ops leave at its place, and a changed chunk
//     has the version of the entry that changed it (renew, putChunk).
//  3. A block has a patch exactly if its chunk says so, and only if it holds data (patch,
//     dropPatches).
//  4. The extents of one map do not overlap, so a block has one place. A range is cut before it is
//     added again.
//  5. No entry changes a pack that the log holds, because the log may still send or replay those
//     bytes. placesToWrite moves the blocks to the home object instead.
//
// The usual way to change part of a block is to read it, merge, and compute a new checksum. That
// would break the first invariant, and could give damaged bytes a valid checksum. Hence patches.
// Nor can checksums replace versions: among a terabyte of stale blocks, one might match.
//
// AssertEntry asserts 2 to 5. The simulator checks the first by comparing replicas.
type Txn struct {
	// Ops lists the changes to objects, which the caller must carry out in order.
	Ops []Op
	// Missing is the number of blocks that this replica has not received.
	Missing uint64
	// Patched is set if a patch was stored.
	Patched bool
	// Sums may be set after Begin, to the checksums of data that is about to be written.
	Sums Sums
	// Bundles may be set after Begin, to let small files share objects.
	Bundles bool

	records store.Overlay
	packs   Packs
	index   uint64
	fence   int // see Fence

	arena    store.Arena    // for the changed records
	placeBuf []place        // see places
	keyBuf   [keyBytes]byte // saves each lookup of a chunk an allocation
}

// Begin resets t. index is the entry that makes the changes, and missing is the value of Missing
// that the records hold (LoadMissing).
func (t *Txn) Begin(records store.Reader, packs Packs, index, missing uint64) {
	t.records.Reset(records)
	clear(t.Ops) // The slice is reused, and must not keep the data of old entries alive.
	*t = Txn{
		Ops:      t.Ops[:0],
		Missing:  missing,
		records:  t.records,
		packs:    packs,
		index:    index,
		arena:    t.arena,
		placeBuf: t.placeBuf,
	}
}

// Err returns the first error.
func (t *Txn) Err() error { return t.records.Err() }

// Changes returns the number of records that t changes.
func (t *Txn) Changes() int { return t.records.Len() }

// Publish appends the changes of records to b.
func (t *Txn) Publish(b *store.Batch) { t.records.Publish(b) }

// key is like Key, but saves an allocation.
func (t *Txn) key(prefix byte, id, n uint64) []byte { return t.arena.Copy(Key(prefix, id, n)) }

// number returns the value of a record that holds one u64, or 0 if there is no such record.
func (t *Txn) number(key []byte) uint64 {
	value := t.records.Get(key)
	if len(value) == 0 {
		return 0
	}
	if len(value) != 8 {
		t.records.Fail(corrupt("counter", key))
		return 0
	}
	return binary.BigEndian.Uint64(value)
}

func (t *Txn) setNumber(key []byte, n uint64) {
	t.records.Set(key, binary.BigEndian.AppendUint64(t.arena.Buffer(8), n))
}
