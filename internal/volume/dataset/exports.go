package dataset

import (
	"cmp"
	"sort"
	"strings"

	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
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
	return Manager{tx: tx, files: files, tree: tree}
}

// SetExports applies an EntryExports. It ignores a table that CheckExports rejects, and omits an
// export whose directory cannot be created, because a file is in the way or a transfer may still
// bring it. Neither case is an error, because the entry is already in the log and every replica
// must handle it the same way.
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
	for _, export := range dm.tx.Exports() {
		before[export.Path] = export
	}

	table := make([]schema.Export, 0, len(specs))
	firstNew := dm.tx.State.NextIno
	for i := range specs {
		spec := &specs[i]
		export, known := before[spec.Path]
		if !known {
			if dm.AwaitedTransfer(spec) != nil {
				continue
			}
			root, status := dm.EnsureExportDir(spec)
			if dm.tx.Err != nil {
				return dm.tx.Err
			}
			if status != nfsstatus.OK {
				continue
			}

			export = schema.Export{ID: exportfs.ID(spec.Path), Path: spec.Path, Root: root.Ino, Since: dm.tx.Index}
			// Split now, so that the exports in a new directory start out in its dataset. A new
			// directory gets its own in any case: that takes nothing out of the enclosing export,
			// and lets it have a quota or snapshots at any later time.
			dataset := dm.tx.Datasets.Get(export.Root)
			if dirExisted := export.Root < firstNew; !dirExisted || !dm.mayShare(spec.MayShare) {
				dataset = dm.Split(export.Root, export.Path)
			}
			// A clone or a transfer has kept its dataset detached only until it is exported.
			if dataset != nil && dataset.Root == export.Root && dataset.Detached {
				dm.tx.Datasets.Edit(dataset).Detached = false
			}
		}

		export.NFS4Root = spec.NFS4Root
		export.MayShare = spec.MayShare
		export.Quota = spec.Quota
		export.Traits = spec.Traits
		table = append(table, export)
	}

	if dm.tx.State.Version >= clusterversion.SharedDatasets {
		dm.markSubtreeChecks(table, firstNew)
	} else {
		dm.stampExports(table, firstNew)
	}
	dm.tx.PutExports(table)
	dm.Reshape()
	return nil
}

// markSubtreeChecks sets SubtreeCheck for the exports of a new table that need it: the nested ones
// that are being added to an existing directory (inode number < firstNew), and those that share a
// dataset.
func (dm *Manager) markSubtreeChecks(table []schema.Export, firstNew schema.Ino) {
	for i := range table {
		export := &table[i]
		takesOverFiles := export.Since == dm.tx.Index && export.Root < firstNew
		// The transaction still has the old table, whose exports are those that have given out
		// handles.
		hasOldHandles := takesOverFiles && schema.Enclosing(export.Path, dm.tx.Datasets.Exported) != ""
		lacksDataset := dm.tx.Datasets.Get(export.Root) == nil
		if hasOldHandles || lacksDataset {
			export.SubtreeCheck = true
		}
	}
}

// stampExports does the job of the subtree check before clusterversion.SharedDatasets.
//
// It sets Since for each export in a new table, which determines whether the export's old
// handles stay valid. They stay valid only if the export and all exports nested in it already
// existed. Otherwise an old handle could open a file in a new inner export under the outer export's
// rules. An inner export whose directory was just created (inode number >= firstNew) does not
// count, because no old handle can point into it.
func (dm *Manager) stampExports(table []schema.Export, firstNew schema.Ino) {
	outer := map[string]bool{}
	for _, export := range table {
		isNew := export.Since == dm.tx.Index
		dirExisted := export.Root < firstNew
		if isNew && dirExisted {
			for dir := range schema.Ancestors(export.Path) {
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

// EnsureExportDir finds or creates the directory of an export. Parent directories that it creates
// are owned by root.
func (dm *Manager) EnsureExportDir(spec *schema.ExportSpec) (*schema.Inode, nfsstatus.Status) {
	// An administrator may create an export's directory no matter how full the volume is. Zero
	// values turn the volume's size limit and the disks' limits off until this function returns.
	limit := dm.tx.State.Limit
	room := dm.tx.Space.Room
	dm.tx.State.Limit = 0
	dm.tx.Space.Room = txn.Room{}
	defer func() {
		dm.tx.State.Limit = limit
		dm.tx.Space.Room = room
	}()

	dir, status := dm.tx.Newest(schema.RootIno)
	if status != nfsstatus.OK {
		return dir, status
	}

	// The root directory always exists. In a new volume, give it the export's owner and mode as if
	// it had just been created for the export.
	newVolume := len(dm.tx.Exports()) == 0 && dm.tx.State.NextIno == schema.RootIno+1
	if spec.Path == "/" && newVolume {
		mode := cmp.Or(spec.Mode, dir.Mode)
		if mode != dir.Mode || spec.UID != dir.UID || spec.GID != dir.GID {
			attr := namespace.SetAttr{Mode: &mode, UID: &spec.UID, GID: &spec.GID}
			dir, status = dm.tree.SetAttr(nil /* cred */, dir, attr, true /* canWrite */)
			if status != nfsstatus.OK {
				return dir, status
			}
		}
	}

	names := strings.Split(strings.Trim(spec.Path, "/"), "/")
	for i, name := range names {
		if name == "" {
			break // the path is "/"
		}

		wanted := spec
		if i < len(names)-1 {
			wanted = &schema.ExportSpec{} // owned by root, with the default mode
		}
		dir, status = dm.lookupOrMkdir(dir, name, wanted)
		if status != nfsstatus.OK {
			return dir, status
		}
	}

	if dir.Type != schema.TypeDir {
		return nil, nfsstatus.ErrNotDir
	}
	return dir, nfsstatus.OK
}

// lookupOrMkdir looks up a name. If it is missing, it creates a directory with the owner and mode
// of spec.
func (dm *Manager) lookupOrMkdir(
	parent *schema.Inode, name string, spec *schema.ExportSpec,
) (*schema.Inode, nfsstatus.Status) {
	existing, status := dm.tree.Lookup(nil /* cred */, parent, name)
	if status != nfsstatus.ErrNoEnt {
		return existing, status
	}

	mode := cmp.Or(spec.Mode, 0o755)
	dir, status := dm.tree.Mkdir(nil, parent, name, namespace.SetAttr{Mode: &mode, UID: &spec.UID, GID: &spec.GID})
	if status != nfsstatus.OK {
		return nil, status
	}

	// An inherited ACL may have narrowed the mode that was asked for.
	if parent.DefaultACL != "" && spec.Mode != 0 {
		exactMode := spec.Mode | (dir.Mode & schema.ModeSetGID)
		return dm.tree.SetAttr(nil, dir, namespace.SetAttr{Mode: &exactMode}, true /* canWrite */)
	}
	return dir, nfsstatus.OK
}

// resolvePath returns the inode at a path of the volume.
func (dm *Manager) resolvePath(path string) (*schema.Inode, *cause.Error) {
	if err := schema.CheckPath(path); err != nil {
		return nil, schema.Refuse(cause.Invalid, "%v", err)
	}

	inode, status := dm.tx.Newest(schema.RootIno)
	for name := range strings.SplitSeq(path[1:], "/") {
		if status != nfsstatus.OK {
			break
		}
		if name == "" {
			continue // the path is "/"
		}
		inode, status = dm.tree.Lookup(nil /* cred */, inode, name)
	}
	if status != nfsstatus.OK {
		return nil, schema.Refuse(cause.NotFound, "volume %s has no %s", dm.tx.Base.Name, path)
	}
	return inode, nil
}

// checkChangeable checks that an administrator's command may add or remove an entry of dir.
func (dm *Manager) checkChangeable(dir *schema.Inode) *cause.Error {
	dataset := dm.tx.Datasets.Get(dir.Dataset)
	switch {
	case dataset == nil:
		// The directory lies outside all exports.
		return nil
	case dataset.Mirror:
		return schema.Refuse(cause.Conflict, "%s is a mirror, and cannot be changed", dataset.Path)
	default:
		return dataset.CheckIdle()
	}
}
