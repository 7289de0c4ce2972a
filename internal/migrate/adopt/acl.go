package adopt

import (
	"encoding/binary"
	"math"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/schema"
)

// The format of a POSIX ACL in an extended attribute: a version, and then entries of a tag,
// permissions and an ID, all in little-endian order (acl(5), linux/posix_acl_xattr.h).
const (
	aclVersion     = 2
	aclHeaderBytes = 4
	aclEntryBytes  = 8
)

// foreignACLs are the attributes of ACLs that are not POSIX ACLs, as on ZFS.
var foreignACLs = []string{"system.nfs4_acl", "system.nfs4_acl_xdr", "system.nfs4acl", "system.richacl"}

// decodeACL converts the value of an extended attribute.
func decodeACL(value []byte) (acl.ACL, error) {
	// A header and whole entries leave the size of the header as the remainder.
	if len(value)%aclEntryBytes != aclHeaderBytes || binary.LittleEndian.Uint32(value) != aclVersion {
		return "", acl.ErrInvalid
	}

	var entries []acl.Entry
	for raw := range slices.Chunk(value[aclHeaderBytes:], aclEntryBytes) {
		// Values are capped, because truncating an invalid one to a byte could make it valid.
		tag := min(binary.LittleEndian.Uint16(raw), math.MaxUint8)
		perm := min(binary.LittleEndian.Uint16(raw[2:]), math.MaxUint8)
		id := binary.LittleEndian.Uint32(raw[4:])
		entries = append(entries, acl.Entry{Tag: acl.Tag(tag), Perm: acl.Perm(perm), ID: id})
	}
	return acl.New(entries)
}

// encodeACL is the inverse of decodeACL.
func encodeACL(list acl.ACL) []byte {
	value := binary.LittleEndian.AppendUint32(nil, aclVersion)
	for entry := range list.All() {
		if !entry.Tag.Named() {
			entry.ID = math.MaxUint32 // ACL_UNDEFINED_ID
		}
		// The tag and the permissions have 16 bits each, so their upper bytes are zero.
		value = append(value, byte(entry.Tag), 0, byte(entry.Perm), 0)
		value = binary.LittleEndian.AppendUint32(value, entry.ID)
	}
	return value
}

// groupAndOthers masks the permissions of all users but the owner.
const groupAndOthers = 0o077

// isAccessACL reports whether an extended attribute is an ACL, of any kind, that controls access to
// its file.
func isAccessACL(name string) bool {
	return name == aclName || slices.Contains(foreignACLs, name)
}

// permissions returns the mode and the access ACL that the file gets in a volume. If a volume
// cannot hold its ACL, the file is left to its owner, because the ACL may have shut out anyone
// else.
func (f *file) permissions(attrs *attributes) (mode uint32, access acl.ACL) {
	mode = f.modeBits()
	switch {
	case slices.ContainsFunc(attrs.lostNames, isAccessACL):
		return mode &^ groupAndOthers, ""
	case attrs.acl.Extended():
		return mode, attrs.acl.WithMode(mode)
	}
	return mode, ""
}

// setACLs gives a host file without ACLs those of inode, and returns the mode that it must then
// get. If the file system cannot store the access ACL and the administrator accepts that, the mode
// admits only the owner. path names the file in messages, and short is its path for system calls.
func (w *releaser) setACLs(path, short string, inode *schema.Inode) (mode uint32, err error) {
	set := func(name string, list acl.ACL) error {
		if list == "" {
			return nil
		}
		if err := unix.Lsetxattr(short, name, encodeACL(list), 0); err != nil {
			return &os.PathError{Op: "set " + name + " of", Path: path, Err: err}
		}
		return nil
	}

	mode = inode.Mode
	if err := set(aclName, inode.ACL); err != nil {
		if err := w.leaveOut("the ACL of", path, err); err != nil {
			return 0, err
		}
		mode &^= groupAndOthers
	}

	err = set(defaultACLName, inode.DefaultACL)
	return mode, w.leaveOut("the default ACL of", path, err)
}
