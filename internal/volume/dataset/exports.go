package dataset

import (
	"cmp"
	"sort"
	"strings"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// Manager changes exports, datasets and snapshots within one transaction.
type Manager struct {
	tx    *txn.Tx
	files *filedata.Files
	tree  *namespace.Tree
}

// NewManager returns the Manager of a transaction.
func NewManager(tx *txn.Tx, files *filedata.Files, tree *namespace.Tree) Manager {
	return Manager{tx, files, tree}
}

// SetExports applies an EntryExports. It ignores a table that CheckExports rejects, and omits an
// export whose directory cannot be created because a file is in the way. Neither case is an error,
// because the entry is already in the log and every replica must handle it the same way.
func (dm *Manager) SetExports(payload []byte) error {
	specs, err := schema.DecodeExports(payload)
	if err != nil {
		return err
	}
	if schema.CheckExports(specs) != nil {
		return nil
	}
	sort.Slice(specs, func(i, j int) bool { return specs[i].Path < specs[j].Path })
	before := make(map[string]schema.Export, len(dm.tx.Exports()))
	for _, x := range dm.tx.Exports() {
		before[x.Path] = x
	}
	table := make([]schema.Export, 0, len(specs))
	firstNew := dm.tx.State.NextIno
	for i := range specs {
		s := &specs[i]
		x, known := before[s.Path]
		if !known {
			root, errno := dm.ExportDir(s)
			if dm.tx.Err != nil {
				return dm.tx.Err
			}
			if errno != nfsstatus.OK {
				continue
			}
			x = schema.Export{ID: exportfs.ID(s.Path), Path: s.Path, Root: root.Ino, Since: dm.tx.Index}
			// Split now, so that the exports in a new directory start out in its dataset.
			if ds := dm.Split(x.Root, x.Path); ds != nil && ds.Root == x.Root && ds.Detached {
				dm.tx.Datasets.Edit(ds).Detached = false
			}
		}
		x.NFS4Root = s.NFS4Root
		x.Quota = s.Quota
		x.Traits = s.Traits
		table = append(table, x)
	}
	dm.stampExports(table, firstNew)
	dm.tx.PutExports(table)
	dm.Reshape()
	return nil
}

// stampExports sets Since for each export in a new table, which determines whether the export's old
// handles stay valid. They stay valid only if the export and all exports nested in it already
// existed. Otherwise an old handle could open a file in a new inner export under the outer export's
// rules. An inner export whose directory was just created (inode number >= firstNew) does not
// count, because no old handle can point into it.
func (dm *Manager) stampExports(table []schema.Export, firstNew schema.Ino) {
	outer := map[string]bool{}
	for _, x := range table {
		if x.Since == dm.tx.Index && x.Root < firstNew {
			for dir := range schema.Ancestors(x.Path) {
				outer[dir] = true
			}
		}
	}
	for i := range table {
		if outer[table[i].Path] {
			table[i].Since = dm.tx.Index
		}
	}
}

// ExportDir finds or creates the directory of an export. Parent directories that it creates are
// owned by root.
func (dm *Manager) ExportDir(s *schema.ExportSpec) (*schema.Inode, nfsstatus.Status) {
	// An administrator may create an export's directory no matter how full the volume is.
	limit := dm.tx.State.Limit
	room := dm.tx.Space.Room
	dm.tx.State.Limit = 0
	dm.tx.Space.Room = txn.Room{}
	defer func() {
		dm.tx.State.Limit = limit
		dm.tx.Space.Room = room
	}()
	dir, errno := dm.tx.Newest(schema.RootIno)
	// The root directory always exists. In a new volume, give it the export's owner and mode as if
	// it had just been created for the export.
	if errno == nfsstatus.OK && s.Path == "/" && len(dm.tx.Exports()) == 0 && dm.tx.State.NextIno == schema.RootIno+1 {
		if mode := cmp.Or(s.Mode, dir.Mode); mode != dir.Mode || s.UID != dir.UID || s.GID != dir.GID {
			dir, errno = dm.tree.SetAttr(nil, dir, namespace.SetAttr{Mode: &mode, UID: &s.UID, GID: &s.GID}, true)
		}
	}
	names := strings.Split(strings.Trim(s.Path, "/"), "/")
	for i, name := range names {
		if errno != nfsstatus.OK || name == "" {
			break
		}
		var next *schema.Inode
		if next, errno = dm.tree.Lookup(nil, dir, name); errno == nfsstatus.ErrNoEnt {
			mode, zero := uint32(0o755), uint32(0)
			attr := namespace.SetAttr{Mode: &mode, UID: &zero, GID: &zero}
			if i == len(names)-1 {
				attr.UID = &s.UID
				attr.GID = &s.GID
				if s.Mode != 0 {
					attr.Mode = &s.Mode
				}
			}
			next, errno = dm.tree.Mkdir(nil, dir, name, attr)
			if errno == nfsstatus.OK && dir.DefaultACL != "" && attr.Mode == &s.Mode { // the ACL may have narrowed it
				next, errno = dm.tree.SetAttr(nil, next, namespace.SetAttr{Mode: new(s.Mode | next.Mode&schema.ModeSetGID)}, true)
			}
		}
		dir = next
	}
	if errno == nfsstatus.OK && dir.Type != schema.TypeDir {
		return nil, nfsstatus.ErrNotDir
	}
	return dir, errno
}

// resolvePath returns the inode at a path of the volume.
func (dm *Manager) resolvePath(p string) (*schema.Inode, *cause.Error) {
	if err := schema.CheckPath(p); err != nil {
		return nil, schema.Refuse(cause.Invalid, "%v", err)
	}
	n, errno := dm.tx.Newest(schema.RootIno)
	for name := range strings.SplitSeq(p[1:], "/") {
		if errno == nfsstatus.OK && name != "" {
			n, errno = dm.tree.Lookup(nil, n, name)
		}
	}
	if errno != nfsstatus.OK {
		return nil, schema.Refuse(cause.NotFound, "volume %s has no %s", dm.tx.Base.Name, p)
	}
	return n, nil
}

// changeable checks that an administrator's command may add or remove an entry of dir.
func (dm *Manager) changeable(dir *schema.Inode) *cause.Error {
	switch ds := dm.tx.Datasets.Get(dir.Dataset); {
	case ds == nil:
		return nil
	case ds.Mirror:
		return schema.Refuse(cause.Conflict, "%s is a mirror, and cannot be changed", ds.Path)
	default:
		return ds.Idle()
	}
}
