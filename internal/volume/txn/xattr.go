package txn

import (
	"errors"
	"slices"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// XattrID identifies an extended attribute.
type XattrID struct {
	Ino  schema.Ino
	Name string
}

// Xattr returns an extended attribute of inode.
func (tx *Tx) Xattr(inode *schema.Inode, name string) (value []byte, found bool, status nfsstatus.Status) {
	if inode.Xattrs.Bytes == 0 {
		return nil, false, nfsstatus.OK
	}

	if inode.Preserved() {
		i := slices.IndexFunc(inode.View.Xattrs, func(x schema.Xattr) bool { return x.Name == name })
		if i < 0 {
			return nil, false, nfsstatus.OK
		}
		return inode.View.Xattrs[i].Value, true, nfsstatus.OK
	}

	if value, changed := tx.Xattrs[XattrID{Ino: inode.Ino.Real(), Name: name}]; changed {
		return value, value != nil, nfsstatus.OK
	}

	value, err := tx.Store.Get(schema.XattrKey(inode.Ino.Real(), name))
	switch {
	case errors.Is(err, store.ErrNotFound):
		return nil, false, nfsstatus.OK
	case err != nil:
		return nil, false, tx.Fail("read extended attribute", err)
	}
	return value, true, nfsstatus.OK
}

// XattrNames returns the names of the extended attributes of inode, in order.
func (tx *Tx) XattrNames(inode *schema.Inode) (names []string, status nfsstatus.Status) {
	if inode.Xattrs.Bytes == 0 {
		return nil, nfsstatus.OK
	}

	if inode.Preserved() {
		for _, xattr := range inode.View.Xattrs {
			names = append(names, xattr.Name)
		}
		return names, nfsstatus.OK
	}

	// The changes of this Tx hide the stored attributes. A nil value is a removal.
	ino := inode.Ino.Real()
	err := tx.Store.Scan(schema.XattrKey(ino, ""), schema.XattrKey(ino+1, ""), func(key, _ []byte) bool {
		nameOffset := len(schema.XattrKey(0, ""))
		name := string(key[nameOffset:])
		if _, changed := tx.Xattrs[XattrID{Ino: ino, Name: name}]; !changed {
			names = append(names, name)
		}
		return true
	})
	if err != nil {
		return nil, tx.Fail("list extended attributes", err)
	}

	for id, value := range tx.Xattrs {
		if id.Ino == ino && value != nil {
			names = append(names, id.Name)
		}
	}
	slices.Sort(names)
	return names, nfsstatus.OK
}

// DropXattrs removes the extended attributes of inode, which must be an unpublished copy.
func (tx *Tx) DropXattrs(inode *schema.Inode) {
	names, _ := tx.XattrNames(inode) // disk errors are in tx.Err
	for _, name := range names {
		tx.Xattrs[XattrID{Ino: inode.Ino, Name: name}] = nil
	}

	tx.XattrWork += int(inode.Xattrs.Bytes)
	inode.Xattrs.Bytes = 0
	inode.Xattrs.List = 0
}

// AllXattrs returns the extended attributes of inode, in order. Disk errors are in tx.Err.
func (tx *Tx) AllXattrs(inode *schema.Inode) (all []schema.Xattr) {
	names, _ := tx.XattrNames(inode)
	for _, name := range names {
		value, _, _ := tx.Xattr(inode, name)
		all = append(all, schema.Xattr{Name: name, Value: value})
	}
	return all
}

// maxXattrWork is more than any single operation needs: a rename can change four inodes, and free
// one of them.
const maxXattrWork = 6 * schema.MaxXattrsBytes

// Overloaded reports whether the entry must leave further files to a later one. Entries are
// otherwise limited by their number of changes. But the smallest change to a file copies all its
// extended attributes for a snapshot, and every replica keeps those in memory until Commit.
func (tx *Tx) Overloaded() bool {
	return tx.XattrWork > maxXattrWork && tx.State.Version >= clusterversion.BoundedXattrWork
}
