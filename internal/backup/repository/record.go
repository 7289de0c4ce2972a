package repository

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/xdr"
)

// kind is the type of a record. The values are part of the format, and determine the order.
type kind uint8

const (
	kindInode  kind = 1
	kindEntry  kind = 2
	kindExtent kind = 3
)

// key orders the records of a table.
type key struct {
	id   schema.FileID
	kind kind
	name string // of an entry
	off  uint64 // of an extent
}

func (k *key) compare(other *key) int {
	if k.id != other.id {
		return cmp.Compare(k.id, other.id)
	}
	return cmp.Or(cmp.Compare(k.kind, other.kind), strings.Compare(k.name, other.name), cmp.Compare(k.off, other.off))
}

// record is an inode, a directory entry or an extent. The extents of a table do not overlap.
type record struct {
	key

	// An inode hides the data of older tables from the offset cut on. If cut is 0 and wipe is set,
	// it also hides their entries. attr is nil for a deleted file.
	attr *snapdiff.FileAttr
	cut  uint64
	wipe bool

	// child is 0 for a removed entry.
	child schema.FileID

	// An extent's len bytes follow the first skip bytes of its frame. A
	// hole has no frame. Nor does data that was unreadable in the volume, whose skip is skipLost.
	len   uint64
	frame place
	skip  uint32
}

// skipLost marks an extent as lost.
const skipLost = math.MaxUint32

// recordBytes is roughly the memory that a record takes without its strings.
const recordBytes = 128

// isTombstone reports whether a record does nothing but hide older ones.
func (r *record) isTombstone() bool {
	isData := r.frame != (place{}) || r.skip == skipLost
	return r.attr == nil && r.child == 0 && !isData
}

func (r *record) end() uint64 { return r.off + r.len }

// precedes reports whether a record ends before the one with the given key begins.
func (r *record) precedes(next *key) bool {
	overlaps := r.id == next.id && r.end() > next.off
	return r.compare(next) < 0 && !overlaps
}

// clip returns the part of an extent that lies in a range, which may be empty.
func (r record) clip(from, to uint64) record {
	from = max(from, r.off)
	to = min(to, r.end())
	if from >= to {
		return record{key: r.key}
	}

	// Only stored data has a position in a frame. A lost extent must keep its skipLost.
	if r.frame != (place{}) {
		r.skip += uint32(from - r.off)
	}
	r.off = from
	r.len = to - from
	return r
}

func (k *key) encode(e *xdr.Encoder) {
	e.Uint64(uint64(k.id))
	e.Uint32(uint32(k.kind))
	switch k.kind {
	case kindEntry:
		e.String(k.name)
	case kindExtent:
		e.Uint64(k.off)
	}
}

func decodeKey(d *xdr.Decoder) key {
	var k key
	k.id = schema.FileID(d.Uint64())
	k.kind = kind(min(d.Uint32(), math.MaxUint8)) // an invalid kind must not wrap around to a valid one

	switch k.kind {
	case kindEntry:
		k.name = d.String(schema.MaxNameBytes)
	case kindExtent:
		k.off = d.Uint64()
	}
	return k
}

func (id objectID) encode(e *xdr.Encoder) {
	e.Uint64(id.Session)
	e.Uint32(id.Number)
}

func decodeID(d *xdr.Decoder) objectID { return objectID{Session: d.Uint64(), Number: d.Uint32()} }

func (p place) encode(e *xdr.Encoder) {
	p.Pack.encode(e)
	e.Uint32(p.Off)
}

func decodePlace(d *xdr.Decoder) place { return place{Pack: decodeID(d), Off: d.Uint32()} }

func (r *record) encode(e *xdr.Encoder) {
	r.key.encode(e)
	switch r.kind {
	case kindInode:
		e.Uint64(r.cut)
		e.Bool(r.wipe)
		e.Bool(r.attr != nil)
		if r.attr != nil {
			encodeAttr(e, r.attr)
		}
	case kindEntry:
		e.Uint64(uint64(r.child))
	case kindExtent:
		e.Uint64(r.len)
		r.frame.encode(e)
		e.Uint32(r.skip)
	}
}

// These flags are added to the type of a file whose attributes end with the optional parts.
const (
	withACLs   = 1 << 8
	withNumber = 1 << 9
	withFormer = 1 << 10
)

// encodeAttr appends the attributes of an inode. Flags in the type say which optional parts follow.
// It does not share its code with snapdiff.Batch, whose format may change.
func encodeAttr(e *xdr.Encoder, attr *snapdiff.FileAttr) {
	typ := uint32(attr.Type) | withNumber
	if attr.ACL != "" || attr.DefaultACL != "" {
		typ |= withACLs
	}
	if attr.Former != "" {
		typ |= withFormer
	}

	e.Uint32(typ)
	e.Uint32(attr.Mode)
	e.Uint32(attr.UID)
	e.Uint32(attr.GID)
	e.Uint64(attr.Size)
	e.Uint64(attr.Rdev)
	e.Uint64(uint64(attr.Atime))
	e.Uint64(uint64(attr.Mtime))
	e.Uint64(uint64(attr.Ctime))
	e.Uint64(uint64(attr.Btime))
	e.String(attr.Target)

	e.Uint32(uint32(len(attr.Xattrs)))
	for _, xattr := range attr.Xattrs {
		e.String(xattr.Name)
		e.Opaque(xattr.Value)
	}

	if typ&withACLs != 0 {
		e.String(string(attr.ACL))
		e.String(string(attr.DefaultACL))
	}
	e.Uint64(uint64(attr.Ino))
	e.Uint32(attr.Gen)
	if typ&withFormer != 0 {
		e.String(string(attr.Former))
	}
}

// decodeAttr is the inverse of encodeAttr.
func decodeAttr(d *xdr.Decoder) *snapdiff.FileAttr {
	typ := d.Uint32()
	attr := &snapdiff.FileAttr{
		Type:   schema.FileType(typ &^ (withACLs | withNumber | withFormer)),
		Mode:   d.Uint32(),
		UID:    d.Uint32(),
		GID:    d.Uint32(),
		Size:   d.Uint64(),
		Rdev:   d.Uint64(),
		Atime:  d.Int64(),
		Mtime:  d.Int64(),
		Ctime:  d.Int64(),
		Btime:  d.Int64(),
		Target: d.String(schema.MaxSymlinkBytes),
	}

	for n := d.Uint32(); n > 0 && d.Err() == nil; n-- {
		name := d.String(schema.MaxNameBytes)
		value := d.Opaque(schema.MaxXattrBytes)
		attr.Xattrs = append(attr.Xattrs, schema.Xattr{Name: name, Value: value})
	}

	if typ&withACLs != 0 {
		attr.ACL = acl.ACL(d.String(acl.MaxBytes))
		attr.DefaultACL = acl.ACL(d.String(acl.MaxBytes))
	}
	if typ&withNumber != 0 {
		attr.Ino = schema.Ino(d.Uint64())
		attr.Gen = d.Uint32()
	}
	if typ&withFormer != 0 {
		attr.Former = schema.Former(d.String(schema.MaxFormerBytes))
	}
	return attr
}

func decodeRecord(d *xdr.Decoder) record {
	rec := record{key: decodeKey(d)}
	switch rec.kind {
	case kindInode:
		rec.cut = d.Uint64()
		rec.wipe = d.Bool()
		if hasAttr := d.Bool(); hasAttr {
			rec.attr = decodeAttr(d)
		}
	case kindEntry:
		rec.child = schema.FileID(d.Uint64())
	case kindExtent:
		rec.len = d.Uint64()
		rec.frame = decodePlace(d)
		rec.skip = d.Uint32()
	}
	return rec
}

// valid reports whether a record has a known kind and lies within the largest possible file.
func (r *record) valid() bool {
	knownKind := r.kind >= kindInode && r.kind <= kindExtent
	inRange := r.off <= schema.MaxFileBytes && r.len <= schema.MaxFileBytes-r.off
	return knownKind && inRange
}

// decodeBlock decodes the records of a frame, which must be in order.
func decodeBlock(b []byte) ([]record, error) {
	const usualRecordBytes = 56
	records := make([]record, 0, min(len(b), defaultLimits.blockBytes)/usualRecordBytes)
	d := xdr.NewDecoder(b)
	for d.Remaining() > 0 {
		rec := decodeRecord(d)
		inOrder := len(records) == 0 || records[len(records)-1].compare(&rec.key) < 0
		if d.Err() != nil || !inOrder || !rec.valid() {
			return nil, damaged("a table has a malformed record")
		}
		records = append(records, rec)
	}
	return records, nil
}

// source yields records in order, and nil at the end. A record must not be modified.
type source func() (*record, error)

// overlay merges the records of two tables into those of a table that has the effect of both.
type overlay struct {
	older, newer     source
	nextOld, nextNew *record // the next record of each
	begun            bool

	// The newer table hides these parts of the file id: its data outside [covered, cut), and with
	// wipe its entries. covered is the end of the last newer extent; the older data that is visible
	// before it has already been yielded.
	id           schema.FileID
	covered, cut uint64
	wipe         bool
}

// next returns the next merged record, or nil at the end. Of two with the same key, the newer wins.
func (o *overlay) next() (*record, error) {
	if err := o.prepare(); err != nil {
		return nil, err
	}

	switch {
	case o.nextOld == nil && o.nextNew == nil:
		return nil, nil
	case o.nextOld == nil:
		return o.takeNew()
	case o.nextNew == nil || o.nextOld.compare(&o.nextNew.key) < 0:
		return o.takeOld()
	default:
		return o.takeNew()
	}
}

// prepare reads the first records if need be, and skips the older records that are entirely hidden.
func (o *overlay) prepare() (err error) {
	if !o.begun {
		o.begun = true
		if o.nextOld, err = o.older(); err != nil {
			return err
		}
		if o.nextNew, err = o.newer(); err != nil {
			return err
		}
	}

	for o.nextOld != nil {
		if hidden := o.trimOld(); !hidden {
			break
		}
		if o.nextOld, err = o.older(); err != nil {
			return err
		}
	}
	return nil
}

// takeOld consumes the next older record. If that record is an extent that reaches into the next
// newer extent, takeOld returns only the part before it, and keeps the rest as o.nextOld.
func (o *overlay) takeOld() (_ *record, err error) {
	old := o.nextOld
	sameFile := o.nextNew != nil && o.nextNew.id == old.id
	reachesNewer := sameFile && old.kind == kindExtent && old.end() > o.nextNew.off
	if reachesNewer {
		head := old.clip(0, o.nextNew.off)
		tail := old.clip(o.nextNew.off, math.MaxUint64)
		o.nextOld = &tail
		return &head, nil
	}

	o.nextOld, err = o.older()
	return old, err
}

// takeNew consumes the next newer record, and the older inode or entry that it replaces.
func (o *overlay) takeNew() (_ *record, err error) {
	rec := o.nextNew
	o.noteHidden(rec)

	// An older extent is not replaced as a whole: trimOld cuts away the part that is hidden.
	replaces := o.nextOld != nil && rec.kind != kindExtent && o.nextOld.key == rec.key
	if replaces {
		if rec.kind == kindInode {
			// In still older tables, the merged inode must hide what either of the two hides.
			rec = new(*rec)
			rec.cut = min(rec.cut, o.nextOld.cut)
			rec.wipe = rec.wipe || o.nextOld.wipe
		}
		if o.nextOld, err = o.older(); err != nil {
			return nil, err
		}
	}

	o.nextNew, err = o.newer()
	return rec, err
}

// noteHidden records what a newer record hides of its file in the older table.
func (o *overlay) noteHidden(rec *record) {
	if o.id != rec.id {
		// This is the first newer record of its file, so nothing is hidden yet.
		o.id = rec.id
		o.covered = 0
		o.cut = math.MaxUint64
		o.wipe = false
	}

	switch rec.kind {
	case kindExtent:
		o.covered = rec.end()
	case kindInode:
		o.cut = rec.cut
		o.wipe = rec.wipe
	}
}

// trimOld removes the hidden parts of the next older record, and reports whether nothing is left.
func (o *overlay) trimOld() bool {
	if o.nextOld.id != o.id {
		return false
	}
	if o.nextOld.kind != kindExtent {
		return o.wipe
	}

	hasHiddenPart := o.nextOld.off < o.covered || o.nextOld.end() > o.cut
	if hasHiddenPart {
		o.nextOld = new(o.nextOld.clip(o.covered, o.cut))
	}
	return o.nextOld.len == 0
}

// merged returns the records of a stack of tables, without what newer tables hide. The oldest table
// is the first in stack.
func merged(stack []source) source {
	if len(stack) == 0 {
		return func() (*record, error) { return nil, nil }
	}

	newest := len(stack) - 1
	all := stack[newest]
	for _, older := range slices.Backward(stack[:newest]) {
		both := &overlay{older: older, newer: all}
		all = both.next
	}
	return all
}

// each calls yield for the remaining records.
func (s source) each(yield func(r *record) error) error {
	for {
		rec, err := s()
		if rec == nil || err != nil {
			return err
		}
		if err := yield(rec); err != nil {
			return err
		}
	}
}
