package volume

import (
	"bytes"
	"math"

	"holdfast/internal/wire/xdr"
)

// When a record that a snapshot sees is changed, the old version is kept under the inode's number
// and the index of the newest snapshot. DESIGN.md explains how snapshots are read and deleted.

type versionKind uint8

const (
	versionInode  versionKind = 0 // n is 0: the inode record, inline content and extended attributes
	versionDirent versionKind = 1 // n is the cookie
	versionExtent versionKind = 2 // n is the end block
	versionShare  versionKind = 3 // n is the end block in the storage; only in liveEpoch
)

// liveEpoch is the epoch of the current extents and shares.
const liveEpoch = math.MaxUint64

// versionKey is the key of a version. Every value starts with the uvarint index at which the
// version was born.
type versionKey struct {
	ino Ino
	// epoch is the index of the newest snapshot that sees the version.
	epoch uint64
	kind  versionKind
	n     uint64
}

func (k versionKey) encode() []byte {
	b := appendNumbers(append(make([]byte, 0, 26), prefixVersion), uint64(k.ino), k.epoch)
	return appendNumbers(append(b, byte(k.kind)), k.n)
}

// scanVersions calls fn for the versions in [lo, hi), until it returns false. body is valid only
// during the call, and fn must not change tx.records.
func (tx *Tx) scanVersions(lo, hi versionKey, fn func(k versionKey, born uint64, body []byte) bool) {
	tx.records.Scan(lo.encode(), hi.encode(), func(key, value []byte) bool {
		var k versionKey
		var born uint64
		body, ok := cutUvarints(value, &born)
		if !ok || len(key) != 26 {
			return tx.corrupt("a version", key) == OK
		}
		k.kind = versionKind(key[17])
		readNumbers(key[1:17], (*uint64)(&k.ino), &k.epoch)
		readNumbers(key[18:], &k.n)
		return fn(k, born, body)
	})
}

// scanEpochs calls fn for the versions of the inode and kind of from, in each epoch from that of
// from on, except liveEpoch. In each, it starts at from.n and continues until fn returns false.
// seen is the number of earlier calls for the epoch.
func (tx *Tx) scanEpochs(from versionKey, fn func(k versionKey, born uint64, body []byte, seen int) bool) {
	for from.epoch != liveEpoch {
		next, seen := uint64(liveEpoch), 0
		tx.scanVersions(from, versionKey{ino: from.ino, epoch: liveEpoch}, func(k versionKey, born uint64, body []byte) bool {
			if k.epoch != from.epoch {
				next = k.epoch
				return false
			}
			if seen++; k.kind != from.kind || !fn(k, born, body, seen-1) {
				next = from.epoch + 1
				return false
			}
			return true
		})
		from.epoch = next
	}
}

// hasVersions reports whether n has any record under prefixVersion.
func (tx *Tx) hasVersions(n *Inode) (some bool) {
	if n.versioned() {
		tx.scanVersions(versionKey{ino: n.Ino}, versionKey{ino: n.Ino + 1}, func(versionKey, uint64, []byte) bool {
			some = true
			return false
		})
	}
	return some
}

func changedKey(dataset Ino, epoch uint64, ino Ino) []byte {
	return keyOf(prefixChanged, uint64(dataset), epoch, uint64(ino))
}

// present is the value of a record that has only a key.
var present = []byte{1}

// versionCost returns the bytes charged to the volume for the version of an inode or an entry.
func versionCost(body []byte) uint64 { return extentCost + uint64(len(body)) }

// keep stores a version for the newest snapshot of ds, and counts the space that it holds.
func (tx *Tx) keep(ds *dataset, k versionKey, born uint64, body []byte, holds uint64) {
	k.epoch = ds.latest()
	tx.records.Set(k.encode(), append(appendUvarints(make([]byte, 0, 10+len(body)), born), body...))
	tx.records.Set(changedKey(ds.Root, k.epoch, k.ino), present)
	for _, key := range [...]counterKey{{ds.Root, countHeld, k.epoch, ds.snapshots[ds.position(born)].index}, {dataset: ds.Root, kind: countAllHeld}} {
		tx.counters[key] = tx.counter(key).Plus(Usage{Bytes: holds, Files: versionCost(body)})
	}
}

// supersede is like put, and keeps the previous version if a snapshot sees it.
func (tx *Tx) supersede(n *Inode) {
	if ds := tx.dataset(n.dataset); ds.latest() != 0 {
		old, _ := tx.record(n.Ino)
		switch {
		case old == nil || old.dataset != n.dataset || old.remnant:
			tx.records.Set(changedKey(ds.Root, ds.latest(), n.Ino), present)
		case ds.sees(old.born):
			tx.preserveInode(ds, old)
		}
		n.born, n.serial = tx.index, tx.serialAfter(ds, old)
	}
	tx.put(n)
}

// serialAfter returns Inode.serial for the successor of old, which may be nil.
func (tx *Tx) serialAfter(ds *dataset, old *Inode) Ino {
	switch {
	case old == nil:
		return 0
	case old.remnant || old.Type != TypeDir && ds.sees(old.born):
		tx.state.nextIno++
		return tx.state.nextIno - 1
	}
	return old.serial
}

// preserveInode keeps a published version of an inode. It reads the store, because the Tx may have
// changed the inline content or the extended attributes already.
func (tx *Tx) preserveInode(ds *dataset, old *Inode) {
	published := Tx{v: tx.v, store: tx.store}
	var inline []byte
	if old.Inline {
		inline, _ = published.inlineContent(old)
	}
	var e xdr.Encoder
	e.Opaque(encodeInode(old))
	e.Opaque(inline)
	encodeXattrs(&e, published.allXattrs(old))
	if published.err != nil {
		tx.fail("keep an inode for a snapshot", published.err)
	}
	tx.state.used += versionCost(e.Bytes())
	tx.keep(ds, versionKey{ino: old.Ino, kind: versionInode}, old.born, e.Bytes(), versionCost(e.Bytes()))
}

// decodeInodeVersion is the inverse of preserveInode.
func decodeInodeVersion(ino Ino, body []byte) (*Inode, bool) {
	d := xdr.NewDecoder(bytes.Clone(body))
	n, err := decodeInode(ino, d.Opaque(math.MaxUint16))
	if err != nil {
		return nil, false
	}
	n.view = &view{preserved: true, inline: d.Opaque(InlineBytes), xattrs: decodeXattrs(d)}
	return n, d.Err() == nil && (!n.Inline || n.Size == uint64(len(n.view.inline)))
}

// preserveDirent keeps an entry that is about to change if a snapshot sees it. It returns the value
// of born for the entry that replaces it.
func (tx *Tx) preserveDirent(dir Ino, cookie uint64) (born uint64) {
	n, errno := tx.record(dir)
	if errno != OK || tx.dataset(n.dataset).latest() == 0 {
		return 0
	}
	ds := tx.dataset(n.dataset)
	if old, found, _ := tx.dirent(dir, cookie); found && old.ino != 0 && ds.sees(old.born) {
		body := old.encode()
		tx.state.used += versionCost(body)
		tx.keep(ds, versionKey{ino: dir, kind: versionDirent, n: cookie}, old.born, body, versionCost(body))
	}
	return tx.index
}
