package schema

import (
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"path"
	"strings"

	"holdfast/internal/volume/content"
	"holdfast/internal/wire/exportfs"
)

// ExportSpec is an export as configured. If its directory does not exist, it is created with this
// owner and mode.
type ExportSpec struct {
	Path     string
	UID, GID uint32
	Mode     uint32 // 0: 0755
	NFS4Root bool   // see Export.NFS4Root
	Quota    exportfs.Quota
	Traits   exportfs.Traits
}

// ErrBadExport is returned by CheckExports.
var ErrBadExport = errors.New("volume: invalid export")

// The flags in the encoded length of an export's path.
const (
	nfs4RootBit = 1 << 31
	traitsBit   = 1 << 30
)

// appendExportPath appends the length of an export's path (u32, with the flags) and the path. Any
// traits follow as uvarints: the audit level, the size of reads and writes, and the lengths of the
// referral's path and servers, which come last.
func appendExportPath(b []byte, path string, nfs4Root bool, t *exportfs.Traits) []byte {
	hasTraits := *t != exportfs.Traits{}
	b = binary.BigEndian.AppendUint32(b, uint32(len(path))|uint32(Bit(nfs4Root))*nfs4RootBit|uint32(Bit(hasTraits))*traitsBit)
	b = append(b, path...)
	if !hasTraits {
		return b
	}
	r := &t.Referral
	b = AppendUvarints(b, uint64(t.Audit), uint64(t.MaxIOBytes), uint64(len(r.Path)), uint64(len(r.Servers)))
	return append(append(b, r.Path...), r.Servers...)
}

// cutExportPath is the inverse of appendExportPath. b must have at least four bytes.
func cutExportPath(b []byte, t *exportfs.Traits) (path string, nfs4Root bool, rest []byte, ok bool) {
	word := binary.BigEndian.Uint32(b)
	n := int(word &^ (nfs4RootBit | traitsBit))
	b = b[4:]
	if n > len(b) {
		return "", false, nil, false
	}
	path = string(b[:n])
	nfs4Root = word&nfs4RootBit != 0
	b = b[n:]
	if word&traitsBit == 0 {
		return path, nfs4Root, b, true
	}
	var audit, size, at, servers uint64
	if b, ok = CutUvarints(b, &audit, &size, &at, &servers); !ok || at > uint64(len(b)) || servers > uint64(len(b))-at || audit > uint64(exportfs.AuditOpens) {
		return "", false, nil, false
	}
	*t = exportfs.Traits{Audit: exportfs.AuditLevel(audit), MaxIOBytes: uint32(size), Referral: exportfs.Referral{Path: string(b[:at]), Servers: string(b[at:][:servers])}}
	return path, nfs4Root, b[at+servers:], true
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
	paths := make([]string, len(specs))
	root := ""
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

// CheckPath checks a path in the volume.
func CheckPath(p string) error {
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
		b = appendQuota(appendExportPath(b, s.Path, s.NFS4Root, &s.Traits), &s.Quota)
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
		if s.Path, s.NFS4Root, b, ok = cutExportPath(b[12:], &s.Traits); ok {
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

// Ancestors yields the directories above a clean path, the nearest first.
func Ancestors(p string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for p != "/" {
			p = p[:max(strings.LastIndexByte(p, '/'), 1)]
			if !yield(p) {
				return
			}
		}
	}
}

// exportBytes is the size of an export in the table, without its path: ID (u32), root (u64), since
// (u64) and path length (u32). The quota follows the path.
const exportBytes = 24

// EncodeExportTable returns the record under KeyExports.
func EncodeExportTable(table []Export) []byte {
	var b []byte
	for _, e := range table {
		b = binary.BigEndian.AppendUint32(b, e.ID)
		b = binary.BigEndian.AppendUint64(b, uint64(e.Root))
		b = binary.BigEndian.AppendUint64(b, e.Since)
		b = appendQuota(appendExportPath(b, e.Path, e.NFS4Root, &e.Traits), &e.Quota)
	}
	return b
}

// DecodeExportTable is the inverse of EncodeExportTable.
func DecodeExportTable(b []byte) ([]Export, error) {
	var table []Export
	for len(b) > 0 {
		var x Export
		ok := len(b) >= exportBytes
		if ok {
			x.ID, x.Root, x.Since = binary.BigEndian.Uint32(b), Ino(binary.BigEndian.Uint64(b[4:])), binary.BigEndian.Uint64(b[12:])
			x.Path, x.NFS4Root, b, ok = cutExportPath(b[exportBytes-4:], &x.Traits)
		}
		if ok {
			b, ok = cutQuota(b, &x.Quota)
		}
		if !ok {
			return nil, fmt.Errorf("%w: export table", content.ErrCorrupt)
		}
		table = append(table, x)
	}
	return table, nil
}

// Enclosing returns the nearest export above a path, or "".
func Enclosing(p string, exported func(string) bool) string {
	for dir := range Ancestors(p) {
		if exported(dir) {
			return dir
		}
	}
	return ""
}

// Export is a directory of the volume that clients can mount. The table is replicated; client lists
// stay with the leader.
type Export struct {
	ID   uint32 // exportfs.ID(Path); never 0
	Path string // absolute and clean; both the mount path and the path in the volume
	Root Ino
	// Since is the log index at which the export's scope last changed, that is, at which the export
	// or an export nested in it was created. Handles issued before then are stale.
	Since uint64
	// NFS4Root means that NFSv4 clients see this export as /, like fsid=0 in exports(5).
	NFS4Root bool
	Quota    exportfs.Quota
	Traits   exportfs.Traits
}
