package schema

import "holdfast/internal/wire/xdr"

// Xattr is an extended attribute. Its name has no "user." prefix.
type Xattr struct {
	Name  string
	Value []byte
}

// EncodeXattrs appends a list of extended attributes.
func EncodeXattrs(e *xdr.Encoder, all []Xattr) {
	e.Uint32(uint32(len(all)))
	for _, xattr := range all {
		e.String(xattr.Name)
		e.Opaque(xattr.Value)
	}
}

// DecodeXattrs is the inverse of EncodeXattrs.
func DecodeXattrs(d *xdr.Decoder) (all []Xattr) {
	for left := d.Uint32(); left > 0 && d.Err() == nil; left-- {
		name := d.String(uint32(MaxXattrNameBytes))
		value := d.Opaque(MaxXattrBytes)
		all = append(all, Xattr{Name: name, Value: value})
	}
	return all
}

// Extended attributes (RFC 8276) are stored as separate records, and the inode tracks their total
// size. Only the user namespace ("user." in Linux) is supported, and names are stored without that
// prefix.

// Limits of extended attributes.
const (
	UserPrefix = "user."
	// MaxXattrNameBytes is Linux's XATTR_NAME_MAX minus the length of UserPrefix, which is not
	// stored.
	MaxXattrNameBytes = 255 - len(UserPrefix)
	MaxXattrBytes     = 64 << 10 // of a value: XATTR_SIZE_MAX of Linux
	// MaxXattrsBytes bounds the total cost of a file's attributes.
	MaxXattrsBytes = 1 << 20
	// MaxXattrList is Linux's XATTR_LIST_MAX. Without this limit, a client could set attributes
	// that it could not list.
	MaxXattrList = 64 << 10
	// xattrCost is the bytes charged for an attribute in addition to its name and value.
	xattrCost = 64
)

// XattrSummary is an inode's summary of its extended attributes.
type XattrSummary struct {
	Had   bool   // the inode has or once had attributes, so an image must replace their records
	Bytes uint32 // their total cost
	List  uint32 // size of the list of their names
}

// XattrKey returns the key of an attribute. The key for "" is the lowest key of an inode.
func XattrKey(ino Ino, name string) []byte {
	return append(NumberKey(PrefixXattr, uint64(ino)), name...)
}

// Add accounts for a new attribute.
func (x *XattrSummary) Add(name string, value []byte) {
	x.Had = true
	x.Bytes += xattrCost + uint32(len(name)+len(value))
	x.List += listedBytes(name)
}

// Remove is the inverse of Add.
func (x *XattrSummary) Remove(name string, value []byte) {
	x.Bytes -= xattrCost + uint32(len(name)+len(value))
	x.List -= listedBytes(name)
}

// listedBytes returns the size of a name in the result of listxattr(2), where it has its prefix and
// ends with a zero byte.
func listedBytes(name string) uint32 { return uint32(len(UserPrefix) + len(name) + 1) }
