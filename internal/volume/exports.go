package volume

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"path"
	"sort"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// ExportSpec is an export as configured. If its directory does not exist, it is created with this
// owner and mode.
type ExportSpec struct {
	Path     string
	UID, GID uint32
	Mode     uint32 // 0: 0755
	NFS4Root bool   // see Export.NFS4Root
	Quota    Quota
}

// ErrBadExport is returned by CheckExports.
var ErrBadExport = errors.New("volume: invalid export")

// nfs4RootBit is set in the encoded path length of the export that has NFS4Root.
const nfs4RootBit = 1 << 31

// appendExportPath appends the length of an export's path (u32, with nfs4RootBit) and the path.
func appendExportPath(b []byte, path string, nfs4Root bool) []byte {
	n := uint32(len(path))
	if nfs4Root {
		n |= nfs4RootBit
	}
	return append(binary.BigEndian.AppendUint32(b, n), path...)
}

// cutExportPath is the inverse of appendExportPath. b must have at least four bytes.
func cutExportPath(b []byte) (path string, nfs4Root bool, rest []byte, ok bool) {
	word := binary.BigEndian.Uint32(b)
	n, b := int(word&^nfs4RootBit), b[4:]
	if n > len(b) {
		return "", false, nil, false
	}
	return string(b[:n]), word&nfs4RootBit != 0, b[n:], true
}

// NFS4Root returns the path that NFSv4 clients see as /.
func NFS4Root(table []Export) string {
	for i := range table {
		if table[i].NFS4Root {
			return table[i].Path
		}
	}
	return "/"
}

// CheckExports validates an export table; see exportfs.CheckPaths. At most one export may be the
// NFSv4 root.
func CheckExports(specs []ExportSpec) error {
	paths, root := make([]string, len(specs)), ""
	for i, s := range specs {
		if s.NFS4Root {
			if root != "" {
				return fmt.Errorf("%w: both %q and %q are the NFSv4 root", ErrBadExport, root, s.Path)
			}
			root = s.Path
		}
		paths[i] = s.Path
	}
	if err := exportfs.CheckPaths(paths); err != nil {
		return fmt.Errorf("%w: %w", ErrBadExport, err)
	}
	return nil
}

// checkPath checks a path in the volume.
func checkPath(p string) error {
	if !strings.HasPrefix(p, "/") || path.Clean(p) != p || strings.Contains(p, "\x00") || len(p) > MaxSymlinkBytes {
		return fmt.Errorf("%q is not an absolute, clean path", p)
	}
	for name := range strings.SplitSeq(p, "/") {
		if len(name) > MaxNameBytes {
			return fmt.Errorf("a name in %q is longer than %d bytes", p, MaxNameBytes)
		}
	}
	return nil
}

// EncodeExports returns the payload of EntryExports: count u32, then for each export uid u32, gid
// u32, mode u32, the path (appendExportPath) and the quota (Quota.append).
func EncodeExports(specs []ExportSpec) []byte {
	b := binary.BigEndian.AppendUint32(nil, uint32(len(specs)))
	for _, s := range specs {
		b = binary.BigEndian.AppendUint32(b, s.UID)
		b = binary.BigEndian.AppendUint32(b, s.GID)
		b = binary.BigEndian.AppendUint32(b, s.Mode)
		b = appendQuota(appendExportPath(b, s.Path, s.NFS4Root), &s.Quota)
	}
	return b
}

// DecodeExports is the inverse of EncodeExports.
func DecodeExports(b []byte) ([]ExportSpec, error) {
	bad := func() ([]ExportSpec, error) { return nil, fmt.Errorf("%w: export table", ErrBadEntry) }
	if len(b) < 4 {
		return bad()
	}
	count := binary.BigEndian.Uint32(b)
	b = b[4:]
	if uint64(count)*16 > uint64(len(b)) {
		return bad()
	}
	specs := make([]ExportSpec, count)
	for i := range specs {
		if len(b) < 16 {
			return bad()
		}
		s, ok := &specs[i], false
		s.UID, s.GID, s.Mode = binary.BigEndian.Uint32(b), binary.BigEndian.Uint32(b[4:]), binary.BigEndian.Uint32(b[8:])
		if s.Path, s.NFS4Root, b, ok = cutExportPath(b[12:]); ok {
			b, ok = cutQuota(b, &s.Quota)
		}
		if !ok {
			return bad()
		}
	}
	if len(b) > 0 {
		return bad()
	}
	return specs, nil
}

// setExports applies an EntryExports. It ignores a table that CheckExports rejects, and omits an
// export whose directory cannot be created because a file is in the way. Neither case is an error,
// because the entry is already in the log and every replica must handle it the same way.
func (tx *Tx) setExports(payload []byte) error {
	specs, err := DecodeExports(payload)
	if err != nil {
		return err
	}
	if CheckExports(specs) != nil {
		return nil
	}
	sort.Slice(specs, func(i, j int) bool { return specs[i].Path < specs[j].Path })
	before := make(map[string]Export, len(tx.exports))
	for _, x := range tx.exports {
		before[x.Path] = x
	}
	table, firstNew := make([]Export, 0, len(specs)), tx.state.nextIno
	for i := range specs {
		s := &specs[i]
		x, known := before[s.Path]
		if !known {
			root, errno := tx.exportDir(s)
			if tx.err != nil {
				return tx.err
			}
			if errno != OK {
				continue
			}
			x = Export{ID: exportfs.ID(s.Path), Path: s.Path, Root: root.Ino, Since: tx.index}
			// Split now, so that the exports in a new directory start out in its dataset.
			if ds := tx.split(x.Root, x.Path); ds != nil && ds.Root == x.Root && ds.Detached {
				tx.edit(ds).Detached = false
			}
		}
		x.NFS4Root, x.Quota = s.NFS4Root, s.Quota
		table = append(table, x)
	}
	tx.stampExports(table, firstNew)
	tx.putExports(table)
	tx.reshape()
	return nil
}

// putExports replaces the export table.
func (tx *Tx) putExports(table []Export) {
	tx.exports, tx.handles = table, tx.handles.with(table)
	tx.batch.Set(keyExports, encodeExportTable(table))
	tx.v.datasets.pinned = nil
}

// stampExports sets Since for each export in a new table, which determines whether the export's old
// handles stay valid. They stay valid only if the export and all exports nested in it already
// existed. Otherwise an old handle could open a file in a new inner export under the outer export's
// rules. An inner export whose directory was just created (inode number >= firstNew) does not
// count, because no old handle can point into it.
func (tx *Tx) stampExports(table []Export, firstNew Ino) {
	outer := map[string]bool{}
	for _, x := range table {
		if x.Since == tx.index && x.Root < firstNew {
			for dir := range ancestors(x.Path) {
				outer[dir] = true
			}
		}
	}
	for i := range table {
		if outer[table[i].Path] {
			table[i].Since = tx.index
		}
	}
}

// ancestors yields the directories above a clean path, the nearest first.
func ancestors(p string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for p != "/" {
			if p = p[:max(strings.LastIndexByte(p, '/'), 1)]; !yield(p) {
				return
			}
		}
	}
}

// CheckExportPath returns an error if an export with that path would be left out of the table,
// because a component of the path exists and is not a directory.
func (v *Volume) CheckExportPath(p string) (err error) {
	v.View(func(tx *Tx) {
		tx.internal = true
		at := ""
		dir, errno := tx.inode(RootIno)
		for name := range strings.SplitSeq(strings.Trim(p, "/"), "/") {
			if errno != OK || name == "" {
				return
			}
			at += "/" + name
			switch dir, errno = tx.Lookup(nil, dir, name); {
			case errno != OK || dir.Type == TypeDir:
			case dir.Type == TypeSymlink:
				err = fmt.Errorf("%s is a symbolic link; export the directory that it points to", at)
				return
			default:
				err = fmt.Errorf("%s is not a directory", at)
				return
			}
		}
	})
	return err
}

// exportDir finds or creates the directory of an export. Parent directories that it creates are
// owned by root.
func (tx *Tx) exportDir(s *ExportSpec) (*Inode, Errno) {
	// An administrator may create an export's directory no matter how full the volume is.
	limit, room := tx.state.limit, tx.room
	tx.state.limit, tx.room = 0, Room{}
	defer func() { tx.state.limit, tx.room = limit, room }()
	dir, errno := tx.inode(RootIno)
	// The root directory always exists. In a new volume, give it the export's owner and mode as if
	// it had just been created for the export.
	if errno == OK && s.Path == "/" && len(tx.exports) == 0 && tx.state.nextIno == RootIno+1 {
		if mode := cmp.Or(s.Mode, dir.Mode); mode != dir.Mode || s.UID != dir.UID || s.GID != dir.GID {
			dir, errno = tx.SetAttr(nil, dir, SetAttr{Mode: &mode, UID: &s.UID, GID: &s.GID}, true)
		}
	}
	names := strings.Split(strings.Trim(s.Path, "/"), "/")
	for i, name := range names {
		if errno != OK || name == "" {
			break
		}
		var next *Inode
		if next, errno = tx.Lookup(nil, dir, name); errno == ErrNoEnt {
			mode, zero := uint32(0o755), uint32(0)
			attr := SetAttr{Mode: &mode, UID: &zero, GID: &zero}
			if i == len(names)-1 {
				attr.UID, attr.GID = &s.UID, &s.GID
				if s.Mode != 0 {
					attr.Mode = &s.Mode
				}
			}
			next, errno = tx.Mkdir(nil, dir, name, attr)
			if errno == OK && dir.DefaultACL != "" && attr.Mode == &s.Mode { // the ACL may have narrowed it
				next, errno = tx.SetAttr(nil, next, SetAttr{Mode: new(s.Mode | next.Mode&modeSetGID)}, true)
			}
		}
		dir = next
	}
	if errno == OK && dir.Type != TypeDir {
		return nil, ErrNotDir
	}
	return dir, errno
}

// exportBytes is the size of an export in the table, without its path: ID (u32), root (u64), since
// (u64) and path length (u32). The quota follows the path.
const exportBytes = 24

func encodeExportTable(table []Export) []byte {
	var b []byte
	for _, e := range table {
		b = binary.BigEndian.AppendUint32(b, e.ID)
		b = binary.BigEndian.AppendUint64(b, uint64(e.Root))
		b = binary.BigEndian.AppendUint64(b, e.Since)
		b = appendQuota(appendExportPath(b, e.Path, e.NFS4Root), &e.Quota)
	}
	return b
}

func decodeExportTable(b []byte) ([]Export, error) {
	var table []Export
	for len(b) > 0 {
		var x Export
		ok := len(b) >= exportBytes
		if ok {
			x.ID, x.Root, x.Since = binary.BigEndian.Uint32(b), Ino(binary.BigEndian.Uint64(b[4:])), binary.BigEndian.Uint64(b[12:])
			x.Path, x.NFS4Root, b, ok = cutExportPath(b[exportBytes-4:])
		}
		if ok {
			b, ok = cutQuota(b, &x.Quota)
		}
		if !ok {
			return nil, fmt.Errorf("%w: export table", errCorrupt)
		}
		table = append(table, x)
	}
	return table, nil
}
