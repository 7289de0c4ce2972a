package schema

import (
	"encoding/binary"
	"iter"

	"holdfast/internal/wire/predecessor"
)

// Former is the identity that a file had on the volume's predecessor, in the encoding of
// FormerFile.Encode. It is empty for all other files.
type Former string

// FormerFile is a decoded Former.
type FormerFile struct {
	// Number is the fileid, which the file keeps permanently.
	Number uint64
	// Stamp is the copier's note of what it has copied of the file. The volume does not interpret
	// it.
	Stamp   string
	Handles []FormerHandle
}

// FormerHandle is a file handle that the predecessor gave out.
type FormerHandle struct {
	// Via is the position in predecessor.Server.Exports of the export that the handle belongs to.
	Via uint16
	// Export is the ID of the volume's export whose rules apply: the innermost one that contains
	// the file. That export need not exist before the switch.
	Export uint32
	Bytes  string
}

// Limits of a FormerFile.
const (
	MaxFormerStamp = 64
	MaxFormerBytes = 4096
)

// Encode returns the number (u64), the stamp after its length (u8), and for each handle via (u16),
// the export (u32) and the bytes after their length (u8).
func (f *FormerFile) Encode() Former {
	encoded := make([]byte, 0, 64)
	encoded = binary.BigEndian.AppendUint64(encoded, f.Number)
	encoded = append(encoded, byte(len(f.Stamp)))
	encoded = append(encoded, f.Stamp...)

	for _, handle := range f.Handles {
		encoded = binary.BigEndian.AppendUint16(encoded, handle.Via)
		encoded = binary.BigEndian.AppendUint32(encoded, handle.Export)
		encoded = append(encoded, byte(len(handle.Bytes)))
		encoded = append(encoded, handle.Bytes...)
	}
	return Former(encoded)
}

// The sizes of the fixed parts of a Former and of each of its handles.
const (
	formerFixedBytes       = 9
	formerHandleFixedBytes = 7
)

// stampBytes returns the length of the stamp, which is the last byte of the fixed part.
func (f Former) stampBytes() int { return int(f[formerFixedBytes-1]) }

// handlesOffset returns where the stamp ends and the handles start.
func (f Former) handlesOffset() int { return formerFixedBytes + f.stampBytes() }

// Valid reports whether f is empty or well-formed. The other methods require that.
func (f Former) Valid() bool {
	if f == "" {
		return true
	}
	if len(f) < formerFixedBytes || len(f) > MaxFormerBytes {
		return false
	}
	if f.stampBytes() > MaxFormerStamp || len(f) < f.handlesOffset() {
		return false
	}

	// Handles stops at a truncated handle, which then remains in rest.
	rest := f[f.handlesOffset():]
	for handle := range f.Handles() {
		if handle.Via == 0 || handle.Export == 0 || !CanInherit(handle.Bytes) {
			return false
		}
		rest = rest[formerHandleFixedBytes+len(handle.Bytes):]
	}
	return rest == ""
}

// CanInherit reports whether a volume can keep a handle of another server. It cannot if it would
// take the handle for one of its own, as when that server is Holdfast.
func CanInherit(handle string) bool {
	return handle != "" && len(handle) <= predecessor.MaxHandleBytes && !IsNative(handle)
}

// Number returns FormerFile.Number. f must not be empty.
func (f Former) Number() uint64 { return binary.BigEndian.Uint64([]byte(f[:8])) }

// Handles yields FormerFile.Handles.
func (f Former) Handles() iter.Seq[FormerHandle] {
	return func(yield func(FormerHandle) bool) {
		if f == "" {
			return
		}

		rest := f[f.handlesOffset():]
		for len(rest) >= formerHandleFixedBytes {
			// The fixed part is via (u16), the export (u32) and the length (u8).
			length := int(rest[formerHandleFixedBytes-1])
			end := formerHandleFixedBytes + length
			if end > len(rest) {
				return
			}

			handle := FormerHandle{
				Via:    binary.BigEndian.Uint16([]byte(rest[:2])),
				Export: binary.BigEndian.Uint32([]byte(rest[2:6])),
				Bytes:  string(rest[formerHandleFixedBytes:end]),
			}
			if !yield(handle) {
				return
			}
			rest = rest[end:]
		}
	}
}

// HasHandles reports whether FormerFile.Handles is not empty.
func (f Former) HasHandles() bool { return f != "" && len(f) > f.handlesOffset() }

// Decode is the inverse of FormerFile.Encode. It returns the zero value if f is empty.
func (f Former) Decode() (file FormerFile) {
	if f != "" {
		file.Number = f.Number()
		file.Stamp = string(f[formerFixedBytes:f.handlesOffset()])
	}
	for handle := range f.Handles() {
		file.Handles = append(file.Handles, handle)
	}
	return file
}

// Bare returns f with nothing but its number.
func (f Former) Bare() Former {
	if f == "" {
		return ""
	}
	const emptyStamp = "\x00"
	return f[:8] + emptyStamp
}

// FormerPrefix returns the prefix of the keys under PrefixFormer for an old handle. The inode's
// number completes the key, so that the index follows from each inode alone.
func FormerPrefix[B string | []byte](handle B) []byte {
	key := make([]byte, 0, 2+len(handle)+8)
	key = append(key, PrefixFormer, byte(len(handle)))
	return append(key, handle...)
}

// Reindex updates the index from old handles to inodes (PrefixFormer) for an inode whose Former
// changes from old to updated.
func Reindex(ino Ino, old, updated Former, set func(key, value []byte), remove func(key []byte)) {
	if old == updated {
		return
	}

	for handle := range old.Handles() {
		if !updated.hasHandle(handle.Bytes) {
			remove(AppendNumbers(FormerPrefix(handle.Bytes), uint64(ino)))
		}
	}
	for handle := range updated.Handles() {
		if !old.hasHandle(handle.Bytes) {
			set(AppendNumbers(FormerPrefix(handle.Bytes), uint64(ino)), Present)
		}
	}
}

func (f Former) hasHandle(bytes string) bool {
	for handle := range f.Handles() {
		if handle.Bytes == bytes {
			return true
		}
	}
	return false
}

// InheritedCount returns what n adds to State.Inherited: 1 if it is an existing file with handles
// of the predecessor, and otherwise 0. n may be nil.
func (n *Inode) InheritedCount() uint64 {
	if n == nil || n.Remnant || !n.Former.HasHandles() {
		return 0
	}
	return 1
}

// ReserveNumber raises NextIno beyond the number of an inherited file, so that no new file gets it.
func (s *State) ReserveNumber(former Former) {
	// A volume never counts this far, so larger numbers need not be avoided.
	const unreachable = 1 << (RealBits - 1)
	if former != "" && former.Number() < unreachable {
		s.NextIno = max(s.NextIno, Ino(former.Number())+1)
	}
}
