package snapdiff

import (
	"errors"
	"fmt"
	"math"
	"strings"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// ChangeKind is the type of a Change.
type ChangeKind uint8

// The kinds of Change. These values are part of the protocol between mirrors.
const (
	// ChangeInode creates the file ID without a name, or replaces its attributes. It truncates or
	// extends a regular file to Attr.Size. If Fresh is set, the old content is dropped first.
	ChangeInode ChangeKind = 1
	// ChangeData writes Data at Off, within the size of the file.
	ChangeData ChangeKind = 2
	// ChangeZero makes the Len bytes at Off a hole, within the size of the file.
	ChangeZero ChangeKind = 3
	// ChangeUnlink removes Name from the directory ID.
	ChangeUnlink ChangeKind = 4
	// ChangeLink adds Name for the file Child to the directory ID. Child must exist, and must have
	// no other name if it is a directory.
	ChangeLink ChangeKind = 5
	// ChangeGone says that the file ID no longer exists. Its names, and its entries if it is a
	// directory, are removed by other changes. A transfer drops all files without a name anyway.
	ChangeGone ChangeKind = 6
	// ChangeLost says that the Len bytes at Off are unreadable. Only SendOptions.Salvage yields it.
	ChangeLost ChangeKind = 7
	// ChangeFormer replaces the file's identity on the volume's predecessor with Attr.Former. It is
	// refused unless the volume is copying from one.
	ChangeFormer ChangeKind = 8
)

// Change is one step from one state of a dataset to another. Link counts follow from the names, and
// changes of names and data leave all times alone.
type Change struct {
	Kind     ChangeKind
	ID       schema.FileID
	Attr     FileAttr
	Fresh    bool
	Off, Len uint64
	Data     []byte
	Name     string
	Child    schema.FileID

	// source is the file that holds the Len bytes of a ChangeData without Data.
	source *schema.Inode
	// unread takes the place of source in a batch that Send has yet to yield.
	unread schema.Ino
	// before and after are the old and the new version of the file. In a ChangeLink or
	// ChangeUnlink, before is instead the directory, and after is the file that the entry names.
	before, after *schema.Inode
}

// FileAttr holds the attributes of a ChangeInode, with the meanings that they have in Inode.
type FileAttr struct {
	Type                       schema.FileType
	Mode, UID, GID             uint32
	Size, Rdev                 uint64
	Atime, Mtime, Ctime, Btime int64
	Target                     string
	Xattrs                     []schema.Xattr // sorted by name
	ACL, DefaultACL            acl.ACL
	// These are only for Runner.Restore. An encoded Batch leaves them out of a ChangeInode.
	Ino    schema.Ino
	Gen    uint32
	Former schema.Former
}

// Bytes returns the size of the attributes whose length varies. Extended attributes count with
// their overhead, which far exceeds the names and values of thousands of empty ones.
func (a *FileAttr) Bytes() int {
	var xattrs schema.XattrSummary
	for _, x := range a.Xattrs {
		xattrs.Add(x.Name, x.Value)
	}
	return len(a.Target) + len(a.ACL) + len(a.DefaultACL) + len(a.Former) + int(xattrs.Bytes)
}

// withACLs is added to the type in an encoded ChangeInode that ends with ACLs. A receiver that does
// not know of ACLs therefore refuses exactly the files that it could not protect.
const withACLs = 1 << 8

const (
	// MaxBatchChanges bounds the number of changes in a batch, from Send or any other producer.
	MaxBatchChanges = 512
	// MaxBatchData bounds the sum of the Data of those changes.
	MaxBatchData = 1 << 20
	// MaxCursorBytes bounds the length of a cursor.
	MaxCursorBytes = 128 << 10
)

// Batch is a part of a transfer, and the payload of an EntryReceive. If a change is refused, those
// before it stay in effect and the cursor does not advance. The batch can then be repeated.
type Batch struct {
	Path, Transfer string
	// After must be Transfer.Cursor, which is empty at first. Cursor replaces it.
	After, Cursor []byte
	Changes       []Change
}

// ErrBadBatch is returned by DecodeBatch.
var ErrBadBatch = errors.New("volume: malformed batch of changes")

// Encode returns the batch in XDR.
func (b *Batch) Encode() []byte {
	// The size is only an estimate, since the encoder grows if it has to.
	const headerBytes, changeBytes = 256, 96
	size := headerBytes + len(b.After) + len(b.Cursor)
	for i := range b.Changes {
		size += changeBytes + len(b.Changes[i].Data)
	}

	e := xdr.NewEncoder(make([]byte, 0, size))
	e.String(b.Path)
	e.String(b.Transfer)
	e.Opaque(b.After)
	e.Opaque(b.Cursor)
	for i := range b.Changes {
		b.Changes[i].encode(e)
	}
	return e.Bytes()
}

// encode appends the kind, the ID, and the fields that this kind of change uses.
func (c *Change) encode(e *xdr.Encoder) {
	e.Uint32(uint32(c.Kind))
	e.Uint64(uint64(c.ID))

	switch c.Kind {
	case ChangeInode:
		e.Bool(c.Fresh)
		c.Attr.encode(e)
	case ChangeFormer:
		e.String(string(c.Attr.Former))
	case ChangeData:
		e.Uint64(c.Off)
		e.Opaque(c.Data)
	case ChangeZero:
		e.Uint64(c.Off)
		e.Uint64(c.Len)
	case ChangeUnlink, ChangeLink:
		e.String(c.Name)
		e.Uint64(uint64(c.Child))
	}
}

// encode appends the attributes of a ChangeInode. ACLs follow only if there are any; see withACLs.
func (a *FileAttr) encode(e *xdr.Encoder) {
	hasACLs := a.ACL != "" || a.DefaultACL != ""
	typ := uint32(a.Type)
	if hasACLs {
		typ |= withACLs
	}

	e.Uint32(typ)
	e.Uint32(a.Mode)
	e.Uint32(a.UID)
	e.Uint32(a.GID)
	e.Uint64(a.Size)
	e.Uint64(a.Rdev)
	e.Uint64(uint64(a.Atime))
	e.Uint64(uint64(a.Mtime))
	e.Uint64(uint64(a.Ctime))
	e.Uint64(uint64(a.Btime))
	e.String(a.Target)
	schema.EncodeXattrs(e, a.Xattrs)

	if hasACLs {
		e.String(string(a.ACL))
		e.String(string(a.DefaultACL))
	}
}

// DecodeBatch is the inverse of Batch.Encode. The result aliases in.
func DecodeBatch(in []byte) (*Batch, error) {
	d := xdr.NewDecoder(in)
	batch := &Batch{
		Path:     d.String(schema.MaxSymlinkBytes),
		Transfer: d.String(schema.MaxIDBytes),
		After:    d.Opaque(MaxCursorBytes),
		Cursor:   d.Opaque(MaxCursorBytes),
	}

	for d.Err() == nil && d.Remaining() > 0 {
		var change Change
		valid := change.decode(d)
		if !valid || len(batch.Changes) == MaxBatchChanges {
			return nil, fmt.Errorf("%w: change %d", ErrBadBatch, len(batch.Changes))
		}
		batch.Changes = append(batch.Changes, change)
	}
	if err := d.Err(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrBadBatch, err)
	}
	return batch, nil
}

// decode reads a change, and reports whether its fields are valid. Whether it fits the dataset's
// files is checked only when it is applied. The caller must also check d.Err.
func (c *Change) decode(d *xdr.Decoder) bool {
	// A value that is too large must not wrap around to a valid one.
	c.Kind = ChangeKind(min(d.Uint32(), math.MaxUint8))
	c.ID = schema.FileID(d.Uint64())

	switch c.Kind {
	case ChangeInode:
		c.Fresh = d.Bool()
		c.Attr = decodeAttr(d)
		return c.ID != 0 && c.Attr.valid()
	case ChangeData:
		c.Off = d.Uint64()
		c.Data = d.Opaque(MaxBatchData)
		c.Len = uint64(len(c.Data))
	case ChangeZero:
		c.Off = d.Uint64()
		c.Len = d.Uint64()
	case ChangeUnlink, ChangeLink:
		c.Name = d.String(schema.MaxNameBytes)
		c.Child = schema.FileID(d.Uint64())
		return schema.CheckName(c.Name) == nfsstatus.OK && !schema.IsDots(c.Name)
	case ChangeFormer:
		c.Attr.Former = schema.Former(d.String(schema.MaxFormerBytes))
		return c.Attr.Former.Valid()
	case ChangeGone:
		// It has only an ID.
	default:
		return false
	}

	// The range must end within the largest file. Subtracting avoids an overflow.
	return c.Off <= schema.MaxFileBytes && c.Len <= schema.MaxFileBytes-c.Off
}

// decodeAttr is the inverse of FileAttr.encode.
func decodeAttr(d *xdr.Decoder) FileAttr {
	// As in Change.decode, min keeps a type that is too large from wrapping around to a valid one.
	typ := d.Uint32()
	attr := FileAttr{
		Type:   schema.FileType(min(typ&^withACLs, math.MaxUint8)),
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
		Xattrs: schema.DecodeXattrs(d),
	}

	if typ&withACLs != 0 {
		attr.ACL = acl.ACL(d.String(acl.MaxBytes))
		attr.DefaultACL = acl.ACL(d.String(acl.MaxBytes))
	}
	return attr
}

// valid reports whether an inode can have these attributes.
func (a *FileAttr) valid() bool {
	// Inode.Flaw does most of the checks. It needs a link count, and two suits any type of file.
	inode := schema.Inode{
		Type:       a.Type,
		Mode:       a.Mode,
		Size:       a.Size,
		Target:     a.Target,
		Nlink:      2,
		ACL:        a.ACL,
		DefaultACL: a.DefaultACL,
	}

	for i, xattr := range a.Xattrs {
		badName := xattr.Name == "" || strings.Contains(xattr.Name, "\x00")
		outOfOrder := i > 0 && a.Xattrs[i-1].Name >= xattr.Name
		if badName || outOfOrder {
			return false
		}
		inode.Xattrs.Add(xattr.Name, xattr.Value)
	}
	return inode.Flaw() == "" && inode.Xattrs.List <= schema.MaxXattrList
}

// Amount counts the changes of a transfer.
type Amount struct{ Files, Names, Bytes uint64 }

// Add counts a change, whose data need not have been read.
func (a *Amount) Add(change *Change) {
	switch change.Kind {
	case ChangeInode:
		a.Files++
	case ChangeLink, ChangeUnlink:
		a.Names++
	case ChangeData:
		a.Bytes += change.Len
	}
}

// Plus returns the sum of two amounts.
func (a Amount) Plus(other Amount) Amount {
	return Amount{Files: a.Files + other.Files, Names: a.Names + other.Names, Bytes: a.Bytes + other.Bytes}
}
