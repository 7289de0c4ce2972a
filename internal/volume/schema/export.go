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
	MayShare bool   // see Export.MayShare
	Quota    exportfs.Quota
	Traits   exportfs.Traits
}

// ErrBadExport is returned by CheckExports.
var ErrBadExport = errors.New("volume: invalid export")

// The flags in the encoded length of an export's path.
const (
	nfs4RootBit     uint32 = 1 << 31
	traitsBit       uint32 = 1 << 30
	mayShareBit     uint32 = 1 << 29
	subtreeCheckBit uint32 = 1 << 28

	exportFlagBits = nfs4RootBit | traitsBit | mayShareBit | subtreeCheckBit
)

// bitIf is like flagIf for these flags.
func bitIf(set bool, bit uint32) uint32 { return uint32(Bit(set)) * bit }

// appendExportPath appends the length of an export's path (u32, with the flags) and the path. Any
// traits follow as uvarints: the audit level, the size of reads and writes, and the lengths of the
// referral's path and servers, which come last.
func appendExportPath(buf []byte, exportPath string, flags uint32, traits *exportfs.Traits) []byte {
	hasTraits := *traits != exportfs.Traits{}
	lengthAndFlags := uint32(len(exportPath)) | flags | bitIf(hasTraits, traitsBit)

	buf = binary.BigEndian.AppendUint32(buf, lengthAndFlags)
	buf = append(buf, exportPath...)
	if !hasTraits {
		return buf
	}

	referral := &traits.Referral
	buf = AppendUvarints(buf, uint64(traits.Audit), uint64(traits.MaxIOBytes))
	buf = AppendUvarints(buf, uint64(len(referral.Path)), uint64(len(referral.Servers)))
	buf = append(buf, referral.Path...)
	return append(buf, referral.Servers...)
}

// cutExportPath is the inverse of appendExportPath. encoded must have at least four bytes.
func cutExportPath(encoded []byte, traits *exportfs.Traits) (exportPath string, flags uint32, rest []byte, ok bool) {
	lengthAndFlags := binary.BigEndian.Uint32(encoded)
	length := int(lengthAndFlags &^ exportFlagBits)
	flags = lengthAndFlags & exportFlagBits
	rest = encoded[4:]

	if length > len(rest) {
		return "", 0, nil, false
	}
	exportPath = string(rest[:length])
	rest = rest[length:]

	if flags&traitsBit != 0 {
		if rest, ok = cutTraits(rest, traits); !ok {
			return "", 0, nil, false
		}
	}
	return exportPath, flags, rest, true
}

// cutTraits decodes the traits that follow an export's path, and returns the rest of encoded.
func cutTraits(encoded []byte, traits *exportfs.Traits) (rest []byte, ok bool) {
	var audit, maxIOBytes, pathBytes, serversBytes uint64
	rest, ok = CutUvarints(encoded, &audit, &maxIOBytes, &pathBytes, &serversBytes)
	if !ok || audit > uint64(exportfs.AuditOpens) {
		return nil, false
	}
	if available := uint64(len(rest)); pathBytes > available || serversBytes > available-pathBytes {
		return nil, false
	}

	*traits = exportfs.Traits{
		Audit:      exportfs.AuditLevel(audit),
		MaxIOBytes: uint32(maxIOBytes),
		Referral: exportfs.Referral{
			Path:    string(rest[:pathBytes]),
			Servers: string(rest[pathBytes:][:serversBytes]),
		},
	}
	return rest[pathBytes+serversBytes:], true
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
	for i, spec := range specs {
		if spec.NFS4Root {
			if root != "" {
				return fmt.Errorf("%w: both %q and %q are the NFSv4 root", ErrBadExport, root, spec.Path)
			}
			root = spec.Path
		}
		paths[i] = spec.Path
	}

	if err := exportfs.CheckPaths(paths); err != nil {
		return fmt.Errorf("%w: %w", ErrBadExport, err)
	}
	return nil
}

// CheckPath checks a path in the volume.
func CheckPath(p string) error {
	absoluteAndClean := strings.HasPrefix(p, "/") && path.Clean(p) == p
	if !absoluteAndClean || strings.Contains(p, "\x00") || len(p) > MaxSymlinkBytes {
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
// u32, mode u32, the path (appendExportPath) and the quota (appendQuota).
func EncodeExports(specs []ExportSpec) []byte {
	payload := binary.BigEndian.AppendUint32(nil, uint32(len(specs)))
	for _, spec := range specs {
		payload = binary.BigEndian.AppendUint32(payload, spec.UID)
		payload = binary.BigEndian.AppendUint32(payload, spec.GID)
		payload = binary.BigEndian.AppendUint32(payload, spec.Mode)
		flags := bitIf(spec.NFS4Root, nfs4RootBit) | bitIf(spec.MayShare, mayShareBit)
		payload = appendExportPath(payload, spec.Path, flags, &spec.Traits)
		payload = appendQuota(payload, &spec.Quota)
	}
	return payload
}

// specFixedBytes is the size of the UID, the GID, the mode and the path length of an ExportSpec.
const specFixedBytes = 4 * 4

// DecodeExports is the inverse of EncodeExports.
func DecodeExports(payload []byte) ([]ExportSpec, error) {
	malformed := func() error { return fmt.Errorf("%w: export table", ErrBadEntry) }
	if len(payload) < 4 {
		return nil, malformed()
	}

	// A damaged count must not cause a huge allocation.
	count := binary.BigEndian.Uint32(payload)
	rest := payload[4:]
	if uint64(count)*specFixedBytes > uint64(len(rest)) {
		return nil, malformed()
	}

	specs := make([]ExportSpec, count)
	for i := range specs {
		var ok bool
		if rest, ok = cutExportSpec(rest, &specs[i]); !ok {
			return nil, malformed()
		}
	}

	if len(rest) > 0 {
		return nil, malformed()
	}
	return specs, nil
}

// cutExportSpec decodes one export of an EntryExports, and returns the rest of encoded.
func cutExportSpec(encoded []byte, spec *ExportSpec) (rest []byte, ok bool) {
	if len(encoded) < specFixedBytes {
		return nil, false
	}
	spec.UID = binary.BigEndian.Uint32(encoded)
	spec.GID = binary.BigEndian.Uint32(encoded[4:])
	spec.Mode = binary.BigEndian.Uint32(encoded[8:])

	var flags uint32
	spec.Path, flags, rest, ok = cutExportPath(encoded[12:], &spec.Traits)
	if !ok || flags&subtreeCheckBit != 0 {
		return nil, false
	}
	spec.NFS4Root = flags&nfs4RootBit != 0
	spec.MayShare = flags&mayShareBit != 0
	return cutQuota(rest, &spec.Quota)
}

// Ancestors yields the directories above a clean path, the nearest first.
func Ancestors(p string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for p != "/" {
			lastSlash := strings.LastIndexByte(p, '/')
			p = p[:max(lastSlash, 1)] // The root keeps its slash.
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
	var record []byte
	for _, export := range table {
		record = binary.BigEndian.AppendUint32(record, export.ID)
		record = binary.BigEndian.AppendUint64(record, uint64(export.Root))
		record = binary.BigEndian.AppendUint64(record, export.Since)
		flags := bitIf(export.NFS4Root, nfs4RootBit) | bitIf(export.MayShare, mayShareBit) |
			bitIf(export.SubtreeCheck, subtreeCheckBit)
		record = appendExportPath(record, export.Path, flags, &export.Traits)
		record = appendQuota(record, &export.Quota)
	}
	return record
}

// DecodeExportTable is the inverse of EncodeExportTable.
func DecodeExportTable(record []byte) ([]Export, error) {
	var table []Export
	for len(record) > 0 {
		var export Export
		rest, ok := cutExport(record, &export)
		if !ok {
			return nil, fmt.Errorf("%w: export table", content.ErrCorrupt)
		}
		table = append(table, export)
		record = rest
	}
	return table, nil
}

// cutExport decodes one export of the table, and returns the rest of encoded.
func cutExport(encoded []byte, export *Export) (rest []byte, ok bool) {
	if len(encoded) < exportBytes {
		return nil, false
	}
	export.ID = binary.BigEndian.Uint32(encoded)
	export.Root = Ino(binary.BigEndian.Uint64(encoded[4:]))
	export.Since = binary.BigEndian.Uint64(encoded[12:])

	var flags uint32
	export.Path, flags, rest, ok = cutExportPath(encoded[20:], &export.Traits)
	if !ok {
		return nil, false
	}
	export.NFS4Root = flags&nfs4RootBit != 0
	export.MayShare = flags&mayShareBit != 0
	export.SubtreeCheck = flags&subtreeCheckBit != 0
	return cutQuota(rest, &export.Quota)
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
	// Since is the log index at which the export was created or rolled back, or, before
	// clusterversion.SharedDatasets, got a nested export. Handles issued before then are stale.
	Since uint64
	// NFS4Root means that NFSv4 clients see this export as /, like fsid=0 in exports(5).
	NFS4Root bool
	// MayShare means that the export lies in another, and has no setting that needs a dataset of
	// its own. If it has none yet, its files stay in the dataset of the enclosing export.
	MayShare bool
	// SubtreeCheck means that the directory was part of an enclosing export before, whose handles
	// may thus point into it. A seal then does not prove in which export a file lies; see
	// Handles.ChecksSubtree.
	SubtreeCheck bool
	Quota        exportfs.Quota
	Traits       exportfs.Traits
}
