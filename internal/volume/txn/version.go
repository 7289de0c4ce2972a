package txn

import (
	"bytes"
	"encoding/binary"
	"math"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// ScanVersions calls fn for the versions in [lo, hi), until it returns false. body is valid only
// during the call, and fn must not change tx.Records.
func (tx *Tx) ScanVersions(
	lo, hi schema.VersionKey, fn func(version schema.VersionKey, born uint64, body []byte) bool,
) {
	tx.Records.Scan(lo.Encode(), hi.Encode(), func(key, value []byte) bool {
		version, keyOK := decodeVersionKey(key)
		var born uint64
		body, valueOK := schema.CutUvarints(value, &born)
		if !keyOK || !valueOK {
			_ = tx.Corrupt("a version", key) // The Tx keeps the error.
			return false
		}
		return fn(version, born, body)
	})
}

// decodeVersionKey is the inverse of schema.VersionKey.Encode.
func decodeVersionKey(key []byte) (version schema.VersionKey, ok bool) {
	const (
		kindOffset = 1 + 8 + 8 // after the prefix, the inode and the era
		keyBytes   = kindOffset + 1 + 8
	)
	if len(key) != keyBytes {
		return version, false
	}

	schema.ReadNumbers(key[1:kindOffset], (*uint64)(&version.Ino), &version.Era)
	version.Kind = schema.VersionKind(key[kindOffset])
	schema.ReadNumbers(key[kindOffset+1:], &version.N)
	return version, true
}

// ScanEras calls fn for the versions that match from.Ino and from.Kind, in from.Era and each
// later era except LiveEra. In each, it starts at from.N and continues until fn returns false.
// seen is the number of earlier calls for the era.
func (tx *Tx) ScanEras(
	from schema.VersionKey, fn func(version schema.VersionKey, born uint64, body []byte, seen int) bool,
) {
	end := schema.VersionKey{Ino: from.Ino, Era: schema.LiveEra}
	for from.Era != schema.LiveEra {
		// Each era has a scan of its own, which skips the records before from.Kind and from.N.
		nextEra := uint64(schema.LiveEra)
		seen := 0
		tx.ScanVersions(from, end, func(version schema.VersionKey, born uint64, body []byte) bool {
			if version.Era != from.Era {
				nextEra = version.Era
				return false
			}
			if version.Kind != from.Kind {
				nextEra = from.Era + 1
				return false
			}

			more := fn(version, born, body, seen)
			seen++
			if !more {
				nextEra = from.Era + 1
			}
			return more
		})
		from.Era = nextEra
	}
}

// HasVersions reports whether inode has any record under PrefixVersion.
func (tx *Tx) HasVersions(inode *schema.Inode) (found bool) {
	if !inode.Versioned() {
		return false
	}

	lo := schema.VersionKey{Ino: inode.Ino}
	hi := schema.VersionKey{Ino: inode.Ino + 1}
	tx.ScanVersions(lo, hi, func(schema.VersionKey, uint64, []byte) bool {
		found = true
		return false
	})
	return found
}

// KeepVersion stores the old version of a record for the newest snapshot of dataset, and sets the
// key's Era accordingly. body is the record, and born is the log index at which it was written.
// holds is the number of bytes that the version keeps in use, including file data, and is added to
// the counters of the snapshots. The caller must add the record's cost to State.Used.
func (tx *Tx) KeepVersion(dataset *schema.Dataset, version schema.VersionKey, born uint64, body []byte, holds uint64) {
	version.Era = dataset.LatestSnapshotIndex()
	value := make([]byte, 0, binary.MaxVarintLen64+len(body))
	value = schema.AppendUvarints(value, born)
	value = append(value, body...)
	tx.Records.Set(version.Encode(), value)

	// Deleting or comparing snapshots visits only the inodes that are listed as changed.
	tx.Records.Set(schema.ChangedKey(dataset.Root, version.Era, version.Ino), schema.Present)

	oldestSeeing := dataset.Snapshots[dataset.Position(born)]
	counters := [...]schema.CounterKey{
		{Dataset: dataset.Root, Kind: schema.CountHeld, ID: version.Era, Oldest: oldestSeeing.Index},
		{Dataset: dataset.Root, Kind: schema.CountAllHeld},
	}

	// In these counters, Files stands for the bytes of the records without file data.
	held := exportfs.Usage{Bytes: holds, Files: schema.VersionCost(body)}
	for _, key := range counters {
		tx.Space.Counters[key] = tx.Space.Counter(key).Plus(held)
	}
}

// Supersede records inode as the current version, and keeps the previous one if a snapshot sees it.
func (tx *Tx) Supersede(inode *schema.Inode) {
	if dataset := tx.Datasets.Get(inode.Dataset); dataset.HasSnapshots() {
		old, _ := tx.Record(inode.Ino) // disk errors are in tx.Err
		newInDataset := old == nil || old.Dataset != inode.Dataset || old.Remnant
		switch {
		case newInDataset:
			// There is no version to keep, but the inode must be listed as changed since the
			// snapshot.
			tx.Records.Set(schema.ChangedKey(dataset.Root, dataset.LatestSnapshotIndex(), inode.Ino), schema.Present)
		case dataset.SnapshotSees(old.Born):
			tx.preserveInode(dataset, old)
		}

		inode.Born = tx.Index
		inode.Serial = tx.serialAfter(dataset, old)
	}
	tx.put(inode)
}

// serialAfter returns Inode.Serial for the successor of old, which may be nil. A new serial uses up
// an inode number.
func (tx *Tx) serialAfter(dataset *schema.Dataset, old *schema.Inode) schema.Ino {
	if old == nil {
		return 0
	}

	// Each version of a file has its own number in snapshots. A directory gets a serial only when
	// it comes back after its removal, which SnapshotsOf must be able to tell.
	fileInSnapshot := old.Type != schema.TypeDir && dataset.SnapshotSees(old.Born)
	if old.Remnant || fileInSnapshot {
		serial := tx.State.NextIno
		tx.State.NextIno++
		return serial
	}
	return old.Serial
}

// preserveInode keeps a published version of an inode. It reads the store, because the Tx may have
// changed the inline content or the extended attributes already.
func (tx *Tx) preserveInode(dataset *schema.Dataset, old *schema.Inode) {
	published := Tx{Base: tx.Base, Store: tx.Store}
	var inline []byte
	if old.Inline {
		inline, _ = published.InlineContent(old) // disk errors are in published.Err
	}

	var encoder xdr.Encoder
	encoder.Opaque(schema.EncodeInode(old))
	encoder.Opaque(inline)
	schema.EncodeXattrs(&encoder, published.AllXattrs(old))
	if published.Err != nil {
		_ = tx.Fail("keep an inode for a snapshot", published.Err) // The Tx keeps the error.
	}

	body := encoder.Bytes()
	cost := schema.VersionCost(body)
	tx.XattrWork += int(old.Xattrs.Bytes)
	tx.State.Used += cost
	tx.KeepVersion(dataset, schema.VersionKey{Ino: old.Ino, Kind: schema.VersionInode}, old.Born, body, cost)
}

// decodeInodeVersion is the inverse of preserveInode.
func decodeInodeVersion(ino schema.Ino, body []byte) (*schema.Inode, bool) {
	decoder := xdr.NewDecoder(bytes.Clone(body))
	inode, err := schema.DecodeInode(ino, decoder.Opaque(math.MaxUint16))
	if err != nil {
		return nil, false
	}

	inline := decoder.Opaque(schema.InlineBytes)
	xattrs := schema.DecodeXattrs(decoder)
	inode.View = &schema.View{Preserved: true, Inline: inline, Xattrs: xattrs}

	sizeMatches := !inode.Inline || inode.Size == uint64(len(inline))
	return inode, decoder.Err() == nil && sizeMatches
}

// preserveDirent keeps an entry that is about to change if a snapshot sees it. It returns Born for
// the entry that replaces it. That is 0 without snapshots, since every future one is newer anyway.
func (tx *Tx) preserveDirent(dir schema.Ino, cookie uint64) (born uint64) {
	inode, status := tx.Record(dir)
	if status != nfsstatus.OK {
		return 0
	}
	dataset := tx.Datasets.Get(inode.Dataset)
	if !dataset.HasSnapshots() {
		return 0
	}

	old, found, _ := tx.Dirents.get(dir, cookie) // disk errors are in tx.Err
	isName := found && !old.IsTombstone()
	if isName && dataset.SnapshotSees(old.Born) {
		body := old.Encode()
		cost := schema.VersionCost(body)
		tx.State.Used += cost
		tx.KeepVersion(dataset, schema.VersionKey{Ino: dir, Kind: schema.VersionDirent, N: cookie}, old.Born, body,
			cost)
	}
	return tx.Index
}

// ChangedPage returns up to limit inodes from first on that have changed in an era
// and before the next.
func (tx *Tx) ChangedPage(root schema.Ino, era uint64, first schema.Ino, limit int) (inos []schema.Ino) {
	const inoOffset = 1 + 8 + 8 // after the prefix, the dataset and the era

	lo := schema.ChangedKey(root, era, first)
	hi := schema.ChangedKey(root, era+1, 0 /* ino */)
	tx.Records.Scan(lo, hi, func(key, _ []byte) bool {
		if len(key) != inoOffset+8 {
			_ = tx.Corrupt("a changed inode", key) // The Tx keeps the error.
			return false
		}

		inos = append(inos, schema.Ino(binary.BigEndian.Uint64(key[inoOffset:])))
		return len(inos) < limit
	})
	return inos
}
