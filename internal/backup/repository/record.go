package repository

import (
	"cmp"
	"math"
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

func (k *key) compare(o *key) int {
	if k.id != o.id {
		return cmp.Compare(k.id, o.id)
	}
	return cmp.Or(cmp.Compare(k.kind, o.kind), strings.Compare(k.name, o.name), cmp.Compare(k.off, o.off))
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

	// An extent's len bytes follow the first skip bytes of a frame. A hole has no frame. Neither
	// has data that was unreadable in the volume, whose skip is skipLost.
	len  uint64
	at   place
	skip uint32
}

// skipLost marks an extent as lost.
const skipLost = math.MaxUint32

// recordBytes is roughly the memory that a record takes without its strings.
const recordBytes = 128

// isTombstone reports whether a record does nothing but hide older ones.
func (r *record) isTombstone() bool {
	return r.attr == nil && r.child == 0 && r.at == place{} && r.skip != skipLost
}

func (r *record) end() uint64 { return r.off + r.len }

// clip returns the part of an extent that lies in a range, which may be empty.
func (r record) clip(from, to uint64) record {
	from, to = max(from, r.off), min(to, r.end())
	if from >= to {
		return record{key: r.key}
	}
	if r.at != (place{}) {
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
	k := key{id: schema.FileID(d.Uint64()), kind: kind(min(d.Uint32(), math.MaxUint8))}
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

func decodeID(d *xdr.Decoder) objectID { return objectID{d.Uint64(), d.Uint32()} }

func (p place) encode(e *xdr.Encoder) {
	p.Pack.encode(e)
	e.Uint32(p.Off)
}

func decodePlace(d *xdr.Decoder) place { return place{decodeID(d), d.Uint32()} }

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
		r.at.encode(e)
		e.Uint32(r.skip)
	}
}

// These flags are added to the type of a file whose attributes end with the optional parts.
const (
	withACLs   = 1 << 8
	withNumber = 1 << 9
	withFormer = 1 << 10
)

// encodeAttr does not share its code with snapdiff.Batch, whose format may change.
func encodeAttr(e *xdr.Encoder, a *snapdiff.FileAttr) {
	typ := uint32(a.Type) | withNumber
	if a.ACL != "" || a.DefaultACL != "" {
		typ |= withACLs
	}
	if a.Former != "" {
		typ |= withFormer
	}
	for _, v := range [...]uint32{typ, a.Mode, a.UID, a.GID} {
		e.Uint32(v)
	}
	for _, v := range [...]uint64{a.Size, a.Rdev, uint64(a.Atime), uint64(a.Mtime), uint64(a.Ctime), uint64(a.Btime)} {
		e.Uint64(v)
	}
	e.String(a.Target)
	e.Uint32(uint32(len(a.Xattrs)))
	for _, x := range a.Xattrs {
		e.String(x.Name)
		e.Opaque(x.Value)
	}
	if typ&withACLs != 0 {
		e.String(string(a.ACL))
		e.String(string(a.DefaultACL))
	}
	e.Uint64(uint64(a.Ino))
	e.Uint32(a.Gen)
	if typ&withFormer != 0 {
		e.String(string(a.Former))
	}
}

func decodeAttr(d *xdr.Decoder) *snapdiff.FileAttr {
	typ := d.Uint32()
	a := &snapdiff.FileAttr{
		Type: schema.FileType(typ &^ (withACLs | withNumber | withFormer)), Mode: d.Uint32(), UID: d.Uint32(), GID: d.Uint32(), Size: d.Uint64(), Rdev: d.Uint64(),
		Atime: d.Int64(), Mtime: d.Int64(), Ctime: d.Int64(), Btime: d.Int64(), Target: d.String(schema.MaxSymlinkBytes),
	}
	for n := d.Uint32(); n > 0 && d.Err() == nil; n-- {
		a.Xattrs = append(a.Xattrs, schema.Xattr{Name: d.String(schema.MaxNameBytes), Value: d.Opaque(schema.MaxXattrBytes)})
	}
	if typ&withACLs != 0 {
		a.ACL, a.DefaultACL = acl.ACL(d.String(acl.MaxBytes)), acl.ACL(d.String(acl.MaxBytes))
	}
	if typ&withNumber != 0 {
		a.Ino, a.Gen = schema.Ino(d.Uint64()), d.Uint32()
	}
	if typ&withFormer != 0 {
		a.Former = schema.Former(d.String(schema.MaxFormerBytes))
	}
	return a
}

// decodeBlock decodes the records of a frame, which must be in order.
func decodeBlock(b []byte) (all []record, err error) {
	for d := xdr.NewDecoder(b); d.Remaining() > 0; {
		r := record{key: decodeKey(d)}
		switch r.kind {
		case kindInode:
			r.cut, r.wipe = d.Uint64(), d.Bool()
			if d.Bool() {
				r.attr = decodeAttr(d)
			}
		case kindEntry:
			r.child = schema.FileID(d.Uint64())
		case kindExtent:
			r.len, r.at, r.skip = d.Uint64(), decodePlace(d), d.Uint32()
		}
		inOrder := len(all) == 0 || all[len(all)-1].compare(&r.key) < 0
		if d.Err() != nil || !inOrder || r.kind < kindInode || r.kind > kindExtent || r.off > schema.MaxFileBytes || r.len > schema.MaxFileBytes-r.off {
			return nil, damaged("a table has a malformed record")
		}
		all = append(all, r)
	}
	return all, nil
}

// source yields records in order, and nil at the end. A record must not be modified.
type source func() (*record, error)

// overlay merges the records of two tables into those of a table that has the effect of both.
type overlay struct {
	older, newer source
	old, new     *record // the next record of each
	begun        bool

	// The newer table hides these parts of the file id: its data outside [covered, cut), and with
	// wipe its entries.
	id           schema.FileID
	covered, cut uint64
	wipe         bool
}

func (o *overlay) next() (_ *record, err error) {
	if !o.begun {
		o.begun = true
		if o.old, err = o.older(); err == nil {
			o.new, err = o.newer()
		}
	}
	for err == nil && o.old != nil && o.trimOld() {
		o.old, err = o.older()
	}
	old, r := o.old, o.new
	switch {
	case err != nil || (old == nil && r == nil):
		return nil, err
	case r == nil || (old != nil && old.compare(&r.key) < 0):
		if r != nil && old.kind == kindExtent && old.id == r.id && old.end() > r.off {
			o.old = new(old.clip(r.off, math.MaxUint64))
			return new(old.clip(0, r.off)), nil
		}
		o.old, err = o.older()
		return old, err
	}
	if o.id != r.id {
		o.id = r.id
		o.covered = 0
		o.cut = math.MaxUint64
		o.wipe = false
	}
	if r.kind == kindExtent {
		o.covered = r.end()
	} else if r.kind == kindInode {
		o.cut = r.cut
		o.wipe = r.wipe
	}
	if old != nil && r.kind != kindExtent && old.key == r.key {
		if r.kind == kindInode {
			r = new(*r)
			r.cut = min(r.cut, old.cut)
			r.wipe = r.wipe || old.wipe
		}
		if o.old, err = o.older(); err != nil {
			return nil, err
		}
	}
	o.new, err = o.newer()
	return r, err
}

// trimOld removes the hidden parts of the next older record, and reports whether nothing is left.
func (o *overlay) trimOld() bool {
	switch r := o.old; {
	case r.id != o.id:
		return false
	case r.kind != kindExtent:
		return o.wipe
	case r.off < o.covered || r.end() > o.cut:
		o.old = new(r.clip(o.covered, o.cut))
	}
	return o.old.len == 0
}

// merged returns the records of a stack of tables, oldest first.
func merged(stack []source) source {
	all := source(func() (*record, error) { return nil, nil })
	for i := len(stack) - 1; i >= 0; i-- {
		if i == len(stack)-1 {
			all = stack[i]
		} else {
			all = (&overlay{older: stack[i], newer: all}).next
		}
	}
	return all
}

// each calls yield for the remaining records.
func (s source) each(yield func(r *record) error) error {
	for {
		r, err := s()
		if r == nil || err != nil {
			return err
		}
		if err := yield(r); err != nil {
			return err
		}
	}
}
