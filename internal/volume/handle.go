package volume

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"path"
	"slices"

	"github.com/dchest/siphash"
)

// HandleBytes is the most that an encoded Handle takes; NFSv3 has room for 64 bytes, NFSv4 for 128.
const HandleBytes = 32

// The layout of a handle, all numbers big-endian: version u8, three zero bytes, export u32, inode
// u64, generation u32, four zero bytes, seal u64. The zero bytes are room for what is to come; a
// release that gives them a meaning can tell what it gave out before by them.
const (
	handleVersion = 2
	handleSealed  = 24 // bytes before the seal
)

// Secret makes a volume's file handles its own: who does not know it cannot make one up. It is also
// what the volume's identity is derived from, by which clients tell one server from another. The
// leader draws it, all replicas have it, and so have backups.
type Secret [16]byte

// Handles makes and reads the file handles of a volume. It never changes: when the secret or the
// exports do, there is another one.
//
// The seal is SipHash-2-4 over the handle's other bytes and over the index from which on the export
// has had its present extent (Export.Since). So a handle opens nothing but what it was given out
// for: not another inode, not through another export, not on another volume or cluster, and not
// once an export with rights of its own was made within this one, or this one was taken away and
// created again. Only the root of an export is sealed without that index: what it gives access to
// is what a mount gives to the same client, and so mounts outlive such changes.
type Handles struct {
	keyed   bool
	k0, k1  uint64
	exports []Export // sorted by ID
	// inner has the exports that lie within others, by the inodes of their folders.
	inner map[Ino]Export
}

// newHandles returns the Handles of a volume. secret is nil if the volume has none yet.
func newHandles(secret *Secret, exports []Export) *Handles {
	s := &Handles{}
	if secret != nil {
		s.keyed = true
		s.k0, s.k1 = binary.LittleEndian.Uint64(secret[:]), binary.LittleEndian.Uint64(secret[8:])
	}
	return s.with(exports)
}

// Keyed reports whether the volume has its secret. A new volume gets it from its first
// EntryVersion, which the leader must propose before it serves clients.
func (s *Handles) Keyed() bool { return s.keyed }

// with returns the Handles for another export table.
func (s *Handles) with(exports []Export) *Handles {
	t := *s
	t.exports = slices.Clone(exports)
	slices.SortFunc(t.exports, func(a, b Export) int { return cmp.Compare(a.ID, b.ID) })
	t.inner = innerExports(exports)
	return &t
}

func innerExports(exports []Export) map[Ino]Export {
	paths := make(map[string]bool, len(exports))
	for _, x := range exports {
		paths[x.Path] = true
	}
	inner := make(map[Ino]Export)
	for _, x := range exports {
		for dir := x.Path; dir != "/"; {
			if dir = path.Dir(dir); paths[dir] {
				inner[x.Root] = x
				break
			}
		}
	}
	return inner
}

// Nested reports whether an export lies within another.
func (s *Handles) Nested() bool { return len(s.inner) > 0 }

// Inner returns the export of which ino is the folder, if it lies within another export. Whoever
// comes there from the other one is under the rules of the inner one from there on, and has no
// access if that has none for him.
func (s *Handles) Inner(ino Ino) (Export, bool) {
	x, ok := s.inner[ino]
	return x, ok
}

// Append appends the encoding of h to b.
func (s *Handles) Append(b []byte, h Handle) []byte {
	at := len(b)
	b = append(b, handleVersion, 0, 0, 0)
	b = binary.BigEndian.AppendUint32(b, h.Export)
	b = binary.BigEndian.AppendUint64(b, uint64(h.Ino))
	b = binary.BigEndian.AppendUint32(b, h.Gen)
	b = append(b, 0, 0, 0, 0)
	since, _ := s.since(h)
	return binary.BigEndian.AppendUint64(b, s.seal(b[at:], since))
}

// Decode is the inverse of Append. It returns ErrStale for whatever this volume did not give out,
// or no longer stands for: a client that copies between two servers shows one the handles of the
// other, and continues by itself only after that error. Whether the inode exists is the caller's to
// find out.
func (s *Handles) Decode(b []byte) (Handle, Errno) {
	if len(b) != HandleBytes || b[0] != handleVersion || b[1]|b[2]|b[3]|b[20]|b[21]|b[22]|b[23] != 0 {
		return Handle{}, ErrStale
	}
	h := Handle{
		Export: binary.BigEndian.Uint32(b[4:]),
		Ino:    Ino(binary.BigEndian.Uint64(b[8:])),
		Gen:    binary.BigEndian.Uint32(b[16:]),
	}
	since, ok := s.since(h)
	if !ok || h.Gen == 0 && h.Export != 0 || s.seal(b[:handleSealed], since) != binary.BigEndian.Uint64(b[handleSealed:]) {
		return Handle{}, ErrStale
	}
	return h, OK
}

// HandleExport returns the export that b claims to be of. Nothing is checked: it serves to refuse
// early what would be refused anyway.
func HandleExport(b []byte) (export uint32, ok bool) {
	if len(b) < 8 {
		return 0, false
	}
	return binary.BigEndian.Uint32(b[4:]), true
}

// HandleInode returns the inode that b claims to identify, without verifying the seal. It is only
// for finding state that a client already holds.
func HandleInode(b []byte) (Ino, bool) {
	if len(b) != HandleBytes || b[0] != handleVersion {
		return 0, false
	}
	return Ino(binary.BigEndian.Uint64(b[8:])), true
}

// since returns the index that is sealed with h, and false if there is no such export.
func (s *Handles) since(h Handle) (uint64, bool) {
	if h.Export == 0 {
		return 0, true
	}
	x, ok := s.Export(h.Export)
	if !ok || x.Root == h.Ino {
		return 0, ok
	}
	return x.Since, true
}

// Export returns the export with a number, and false if there is none.
func (s *Handles) Export(id uint32) (Export, bool) {
	i, ok := slices.BinarySearchFunc(s.exports, id, func(x Export, id uint32) int { return cmp.Compare(x.ID, id) })
	if !ok {
		return Export{}, false
	}
	return s.exports[i], true
}

func (s *Handles) seal(fields []byte, since uint64) uint64 {
	var in [handleSealed + 8]byte
	copy(in[:handleSealed], fields)
	binary.BigEndian.PutUint64(in[handleSealed:], since)
	return siphash.Hash(s.k0, s.k1, in[:])
}

// Identity returns a string that distinguishes this volume from all others in any cluster. It is not
// secret.
func (s *Handles) Identity() string {
	// No handle has this length, so that none has this seal.
	a, b := siphash.Hash128(s.k0, s.k1, []byte("identity"))
	return fmt.Sprintf("%016x%016x", a, b)
}
