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
func decodeACL(b []byte) (acl.ACL, error) {
	if len(b)%aclEntryBytes != aclHeaderBytes || binary.LittleEndian.Uint32(b) != aclVersion {
		return "", acl.ErrInvalid
	}
	var entries []acl.Entry
	for e := range slices.Chunk(b[aclHeaderBytes:], aclEntryBytes) {
		tag, perm := min(binary.LittleEndian.Uint16(e), 255), min(binary.LittleEndian.Uint16(e[2:]), 255)
		entries = append(entries, acl.Entry{Tag: acl.Tag(tag), Perm: acl.Perm(perm), ID: binary.LittleEndian.Uint32(e[4:])})
	}
	return acl.New(entries)
}

// encodeACL is the inverse of decodeACL.
func encodeACL(a acl.ACL) []byte {
	b := binary.LittleEndian.AppendUint32(nil, aclVersion)
	for e := range a.All() {
		if !e.Tag.Named() {
			e.ID = math.MaxUint32
		}
		b = binary.LittleEndian.AppendUint32(append(b, byte(e.Tag), 0, byte(e.Perm), 0), e.ID)
	}
	return b
}

// permissions returns the mode and the access ACL that the file gets in a volume. If a volume
// cannot hold its ACL, the file is left to its owner, because the ACL may have shut out anyone
// else.
func (f *file) permissions(a *attributes) (mode uint32, access acl.ACL) {
	mode = uint32(f.mode) & 0o7777
	switch {
	case slices.ContainsFunc(a.other, func(name string) bool { return name == aclName || slices.Contains(foreignACLs, name) }):
		return mode &^ 0o077, ""
	case a.acl.Extended():
		return mode, a.acl.WithMode(mode)
	}
	return mode, ""
}

// setACLs gives a host file without ACLs those of n, and returns the mode that it must then get.
// That leaves the file to its owner if the administrator accepts the loss of its access ACL.
func (w *releaser) setACLs(path, short string, n *schema.Inode) (mode uint32, err error) {
	set := func(name string, a acl.ACL) error {
		if a == "" {
			return nil
		}
		if err := unix.Lsetxattr(short, name, encodeACL(a), 0); err != nil {
			return &os.PathError{Op: "set " + name + " of", Path: path, Err: err}
		}
		return nil
	}
	mode = n.Mode
	if err := set(aclName, n.ACL); err != nil {
		if err := w.leaveOut("the ACL of", path, err); err != nil {
			return 0, err
		}
		mode &^= 0o077
	}
	return mode, w.leaveOut("the default ACL of", path, set(defaultACLName, n.DefaultACL))
}
