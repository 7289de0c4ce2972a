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
	// Stamp tells a copy what it has of the file. The volume does not interpret it.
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
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 64), f.Number)
	b = append(append(b, byte(len(f.Stamp))), f.Stamp...)
	for _, h := range f.Handles {
		b = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint16(b, h.Via), h.Export)
		b = append(append(b, byte(len(h.Bytes))), h.Bytes...)
	}
	return Former(b)
}

// The sizes of the fixed parts of a Former and of each of its handles.
const (
	formerFixed       = 9
	formerHandleFixed = 7
)

// Valid reports whether f is empty or well-formed. The other methods require that.
func (f Former) Valid() bool {
	if len(f) < formerFixed || len(f) > MaxFormerBytes || f[8] > MaxFormerStamp || len(f) < formerFixed+int(f[8]) {
		return f == ""
	}
	rest := f[formerFixed+int(f[8]):]
	for h := range f.Handles() {
		if h.Via == 0 || h.Export == 0 || !CanInherit(h.Bytes) {
			return false
		}
		rest = rest[formerHandleFixed+len(h.Bytes):]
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
		rest := f[formerFixed+int(f[8]):]
		for len(rest) >= formerHandleFixed {
			end := formerHandleFixed + int(rest[6])
			if end > len(rest) || !yield(FormerHandle{
				Via:    binary.BigEndian.Uint16([]byte(rest[:2])),
				Export: binary.BigEndian.Uint32([]byte(rest[2:6])),
				Bytes:  string(rest[formerHandleFixed:end]),
			}) {
				return
			}
			rest = rest[end:]
		}
	}
}

// HasHandles reports whether FormerFile.Handles is not empty.
func (f Former) HasHandles() bool { return f != "" && len(f) > formerFixed+int(f[8]) }

// Decode is the inverse of FormerFile.Encode. It returns the zero value if f is empty.
func (f Former) Decode() (file FormerFile) {
	if f != "" {
		file.Number = f.Number()
		file.Stamp = string(f[formerFixed:][:f[8]])
	}
	for h := range f.Handles() {
		file.Handles = append(file.Handles, h)
	}
	return file
}

// Bare returns f with nothing but its number.
func (f Former) Bare() Former {
	if f == "" {
		return ""
	}
	return f[:8] + "\x00"
}

// FormerPrefix returns the prefix of the keys under PrefixFormer for an old handle. The inode's
// number completes the key, so that the index follows from each inode alone.
func FormerPrefix[B string | []byte](handle B) []byte {
	return append(append(make([]byte, 0, 10+len(handle)), PrefixFormer, byte(len(handle))), handle...)
}

// Reindex makes the changes under PrefixFormer for an inode whose Former changes.
func Reindex(ino Ino, old, now Former, set func(key, value []byte), remove func(key []byte)) {
	if old == now {
		return
	}
	has := func(f Former, bytes string) bool {
		for h := range f.Handles() {
			if h.Bytes == bytes {
				return true
			}
		}
		return false
	}
	for h := range old.Handles() {
		if !has(now, h.Bytes) {
			remove(AppendNumbers(FormerPrefix(h.Bytes), uint64(ino)))
		}
	}
	for h := range now.Handles() {
		if !has(old, h.Bytes) {
			set(AppendNumbers(FormerPrefix(h.Bytes), uint64(ino)), Present)
		}
	}
}

// Inherits returns 1 if n, which may be nil, counts in State.Inherited.
func (n *Inode) Inherits() uint64 {
	return uint64(Bit(n != nil && !n.Remnant && n.Former.HasHandles()))
}

// Avoid keeps new files from getting the number of an inherited one. A volume never counts up to
// the larger numbers.
func (s *State) Avoid(f Former) {
	if f != "" && f.Number() < 1<<(RealBits-1) {
		s.NextIno = max(s.NextIno, Ino(f.Number())+1)
	}
}
