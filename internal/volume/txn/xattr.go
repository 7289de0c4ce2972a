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

// Xattr returns an extended attribute of n.
func (tx *Tx) Xattr(n *schema.Inode, name string) (value []byte, found bool, errno nfsstatus.Status) {
	if n.Xattrs.Bytes == 0 {
		return nil, false, nfsstatus.OK
	}
	if n.Preserved() {
		i := slices.IndexFunc(n.View.Xattrs, func(x schema.Xattr) bool { return x.Name == name })
		if i < 0 {
			return nil, false, nfsstatus.OK
		}
		return n.View.Xattrs[i].Value, true, nfsstatus.OK
	}
	if value, changed := tx.Xattrs[XattrID{n.Ino.Real(), name}]; changed {
		return value, value != nil, nfsstatus.OK
	}
	value, err := tx.Store.Get(schema.XattrKey(n.Ino.Real(), name))
	switch {
	case errors.Is(err, store.ErrNotFound):
		return nil, false, nfsstatus.OK
	case err != nil:
		return nil, false, tx.Fail("read extended attribute", err)
	}
	return value, true, nfsstatus.OK
}

// XattrNames returns the names of the extended attributes of n, in order.
func (tx *Tx) XattrNames(n *schema.Inode) (names []string, errno nfsstatus.Status) {
	if n.Xattrs.Bytes == 0 {
		return nil, nfsstatus.OK
	}
	if n.Preserved() {
		for _, x := range n.View.Xattrs {
			names = append(names, x.Name)
		}
		return names, nfsstatus.OK
	}
	ino := n.Ino.Real()
	err := tx.Store.Scan(schema.XattrKey(ino, ""), schema.XattrKey(ino+1, ""), func(key, _ []byte) bool {
		name := string(key[len(schema.XattrKey(0, "")):])
		if _, changed := tx.Xattrs[XattrID{ino, name}]; !changed {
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

// DropXattrs removes the extended attributes of n, which must be an unpublished copy.
func (tx *Tx) DropXattrs(n *schema.Inode) {
	names, _ := tx.XattrNames(n)
	for _, name := range names {
		tx.Xattrs[XattrID{n.Ino, name}] = nil
	}
	tx.XattrWork += int(n.Xattrs.Bytes)
	n.Xattrs.Bytes = 0
	n.Xattrs.List = 0
}

// AllXattrs returns the extended attributes of n, in order. Disk errors are in tx.Err.
func (tx *Tx) AllXattrs(n *schema.Inode) (all []schema.Xattr) {
	names, _ := tx.XattrNames(n)
	for _, name := range names {
		value, _, _ := tx.Xattr(n, name)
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
