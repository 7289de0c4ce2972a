package schema

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/dchest/siphash"

	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// HandleBytes is the maximum size of an encoded Handle. NFSv3 allows 64 bytes and NFSv4 allows 128.
const HandleBytes = 32

// The layout of a handle, with all numbers big-endian, is version u8, flags u8, via u16,
// export u32, inode u64, generation u32, four zero bytes and seal u64. The zero bytes are reserved;
// a release that assigns them a meaning can use them to recognize older handles.
const (
	handleVersion = 2

	// handleLinkedFlag is the only flag, and stands for Handle.Linked.
	handleLinkedFlag = 1

	handleFlagsOffset    = 1
	handleViaOffset      = 2
	handleExportOffset   = 4
	handleInodeOffset    = 8
	handleGenOffset      = 16
	handleReservedOffset = 20
	handleSealOffset     = 24
)

// Secret is the key that makes a volume's file handles unforgeable. The volume's identity, which
// clients use to distinguish servers, is also derived from it. The leader generates it, and all
// replicas and backups contain it.
type Secret [16]byte

// Handles encodes and decodes the file handles of a volume. It is immutable and is replaced when
// the secret or the exports change.
//
// Each handle ends with a seal: a SipHash-2-4 MAC over the handle's other bytes and Export.Since,
// the log index at which the export's scope last changed. A handle therefore opens only the inode
// it was issued for, and only through the same export, volume and cluster. It becomes stale when
// the export is rolled back, or removed and recreated.
//
// The seal of an export's root handle omits Export.Since, so that mounts survive such changes. This
// is safe because that handle grants no more than a new mount would grant the same client.
type Handles struct {
	hasSecret bool
	k0, k1    uint64
	exports   []Export // sorted by ID
	// inner holds the nested exports, keyed by the inode of their directory.
	inner map[Ino]Export
	// subtreeChecked holds the IDs for which ChecksSubtree is true. The value is the latest Since
	// of the export and those with SubtreeCheck in it.
	subtreeChecked map[uint32]uint64
	// checkedRoots holds the paths of the same exports, keyed by the inode of their directory.
	checkedRoots map[Ino]string
	// Quotas holds the quotas of the exports that have one, keyed by the inode of their directory.
	Quotas map[Ino]*exportfs.Quota
	// traits holds the traits that are not zero, by export ID.
	traits map[uint32]*exportfs.Traits
}

// NewHandles returns the Handles of a volume. secret is nil if the volume has none yet.
func NewHandles(secret *Secret, exports []Export) *Handles {
	handles := &Handles{}
	if secret != nil {
		handles.hasSecret = true
		handles.k0 = binary.LittleEndian.Uint64(secret[:])
		handles.k1 = binary.LittleEndian.Uint64(secret[8:])
	}
	return handles.With(exports)
}

// Keyed reports whether the volume has its secret. A new volume gets it from its first
// EntryVersion, which the leader must propose before it serves clients.
func (s *Handles) Keyed() bool { return s.hasSecret }

// With returns the Handles for another export table.
func (s *Handles) With(exports []Export) *Handles {
	next := *s
	next.exports = sortedByID(exports)
	next.inner = innerExports(exports)
	next.findSubtreeChecked()

	next.Quotas = map[Ino]*exportfs.Quota{}
	next.traits = map[uint32]*exportfs.Traits{}
	for i := range next.exports {
		export := &next.exports[i]
		if !export.Quota.Equal(&exportfs.Quota{}) {
			next.Quotas[export.Root] = &export.Quota
		}
		if export.Traits != noTraits {
			next.traits[export.ID] = &export.Traits
		}
	}
	return &next
}

// sortedByID returns a sorted copy of exports. An Export is too large to be moved around by a sort,
// so it sorts keys that have the ID in their upper half and the position in their lower half.
func sortedByID(exports []Export) []Export {
	keys := make([]uint64, len(exports))
	for i := range exports {
		keys[i] = uint64(exports[i].ID)<<32 | uint64(i)
	}
	slices.Sort(keys)

	sorted := make([]Export, len(exports))
	for i, key := range keys {
		position := uint32(key)
		sorted[i] = exports[position]
	}
	return sorted
}

var noTraits exportfs.Traits

// Traits returns the traits of an export, which are zero if it does not exist. The caller must not
// modify them.
func (s *Handles) Traits(export uint32) *exportfs.Traits {
	if traits := s.traits[export]; traits != nil {
		return traits
	}
	return &noTraits
}

// innerExports returns the exports that are nested in another, by the inode of their directory.
func innerExports(exports []Export) map[Ino]Export {
	paths := make(map[string]bool, len(exports))
	for _, export := range exports {
		paths[export.Path] = true
	}

	inner := make(map[Ino]Export)
	for _, export := range exports {
		for dir := range Ancestors(export.Path) {
			if paths[dir] {
				inner[export.Root] = export
				break
			}
		}
	}
	return inner
}

// findSubtreeChecked fills subtreeChecked and checkedRoots with the exports that have
// Export.SubtreeCheck, and those that enclose them.
func (s *Handles) findSubtreeChecked() {
	s.subtreeChecked = map[uint32]uint64{}
	s.checkedRoots = map[Ino]string{}
	add := func(export *Export, innerSince uint64) {
		s.subtreeChecked[export.ID] = max(s.subtreeChecked[export.ID], export.Since, innerSince)
		s.checkedRoots[export.Root] = export.Path
	}

	for i := range s.exports {
		export := &s.exports[i]
		if !export.SubtreeCheck {
			continue
		}

		add(export, export.Since)
		for dir := range Ancestors(export.Path) {
			if outer, ok := s.Export(exportfs.ID(dir)); ok && outer.Path == dir {
				add(&outer, export.Since)
			}
		}
	}
}

// ChecksSubtree reports whether a handle of the export is valid only while its file lies in that
// export. Other exports need no such check, because no file leaves them while it has a handle.
func (s *Handles) ChecksSubtree(export uint32) bool {
	_, checks := s.subtreeChecked[export]
	return checks
}

// SubtreeSince returns a log index that changes whenever the subtree check begins to keep the
// export's clients out of another directory. It is 0 unless ChecksSubtree is true.
func (s *Handles) SubtreeSince(export uint32) uint64 { return s.subtreeChecked[export] }

// ChecksAnySubtree reports whether ChecksSubtree is true for any export.
func (s *Handles) ChecksAnySubtree() bool { return len(s.subtreeChecked) > 0 }

// CheckedRoot returns the path of the export whose directory is ino, if ChecksSubtree is true for
// it.
func (s *Handles) CheckedRoot(ino Ino) (path string, ok bool) {
	path, ok = s.checkedRoots[ino]
	return path, ok
}

// Nested reports whether any export is nested in another.
func (s *Handles) Nested() bool { return len(s.inner) > 0 }

// Inner returns the nested export whose directory is ino, or a snapshot's version of it, if any. A
// client that enters it from the outer export is subject to the inner export's rules, and has no
// access if none of them matches the client.
func (s *Handles) Inner(ino Ino) (Export, bool) {
	if ino.IsVirtual() && ino.SnapshotNumber() != 0 {
		ino = ino.Real()
	}
	export, ok := s.inner[ino]
	return export, ok
}

// Append appends the encoding of h to b.
func (s *Handles) Append(b []byte, h Handle) []byte {
	start := len(b)
	b = append(b, handleVersion, flagIf(h.Linked, handleLinkedFlag))
	b = binary.BigEndian.AppendUint16(b, h.Via)
	b = binary.BigEndian.AppendUint32(b, h.Export)
	b = binary.BigEndian.AppendUint64(b, uint64(h.Ino))
	b = binary.BigEndian.AppendUint32(b, h.Gen)
	b = append(b, 0, 0, 0, 0) // reserved

	since, _ := s.since(h) // Decode refuses the handle if its export does not exist.
	return binary.BigEndian.AppendUint64(b, s.seal(b[start:], since))
}

// Decode is the inverse of Append. The caller must check whether the inode exists. Decode returns
// ErrStale for any handle that this volume did not issue or no longer honors. The choice of error
// matters: a client that copies between two servers presents one server's handles to the other, and
// falls back automatically only on ErrStale.
func (s *Handles) Decode(encoded []byte) (Handle, nfsstatus.Status) {
	if !IsNative(encoded) {
		return Handle{}, nfsstatus.ErrStale
	}
	flags := encoded[handleFlagsOffset]
	usesReserved := flags&^handleLinkedFlag != 0 || binary.BigEndian.Uint32(encoded[handleReservedOffset:]) != 0
	if usesReserved {
		return Handle{}, nfsstatus.ErrStale
	}

	handle := Handle{
		Export: binary.BigEndian.Uint32(encoded[handleExportOffset:]),
		Ino:    Ino(binary.BigEndian.Uint64(encoded[handleInodeOffset:])),
		Gen:    binary.BigEndian.Uint32(encoded[handleGenOffset:]),
		Via:    binary.BigEndian.Uint16(encoded[handleViaOffset:]),
		Linked: flags&handleLinkedFlag != 0,
	}

	// The generation 0 would match any inode. Only the pseudo file system has no generations.
	if handle.Gen == 0 && handle.Export != 0 {
		return Handle{}, nfsstatus.ErrStale
	}

	since, exported := s.since(handle)
	seal := binary.BigEndian.Uint64(encoded[handleSealOffset:])
	if !exported || seal != s.seal(encoded[:handleSealOffset], since) {
		return Handle{}, nfsstatus.ErrStale
	}
	return handle, nfsstatus.OK
}

// HandleExport returns the export ID in the handle b without verifying the seal. The result may be
// forged, so it must not grant access unless Decode accepts the handle too.
func HandleExport(b []byte) (export uint32, ok bool) {
	if len(b) < handleExportOffset+4 {
		return 0, false
	}
	return binary.BigEndian.Uint32(b[handleExportOffset:]), true
}

// HandleInode returns the inode that b claims to identify, without verifying the seal. It is for
// statistics and for finding state that a client already holds, and must not grant access.
func HandleInode(b []byte) (Ino, bool) {
	if !IsNative(b) {
		return 0, false
	}
	return Ino(binary.BigEndian.Uint64(b[handleInodeOffset:])), true
}

// HandleVia returns Handle.Via of b without verifying the seal, for statistics.
func HandleVia(b []byte) uint16 {
	if !IsNative(b) {
		return 0
	}
	return binary.BigEndian.Uint16(b[handleViaOffset:])
}

// since returns the value of Export.Since that goes into the seal of h. It returns false if h's
// export does not exist.
func (s *Handles) since(h Handle) (uint64, bool) {
	if h.Export == 0 {
		// The pseudo file system always exists, and has no scope that could change.
		return 0, true
	}

	export, ok := s.Export(h.Export)
	if !ok {
		return 0, false
	}
	if export.Root == h.Ino {
		// Mounts must survive a change of the export's scope; see Handles.
		return 0, true
	}
	if h.Unchecked() {
		return max(export.Since, s.subtreeChecked[h.Export]), true
	}
	return export.Since, true
}

// Export returns the export with the given ID, and false if there is none.
func (s *Handles) Export(id uint32) (Export, bool) {
	i, ok := slices.BinarySearchFunc(s.exports, id, func(x Export, id uint32) int { return cmp.Compare(x.ID, id) })
	if !ok {
		return Export{}, false
	}
	return s.exports[i], true
}

// seal returns the MAC over the bytes of a handle that precede it, and the result of since.
func (s *Handles) seal(fields []byte, since uint64) uint64 {
	var input [handleSealOffset + 8]byte
	copy(input[:handleSealOffset], fields)
	binary.BigEndian.PutUint64(input[handleSealOffset:], since)
	return siphash.Hash(s.k0, s.k1, input[:])
}

// Identity returns a string that distinguishes this volume from all others in any cluster. It is
// not secret.
func (s *Handles) Identity() string {
	// The input differs in length from that of any seal, so the result never matches a handle's
	// seal.
	a, b := siphash.Hash128(s.k0, s.k1, []byte("identity"))
	return fmt.Sprintf("%016x%016x", a, b)
}

// Digest returns a hash of x that only the volume's replicas can compute. Each use must pass a
// different byte as purpose, so that its hashes are unrelated to those of other uses.
func (s *Handles) Digest(purpose byte, x uint64) uint64 {
	var input [9]byte // differs in length from the inputs of seal and Identity
	input[0] = purpose
	binary.BigEndian.PutUint64(input[1:], x)
	return siphash.Hash(s.k0, s.k1, input[:])
}

// Handle identifies an inode of a volume to clients. Handles encodes it as an NFS file handle.
type Handle struct {
	Export uint32 // 0: the pseudo file system above the exports (Ino is then a pseudo node, not an inode)
	Ino    Ino
	Gen    uint32
	// Via is the export of the volume's predecessor (Predecessor.Export) that the client has
	// mounted, or 0. It is passed on to all handles that the client gets through this one.
	Via uint16
	// Linked means that the file was found in the export although the subtree check places it
	// elsewhere, because it has or had hard links on both sides of a boundary.
	Linked bool
}

// Unchecked reports whether the subtree check cannot tell if the handle's file is in its export.
// That includes snapshots, whose files cannot get an Inode.ExportRoot. The seal of such a handle
// makes it stale whenever an existing directory of its export becomes an export itself.
func (h Handle) Unchecked() bool {
	inSnapshot := h.Ino.IsVirtual() && h.Ino.SnapshotNumber() != 0
	return h.Linked || inSnapshot
}

// IsNative reports whether b has the form of a handle that a volume makes itself.
func IsNative[B string | []byte](b B) bool { return len(b) == HandleBytes && b[0] == handleVersion }
