package volume

import (
	"encoding/binary"
	"fmt"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/content"
)

// Key prefixes in the metadata store. Package content has more of them. All replicas hold the same
// records under replicatedPrefixes at the same applied index.
const (
	prefixXattr    = 'a' // inode u64, name -> extended attribute
	prefixClient   = 'c' // sequence u64 -> address 16 bytes, port u16
	prefixDirent   = 'd' // directory u64, cookie u64 -> inode u64, type u8, flags u8, name
	prefixEffects  = 'e' // log index u64 -> object changes of that entry (local: dropped at checkpoints)
	prefixInline   = 'f' // inode u64 -> content
	prefixInode    = 'i' // inode u64 -> inode
	prefixJob      = 'j' // jobKey -> position of background work
	prefixOrigin   = 'k' // dataset u64, FileID u64 -> inode u64, for files that a transfer has created
	prefixDataset  = 'l' // root u64 -> dataset
	prefixSnapshot = 'n' // dataset u64, index u64 -> snapshot
	prefixVersion  = 'v' // versionKey -> earlier version of a record, extent or share
	prefixChanged  = 'w' // dataset u64, snapshot index u64, inode u64 -> 1: changed after that snapshot
	prefixCounter  = 'y' // counterKey -> Usage
	prefixMeta     = 'm' // name -> value: the records below
	prefixOrphan   = 'o' // inode u64 -> empty; the inode is unlinked but open
	prefixProgram  = 'p' // program u8, key -> value
	prefixLocal    = 'x' // name -> value: state local to this replica
)

var (
	keyState      = []byte("mstate")      // state record
	keyExports    = []byte("mexports")    // export table
	keySpace      = []byte("mspace")      // SpacePayload
	keyUnsealed   = []byte("munsealed")   // u8: present while blocks may have no checksum
	keySecret     = []byte("msecret")     // Secret
	keyHistory    = []byte("mhistory")    // for each restore: the backup's index u64, the first index of the new epoch u64
	keyWork       = []byte("mwork")       // jobKey from which the next EntryWork looks for a job
	keyCheckpoint = []byte("xcheckpoint") // index u64: object writes up to it are durable
	keyResume     = []byte("xresume")     // resumePoint of an unfinished Install
	keyValid      = []byte("xvalid")      // u8: 0 while an Install is unfinished
)

// errCorrupt is returned for metadata that cannot have been written by this program.
var errCorrupt = content.ErrCorrupt

// state holds the fields of the volume's state that change with almost every entry.
type state struct {
	applied    uint64
	lastTime   int64  // Tx.Now of the last entry
	nextIno    Ino    // the next inode number
	inodes     uint64 // existing inodes, including orphans but not remnants
	nextClient uint64 // sequence number of the next client
	version    uint32 // cluster version
	used       uint64 // space charged for the inodes and their versions
	limit      uint64 // limit on used; 0 means none
	logged     uint64 // see Footprint.Logged
	losses     uint32 // number of applied EntryLoss
}

// stateBytes is the size of a state record.
const stateBytes = 72

func (s *state) encode() []byte {
	b := make([]byte, 0, stateBytes)
	b = binary.BigEndian.AppendUint64(b, s.applied)
	b = binary.BigEndian.AppendUint64(b, uint64(s.lastTime))
	b = binary.BigEndian.AppendUint64(b, uint64(s.nextIno))
	b = binary.BigEndian.AppendUint64(b, s.inodes)
	b = binary.BigEndian.AppendUint64(b, s.nextClient)
	b = binary.BigEndian.AppendUint32(b, s.version)
	b = binary.BigEndian.AppendUint64(b, s.used)
	b = binary.BigEndian.AppendUint64(b, s.limit)
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(b, s.losses), s.logged)
}

func decodeState(b []byte) (state, error) {
	if len(b) != stateBytes {
		return state{}, fmt.Errorf("%w: state record of %d bytes", errCorrupt, len(b))
	}
	s := state{
		applied:    binary.BigEndian.Uint64(b),
		lastTime:   int64(binary.BigEndian.Uint64(b[8:])),
		nextIno:    Ino(binary.BigEndian.Uint64(b[16:])),
		inodes:     binary.BigEndian.Uint64(b[24:]),
		nextClient: binary.BigEndian.Uint64(b[32:]),
		version:    binary.BigEndian.Uint32(b[40:]),
		used:       binary.BigEndian.Uint64(b[44:]),
		limit:      binary.BigEndian.Uint64(b[52:]),
		losses:     binary.BigEndian.Uint32(b[60:]),
		logged:     binary.BigEndian.Uint64(b[64:]),
	}
	if s.version > clusterversion.Newest {
		return state{}, fmt.Errorf("volume: the state has cluster version %d, but this program supports only up to %d: install a newer release", s.version, clusterversion.Newest)
	}
	if s.version < clusterversion.Oldest {
		return state{}, fmt.Errorf("volume: the state has cluster version %d, which is no longer supported: open it with the build that wrote it", s.version)
	}
	return s, nil
}

// key9 returns a key made of a prefix byte and a number.
func key9(prefix byte, n uint64) []byte {
	k := make([]byte, 9)
	k[0] = prefix
	binary.BigEndian.PutUint64(k[1:], n)
	return k
}

// keyOf returns a key made of a prefix byte and numbers.
func keyOf(prefix byte, numbers ...uint64) []byte {
	return appendNumbers(append(make([]byte, 0, 1+8*len(numbers)), prefix), numbers...)
}

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

// readNumbers is the inverse of appendNumbers. It reports whether b has exactly that many.
func readNumbers(b []byte, numbers ...*uint64) bool {
	if len(b) != 8*len(numbers) {
		return false
	}
	for i, n := range numbers {
		*n = binary.BigEndian.Uint64(b[8*i:])
	}
	return true
}

func appendUvarints(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

// cutUvarints is the inverse of appendUvarints, and returns the rest of b.
func cutUvarints(b []byte, numbers ...*uint64) (rest []byte, ok bool) {
	for _, n := range numbers {
		v, size := binary.Uvarint(b)
		if size <= 0 {
			return nil, false
		}
		*n, b = v, b[size:]
	}
	return b, true
}

func inodeKey(ino Ino) []byte          { return key9(prefixInode, uint64(ino)) }
func inlineKey(ino Ino) []byte         { return key9(prefixInline, uint64(ino)) }
func orphanKey(ino Ino) []byte         { return key9(prefixOrphan, uint64(ino)) }
func effectsKey(index uint64) []byte   { return key9(prefixEffects, index) }
func clientKey(sequence uint64) []byte { return key9(prefixClient, sequence) }

func direntKey(dir Ino, cookie uint64) []byte {
	k := make([]byte, 17)
	k[0] = prefixDirent
	binary.BigEndian.PutUint64(k[1:], uint64(dir))
	binary.BigEndian.PutUint64(k[9:], cookie)
	return k
}

// An inode record starts with version u8, flags u8, type u8, more flags u8 and the fixed fields in
// the order that encodeInode writes them. Depending on the flags, these are followed by the
// verifier, the sizes of the extended attributes (two u32), the quiet index (u64) and the number of
// unwritten blocks (u64), and then by the uvarints that the second flags select. The record ends
// with the ACLs and the symlink target.
const (
	inodeVersion    = 1
	inodeFixedBytes = 4 + 5*4 + 10*8

	inodeInline    = 1
	inodeVerifier  = 4
	inodeXattrs    = 16
	inodeQuiet     = 32
	inodeUnwritten = 64
	inodePacked    = 128

	// The second flags.
	inodeDataset  = 1 // the dataset
	inodeBorn     = 2 // born, written
	inodeOrigin   = 4 // the origin
	inodeMapped   = 8 // the fields of the storage
	inodeRemnant  = 16
	inodeTrimming = 32
	inodeACLs     = 64  // the lengths of the access ACL and the default ACL
	inodeSerial   = 128 // the serial
)

func encodeInode(n *Inode) []byte {
	var flags byte
	if n.Inline {
		flags |= inodeInline
	}
	if n.packed {
		flags |= inodePacked
	}
	if n.HasVerifier {
		flags |= inodeVerifier
	}
	if n.unwritten != 0 {
		flags |= inodeUnwritten
	}
	if n.xattrs.had {
		flags |= inodeXattrs
	}
	if n.quietIndex != 0 {
		flags |= inodeQuiet
	}
	second := bit(n.dataset > RootIno)*inodeDataset | bit(n.born|n.written != 0)*inodeBorn | bit(n.origin != 0)*inodeOrigin |
		bit(n.mapped)*inodeMapped | bit(n.remnant)*inodeRemnant | bit(n.trimming)*inodeTrimming | bit(n.aclBytes() > 0)*inodeACLs |
		bit(n.serial != 0)*inodeSerial
	b := make([]byte, 0, inodeFixedBytes+40+int(n.aclBytes())+len(n.Target))
	b = append(b, inodeVersion, flags, byte(n.Type), second)
	for _, v := range [...]uint32{n.Gen, n.Mode, n.Nlink, n.UID, n.GID} {
		b = binary.BigEndian.AppendUint32(b, v)
	}
	for _, v := range [...]uint64{n.Size, n.Used, n.Rdev, uint64(n.Atime), uint64(n.Mtime), uint64(n.Ctime), uint64(n.Btime),
		n.Change, uint64(n.Parent), n.Entries} {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	if n.HasVerifier {
		b = append(b, n.Verifier[:]...)
	}
	if n.xattrs.had {
		b = binary.BigEndian.AppendUint32(b, n.xattrs.bytes)
		b = binary.BigEndian.AppendUint32(b, n.xattrs.list)
	}
	if n.quietIndex != 0 {
		b = binary.BigEndian.AppendUint64(b, n.quietIndex)
	}
	if n.unwritten != 0 {
		b = binary.BigEndian.AppendUint64(b, n.unwritten)
	}
	if second&inodeDataset != 0 {
		b = appendUvarints(b, uint64(n.dataset))
	}
	if second&inodeBorn != 0 {
		b = appendUvarints(b, n.born, n.written)
	}
	if second&inodeOrigin != 0 {
		b = appendUvarints(b, uint64(n.origin))
	}
	if second&inodeSerial != 0 {
		b = appendUvarints(b, uint64(n.serial))
	}
	if s := &n.storage; n.mapped {
		b = appendUvarints(b, s.size, s.blocks, s.refs, s.extra)
	}
	if second&inodeACLs != 0 {
		b = appendUvarints(b, uint64(len(n.ACL)), uint64(len(n.DefaultACL)))
		b = append(append(b, n.ACL...), n.DefaultACL...)
	}
	return append(b, n.Target...)
}

// decodeACLs decodes the ACLs of an inode record.
func (n *Inode) decodeACLs(b []byte) (rest []byte, ok bool) {
	var access, defaults uint64
	b, ok = cutUvarints(b, &access, &defaults)
	if !ok || max(access, defaults) > acl.MaxBytes || access+defaults > uint64(len(b)) {
		return nil, false
	}
	n.ACL, n.DefaultACL = acl.ACL(b[:access]), acl.ACL(b[access:][:defaults])
	return b[access+defaults:], n.validACLs()
}

// decodeSharing decodes the fields that the second flags of an inode record select.
func (n *Inode) decodeSharing(second byte, b []byte) (rest []byte, ok bool) {
	n.dataset, ok = RootIno, true
	n.mapped, n.remnant, n.trimming = second&inodeMapped != 0, second&inodeRemnant != 0, second&inodeTrimming != 0
	if second&inodeDataset != 0 {
		b, ok = cutUvarints(b, (*uint64)(&n.dataset))
	}
	if ok && second&inodeBorn != 0 {
		b, ok = cutUvarints(b, &n.born, &n.written)
	}
	if ok && second&inodeOrigin != 0 {
		b, ok = cutUvarints(b, (*uint64)(&n.origin))
	}
	if ok && second&inodeSerial != 0 {
		b, ok = cutUvarints(b, (*uint64)(&n.serial))
	}
	if s := &n.storage; ok && n.mapped {
		b, ok = cutUvarints(b, &s.size, &s.blocks, &s.refs, &s.extra)
	}
	return b, ok
}

func decodeInode(ino Ino, b []byte) (*Inode, error) {
	if len(b) < inodeFixedBytes || b[0] != inodeVersion {
		return nil, fmt.Errorf("%w: inode %d: record of %d bytes", errCorrupt, ino, len(b))
	}
	u32 := func(i int) uint32 { return binary.BigEndian.Uint32(b[4+4*i:]) }
	u64 := func(i int) uint64 { return binary.BigEndian.Uint64(b[24+8*i:]) }
	n := &Inode{
		Ino: ino, Type: FileType(b[2]),
		Gen: u32(0), Mode: u32(1), Nlink: u32(2), UID: u32(3), GID: u32(4),
		Size: u64(0), Used: u64(1), Rdev: u64(2),
		Atime: int64(u64(3)), Mtime: int64(u64(4)), Ctime: int64(u64(5)), Btime: int64(u64(6)),
		Change: u64(7), Parent: Ino(u64(8)), Entries: u64(9),
		Inline: b[1]&inodeInline != 0, packed: b[1]&inodePacked != 0, HasVerifier: b[1]&inodeVerifier != 0,
	}
	rest := b[inodeFixedBytes:]
	if n.HasVerifier {
		if len(rest) < 8 {
			return nil, fmt.Errorf("%w: inode %d: verifier is truncated", errCorrupt, ino)
		}
		rest = rest[copy(n.Verifier[:], rest):]
	}
	if b[1]&inodeXattrs != 0 {
		if len(rest) < 8 {
			return nil, fmt.Errorf("%w: inode %d: extended attributes are truncated", errCorrupt, ino)
		}
		n.xattrs = xattrs{had: true, bytes: binary.BigEndian.Uint32(rest), list: binary.BigEndian.Uint32(rest[4:])}
		rest = rest[8:]
	}
	if b[1]&inodeQuiet != 0 {
		if len(rest) < 8 {
			return nil, fmt.Errorf("%w: inode %d: the quiet index is truncated", errCorrupt, ino)
		}
		n.quietIndex, rest = binary.BigEndian.Uint64(rest), rest[8:]
	}
	if b[1]&inodeUnwritten != 0 {
		if len(rest) < 8 {
			return nil, fmt.Errorf("%w: inode %d: the number of unwritten blocks is truncated", errCorrupt, ino)
		}
		n.unwritten, rest = binary.BigEndian.Uint64(rest), rest[8:]
	}
	rest, ok := n.decodeSharing(b[3], rest)
	if !ok {
		return nil, fmt.Errorf("%w: inode %d: the record is truncated", errCorrupt, ino)
	}
	if b[3]&inodeACLs != 0 {
		if rest, ok = n.decodeACLs(rest); !ok {
			return nil, fmt.Errorf("%w: inode %d: invalid ACL", errCorrupt, ino)
		}
	}
	n.Target = string(rest)
	return n, nil
}

// dirent is a stored directory entry. Names with the same hash are numbered by ordinal. If the
// entry at ordinal 0 is removed while others remain, a tombstone takes its place.
type dirent struct {
	ino  Ino // 0: tombstone
	typ  FileType
	more bool // ordinal 0 only: entries with the same hash exist at higher ordinals
	name string
	born uint64 // see Inode.born
}

// The flags of a directory entry.
const (
	direntMore = 1
	direntBorn = 2 // a uvarint precedes the name
)

func (d *dirent) encode() []byte {
	b := make([]byte, 10, 20+len(d.name))
	binary.BigEndian.PutUint64(b, uint64(d.ino))
	b[8], b[9] = byte(d.typ), bit(d.more)*direntMore|bit(d.born != 0)*direntBorn
	if d.born != 0 {
		b = appendUvarints(b, d.born)
	}
	return append(b, d.name...)
}

func decodeDirent(b []byte) (dirent, error) {
	if len(b) >= 10 {
		d := dirent{ino: Ino(binary.BigEndian.Uint64(b)), typ: FileType(b[8]), more: b[9]&direntMore != 0}
		name, ok := b[10:], true
		if b[9]&direntBorn != 0 {
			name, ok = cutUvarints(name, &d.born)
		}
		if d.name = string(name); ok {
			return d, nil
		}
	}
	return dirent{}, fmt.Errorf("%w: directory entry of %d bytes", errCorrupt, len(b))
}
