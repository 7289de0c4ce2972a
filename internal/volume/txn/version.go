package txn

import (
	"bytes"
	"math"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// ScanVersions calls fn for the versions in [lo, hi), until it returns false. body is valid only
// during the call, and fn must not change tx.Records.
func (tx *Tx) ScanVersions(lo, hi schema.VersionKey, fn func(k schema.VersionKey, born uint64, body []byte) bool) {
	tx.Records.Scan(lo.Encode(), hi.Encode(), func(key, value []byte) bool {
		var k schema.VersionKey
		var born uint64
		body, ok := schema.CutUvarints(value, &born)
		if !ok || len(key) != 26 {
			return tx.Corrupt("a version", key) == nfsstatus.OK
		}
		k.Kind = schema.VersionKind(key[17])
		schema.ReadNumbers(key[1:17], (*uint64)(&k.Ino), &k.Epoch)
		schema.ReadNumbers(key[18:], &k.N)
		return fn(k, born, body)
	})
}

// ScanEpochs calls fn for the versions of the inode and kind of from, in each epoch from that of
// from on, except LiveEpoch. In each, it starts at from.n and continues until fn returns false.
// seen is the number of earlier calls for the epoch.
func (tx *Tx) ScanEpochs(from schema.VersionKey, fn func(k schema.VersionKey, born uint64, body []byte, seen int) bool) {
	for from.Epoch != schema.LiveEpoch {
		next, seen := uint64(schema.LiveEpoch), 0
		tx.ScanVersions(from, schema.VersionKey{Ino: from.Ino, Epoch: schema.LiveEpoch}, func(k schema.VersionKey, born uint64, body []byte) bool {
			if k.Epoch != from.Epoch {
				next = k.Epoch
				return false
			}
			seen++
			if k.Kind != from.Kind || !fn(k, born, body, seen-1) {
				next = from.Epoch + 1
				return false
			}
			return true
		})
		from.Epoch = next
	}
}

// HasVersions reports whether n has any record under PrefixVersion.
func (tx *Tx) HasVersions(n *schema.Inode) (some bool) {
	if n.Versioned() {
		tx.ScanVersions(schema.VersionKey{Ino: n.Ino}, schema.VersionKey{Ino: n.Ino + 1}, func(schema.VersionKey, uint64, []byte) bool {
			some = true
			return false
		})
	}
	return some
}

// Keep stores a version for the newest snapshot of ds, and counts the space that it holds.
func (tx *Tx) Keep(ds *schema.Dataset, k schema.VersionKey, born uint64, body []byte, holds uint64) {
	k.Epoch = ds.Latest()
	tx.Records.Set(k.Encode(), append(schema.AppendUvarints(make([]byte, 0, 10+len(body)), born), body...))
	tx.Records.Set(schema.ChangedKey(ds.Root, k.Epoch, k.Ino), schema.Present)
	for _, key := range [...]schema.CounterKey{{Dataset: ds.Root, Kind: schema.CountHeld, ID: k.Epoch, Oldest: ds.Snapshots[ds.Position(born)].Index}, {Dataset: ds.Root, Kind: schema.CountAllHeld}} {
		tx.Space.Counters[key] = tx.Space.Counter(key).Plus(exportfs.Usage{Bytes: holds, Files: schema.VersionCost(body)})
	}
}

// Supersede is like put, and keeps the previous version if a snapshot sees it.
func (tx *Tx) Supersede(n *schema.Inode) {
	if ds := tx.Datasets.Get(n.Dataset); ds.Latest() != 0 {
		old, _ := tx.Record(n.Ino)
		switch {
		case old == nil || old.Dataset != n.Dataset || old.Remnant:
			tx.Records.Set(schema.ChangedKey(ds.Root, ds.Latest(), n.Ino), schema.Present)
		case ds.Sees(old.Born):
			tx.preserveInode(ds, old)
		}
		n.Born, n.Serial = tx.Index, tx.serialAfter(ds, old)
	}
	tx.put(n)
}

// serialAfter returns Inode.serial for the successor of old, which may be nil.
func (tx *Tx) serialAfter(ds *schema.Dataset, old *schema.Inode) schema.Ino {
	switch {
	case old == nil:
		return 0
	case old.Remnant || (old.Type != schema.TypeDir && ds.Sees(old.Born)):
		tx.State.NextIno++
		return tx.State.NextIno - 1
	}
	return old.Serial
}

// preserveInode keeps a published version of an inode. It reads the store, because the Tx may have
// changed the inline content or the extended attributes already.
func (tx *Tx) preserveInode(ds *schema.Dataset, old *schema.Inode) {
	published := Tx{Base: tx.Base, Store: tx.Store}
	var inline []byte
	if old.Inline {
		inline, _ = published.InlineContent(old)
	}
	var e xdr.Encoder
	e.Opaque(schema.EncodeInode(old))
	e.Opaque(inline)
	schema.EncodeXattrs(&e, published.AllXattrs(old))
	if published.Err != nil {
		tx.Fail("keep an inode for a snapshot", published.Err)
	}
	tx.XattrWork += int(old.Xattrs.Bytes)
	tx.State.Used += schema.VersionCost(e.Bytes())
	tx.Keep(ds, schema.VersionKey{Ino: old.Ino, Kind: schema.VersionInode}, old.Born, e.Bytes(), schema.VersionCost(e.Bytes()))
}

// decodeInodeVersion is the inverse of preserveInode.
func decodeInodeVersion(ino schema.Ino, body []byte) (*schema.Inode, bool) {
	d := xdr.NewDecoder(bytes.Clone(body))
	n, err := schema.DecodeInode(ino, d.Opaque(math.MaxUint16))
	if err != nil {
		return nil, false
	}
	n.View = &schema.View{Preserved: true, Inline: d.Opaque(schema.InlineBytes), Xattrs: schema.DecodeXattrs(d)}
	return n, d.Err() == nil && (!n.Inline || n.Size == uint64(len(n.View.Inline)))
}

// preserveDirent keeps an entry that is about to change if a snapshot sees it. It returns the value
// of born for the entry that replaces it.
func (tx *Tx) preserveDirent(dir schema.Ino, cookie uint64) (born uint64) {
	n, errno := tx.Record(dir)
	if errno != nfsstatus.OK || tx.Datasets.Get(n.Dataset).Latest() == 0 {
		return 0
	}
	ds := tx.Datasets.Get(n.Dataset)
	if old, found, _ := tx.Dirents.get(dir, cookie); found && old.Ino != 0 && ds.Sees(old.Born) {
		body := old.Encode()
		tx.State.Used += schema.VersionCost(body)
		tx.Keep(ds, schema.VersionKey{Ino: dir, Kind: schema.VersionDirent, N: cookie}, old.Born, body, schema.VersionCost(body))
	}
	return tx.Index
}

// ChangedPage returns up to limit inodes from first on that have changed after the snapshot epoch
// and before the next.
func (tx *Tx) ChangedPage(root schema.Ino, epoch uint64, first schema.Ino, limit int) (inos []schema.Ino) {
	tx.Records.Scan(schema.ChangedKey(root, epoch, first), schema.ChangedKey(root, epoch+1, 0), func(key, _ []byte) bool {
		var ino schema.Ino
		if len(key) != 25 || !schema.ReadNumbers(key[17:], (*uint64)(&ino)) {
			return tx.Corrupt("a changed inode", key) == nfsstatus.OK
		}
		inos = append(inos, ino)
		return len(inos) < limit
	})
	return inos
}
