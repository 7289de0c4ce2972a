package volume

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/acl"
)

// Extended attributes (RFC 8276) are stored as separate records, and the inode tracks their total
// size. Only the user namespace ("user." in Linux) is supported, and names are stored without that
// prefix.

// Limits of extended attributes.
const (
	userPrefix = "user."
	// MaxXattrNameBytes is Linux's XATTR_NAME_MAX minus the length of userPrefix, which is not
	// stored.
	MaxXattrNameBytes = 255 - len(userPrefix)
	MaxXattrBytes     = 64 << 10 // of a value: XATTR_SIZE_MAX of Linux
	// maxXattrsBytes bounds the total cost of a file's attributes.
	maxXattrsBytes = 1 << 20
	// maxXattrList is Linux's XATTR_LIST_MAX. Without this limit, a client could set attributes
	// that it could not list.
	maxXattrList = 64 << 10
	// xattrCost is the bytes charged for an attribute in addition to its name and value.
	xattrCost = 64
)

// XattrMode specifies whether an extended attribute may, must or must not already exist when it is
// set. It has the values of setxattr_option4 (RFC 8276 section 8.4.3).
type XattrMode uint32

// The values of XattrMode.
const (
	XattrEither  XattrMode = 0
	XattrCreate  XattrMode = 1
	XattrReplace XattrMode = 2
)

// xattrs is an inode's summary of its extended attributes.
type xattrs struct {
	had   bool   // the inode has or once had attributes, so an incremental backup must replace any earlier records
	bytes uint32 // their total cost
	list  uint32 // size of the list of their names
}

func (x *xattrs) add(name string, value []byte) {
	x.had = true
	x.bytes += xattrCost + uint32(len(name)+len(value))
	x.list += uint32(len(userPrefix) + len(name) + 1)
}

func (x *xattrs) remove(name string, value []byte) {
	x.bytes -= xattrCost + uint32(len(name)+len(value))
	x.list -= uint32(len(userPrefix) + len(name) + 1)
}

type xattrID struct {
	ino  Ino
	name string
}

// xattrKey returns the key of an attribute. The key for "" is the lowest key of an inode.
func xattrKey(ino Ino, name string) []byte { return append(key9(prefixXattr, uint64(ino)), name...) }

// checkXattrAccess checks that the caller has the permissions in want on the extended attributes of
// n, and returns the current version of n. As in Linux, only files and directories have extended
// attributes. On a sticky directory, which many users may write to, only the owner may set them.
func (tx *Tx) checkXattrAccess(c *Cred, n *Inode, want acl.Perm) (*Inode, Errno) {
	n, errno := tx.current(n)
	if errno != OK {
		return nil, errno
	}
	writes := want == permWrite
	switch {
	case n.Type != TypeFile && n.Type != TypeDir && writes,
		n.Type == TypeDir && writes && n.Mode&modeSticky != 0 && !owns(c, n):
		return nil, ErrPerm
	case n.Type != TypeFile && n.Type != TypeDir:
		return nil, ErrNoXattr
	}
	return n, checkPerm(c, n, want)
}

// Xattr returns an extended attribute.
func (tx *Tx) Xattr(c *Cred, n *Inode, name string) ([]byte, Errno) {
	n, errno := tx.checkXattrAccess(c, n, permRead)
	if errno != OK {
		return nil, errno
	}
	value, found, errno := tx.xattr(n, name)
	if errno == OK && !found {
		errno = ErrNoXattr
	}
	return value, errno
}

func (tx *Tx) xattr(n *Inode, name string) (value []byte, found bool, errno Errno) {
	if n.xattrs.bytes == 0 {
		return nil, false, OK
	}
	if n.preserved() {
		i := slices.IndexFunc(n.view.xattrs, func(x Xattr) bool { return x.Name == name })
		if i < 0 {
			return nil, false, OK
		}
		return n.view.xattrs[i].Value, true, OK
	}
	if value, changed := tx.xattrs[xattrID{n.Ino.real(), name}]; changed {
		return value, value != nil, OK
	}
	value, err := tx.store.Get(xattrKey(n.Ino.real(), name))
	switch {
	case errors.Is(err, store.ErrNotFound):
		return nil, false, OK
	case err != nil:
		return nil, false, tx.fail("read extended attribute", err)
	}
	return value, true, OK
}

// Xattrs returns the names of a file's extended attributes, in order.
func (tx *Tx) Xattrs(c *Cred, n *Inode) ([]string, Errno) {
	n, errno := tx.checkXattrAccess(c, n, permRead)
	switch errno {
	case OK:
		return tx.xattrNames(n)
	case ErrNoXattr:
		return nil, OK
	}
	return nil, errno
}

func (tx *Tx) xattrNames(n *Inode) (names []string, errno Errno) {
	if n.xattrs.bytes == 0 {
		return nil, OK
	}
	if n.preserved() {
		for _, x := range n.view.xattrs {
			names = append(names, x.Name)
		}
		return names, OK
	}
	ino := n.Ino.real()
	err := tx.store.Scan(xattrKey(ino, ""), xattrKey(ino+1, ""), func(key, _ []byte) bool {
		name := string(key[len(xattrKey(0, "")):])
		if _, changed := tx.xattrs[xattrID{ino, name}]; !changed {
			names = append(names, name)
		}
		return true
	})
	if err != nil {
		return nil, tx.fail("list extended attributes", err)
	}
	for id, value := range tx.xattrs {
		if id.ino == ino && value != nil {
			names = append(names, id.name)
		}
	}
	slices.Sort(names)
	return names, OK
}

// SetXattr sets an extended attribute.
func (tx *Tx) SetXattr(c *Cred, n *Inode, name string, value []byte, mode XattrMode) (*Inode, Errno) {
	if errno := tx.checkWritable(n); errno != OK {
		return nil, errno
	}
	n, errno := tx.checkXattrAccess(c, n, permWrite)
	switch {
	case errno != OK:
		return nil, errno
	case name == "" || strings.Contains(name, "\x00"):
		return nil, ErrInval
	case len(name) > MaxXattrNameBytes:
		return nil, ErrNameTooLong
	case len(value) > MaxXattrBytes:
		return nil, ErrXattrTooBig
	}
	old, found, errno := tx.xattr(n, name)
	switch {
	case errno != OK:
		return nil, errno
	case found && mode == XattrCreate:
		return nil, ErrExist
	case !found && mode == XattrReplace:
		return nil, ErrNoXattr
	}
	m := *n
	if found {
		m.xattrs.remove(name, old)
	}
	m.xattrs.add(name, value)
	more := uint64(max(m.xattrs.bytes, n.xattrs.bytes) - n.xattrs.bytes)
	if more > 0 && (m.xattrs.bytes > maxXattrsBytes || m.xattrs.list > maxXattrList) {
		return nil, ErrXattrTooBig
	}
	if errno := cmp.Or(tx.admit(more, n), tx.checkQuota(charge{n, Usage{Bytes: more}})); errno != OK {
		return nil, errno
	}
	if errno := tx.BreakDelegations(n); errno != OK {
		return nil, errno
	}
	tx.xattrs[xattrID{n.Ino, name}] = append([]byte{}, value...)
	tx.touch(&m)
	return &m, OK
}

// RemoveXattr removes an extended attribute.
func (tx *Tx) RemoveXattr(c *Cred, n *Inode, name string) (*Inode, Errno) {
	if errno := tx.checkWritable(n); errno != OK {
		return nil, errno
	}
	n, errno := tx.checkXattrAccess(c, n, permWrite)
	if errno != OK {
		return nil, errno
	}
	old, found, errno := tx.xattr(n, name)
	switch {
	case errno != OK:
		return nil, errno
	case !found:
		return nil, ErrNoXattr
	case tx.admitTrim(0, n) != OK:
		return nil, ErrNoSpace
	}
	if errno := tx.BreakDelegations(n); errno != OK {
		return nil, errno
	}
	m := *n
	m.xattrs.remove(name, old)
	tx.xattrs[xattrID{n.Ino, name}] = nil
	tx.touch(&m)
	return &m, OK
}

// dropXattrs removes the extended attributes of n, which must be an unpublished copy.
func (tx *Tx) dropXattrs(n *Inode) {
	names, _ := tx.xattrNames(n)
	for _, name := range names {
		tx.xattrs[xattrID{n.Ino, name}] = nil
	}
	n.xattrs.bytes, n.xattrs.list = 0, 0
}

// allXattrs returns the extended attributes of n, in order. Disk errors are in tx.err.
func (tx *Tx) allXattrs(n *Inode) (all []Xattr) {
	names, _ := tx.xattrNames(n)
	for _, name := range names {
		value, _, _ := tx.xattr(n, name)
		all = append(all, Xattr{name, value})
	}
	return all
}

// publishXattrs puts the changes of extended attributes into the entry's batch.
func (tx *Tx) publishXattrs(b *store.Batch) {
	for id, value := range tx.xattrs {
		if value == nil {
			b.Delete(xattrKey(id.ino, id.name))
		} else {
			b.Set(xattrKey(id.ino, id.name), value)
		}
	}
}
