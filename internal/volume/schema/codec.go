package schema

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/content"
)

// Key prefixes in the metadata store. Package content has more of them. All replicas hold the same
// records under replicatedPrefixes at the same applied index.
const (
	PrefixXattr    = 'a' // inode u64, name -> extended attribute
	PrefixClient   = 'c' // sequence u64 -> address 16 bytes, port u16
	PrefixDirent   = 'd' // directory u64, cookie u64 -> inode u64, type u8, flags u8, name
	PrefixEffects  = 'e' // log index u64 -> object changes of that entry (local: dropped at checkpoints)
	PrefixInline   = 'f' // inode u64 -> content
	PrefixInode    = 'i' // inode u64 -> inode
	PrefixFormer   = 'H' // FormerPrefix, inode u64 -> 1: the inode has that handle of the predecessor
	PrefixJob      = 'j' // JobKey -> position of background work
	PrefixOrigin   = 'k' // dataset u64, FileID u64 -> inode u64, for files that a transfer has created
	PrefixDataset  = 'l' // root u64 -> dataset
	PrefixSnapshot = 'n' // dataset u64, index u64 -> snapshot
	PrefixVersion  = 'v' // VersionKey -> earlier version of a record, extent or share
	PrefixChanged  = 'w' // dataset u64, snapshot index u64, inode u64 -> 1: changed after that snapshot
	PrefixCounter  = 'y' // CounterKey -> Usage
	PrefixMeta     = 'm' // name -> value: the records below
	PrefixOrphan   = 'o' // inode u64 -> empty; the inode is unlinked but open
	PrefixProgram  = 'p' // program u8, key -> value
	prefixLocal    = 'x' // name -> value: state local to this replica
)

// The keys of single records.
var (
	KeyState       = []byte("mstate")       // state record
	KeyExports     = []byte("mexports")     // export table
	KeySpace       = []byte("mspace")       // SpacePayload
	KeyUnsealed    = []byte("munsealed")    // u8: present while blocks may have no checksum
	KeySecret      = []byte("msecret")      // Secret
	KeyHistory     = []byte("mhistory")     // for each restore: the backup's index u64, the first index of the new epoch u64
	KeyWork        = []byte("mwork")        // JobKey from which the next EntryWork looks for a job
	KeyPredecessor = []byte("mpredecessor") // predecessor.Server, in JSON
	KeySwitch      = []byte("mswitch")      // Switch, in JSON
	KeyCheckpoint  = []byte("xcheckpoint")  // index u64: object writes up to it are durable
	KeyResume      = []byte("xresume")      // resumePoint of an unfinished Install
	KeyValid       = []byte("xvalid")       // u8: 0 while an Install is unfinished
)

// State holds the fields of the volume's state that change with almost every entry.
type State struct {
	Applied      uint64
	LastTime     int64  // Tx.Now of the last entry
	NextIno      Ino    // the next inode number
	Inodes       uint64 // existing inodes, including orphans but not remnants
	NextClient   uint64 // sequence number of the next client
	Version      uint32 // cluster version
	Used         uint64 // space charged for the inodes and their versions
	Limit        uint64 // limit on used; 0 means none
	Logged       uint64 // see Footprint.Logged
	Losses       uint32 // number of applied EntryLoss
	Inherited    uint64 // inodes with handles of the predecessor
	Audited      uint64 // the number of the last record of the audit log
	AuditedEvent uint64 // the last of the cluster's events that the audit log covers; 0 while it is off
}

const (
	// StateBytes is the size of a state record.
	StateBytes = 96
	// stateVersionAt is the offset of the version, which no later format may change.
	stateVersionAt = 40
)

// Encode returns the record under KeyState.
func (s *State) Encode() []byte {
	b := make([]byte, 0, StateBytes)
	b = binary.BigEndian.AppendUint64(b, s.Applied)
	b = binary.BigEndian.AppendUint64(b, uint64(s.LastTime))
	b = binary.BigEndian.AppendUint64(b, uint64(s.NextIno))
	b = binary.BigEndian.AppendUint64(b, s.Inodes)
	b = binary.BigEndian.AppendUint64(b, s.NextClient)
	b = binary.BigEndian.AppendUint32(b, s.Version)
	b = binary.BigEndian.AppendUint64(b, s.Used)
	b = binary.BigEndian.AppendUint64(b, s.Limit)
	b = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(b, s.Losses), s.Logged)
	return AppendNumbers(b, s.Inherited, s.Audited, s.AuditedEvent)
}

// CheckVersion refuses a cluster version that this program does not support. Its error is never
// content.ErrCorrupt, because such a volume must not be repaired.
func CheckVersion(version uint32) error {
	switch {
	case version > clusterversion.Newest:
		return fmt.Errorf("volume: the state has cluster version %d, but this program supports only up to %d: install a newer release", version, clusterversion.Newest)
	case version < clusterversion.Oldest:
		return fmt.Errorf("volume: the state has cluster version %d, which is no longer supported: open it with the build that wrote it", version)
	}
	return nil
}

// DecodeState is the inverse of State.Encode. It refuses unsupported cluster versions.
func DecodeState(b []byte) (State, error) {
	if len(b) >= stateVersionAt+4 {
		if err := CheckVersion(binary.BigEndian.Uint32(b[stateVersionAt:])); err != nil {
			return State{}, err
		}
	}
	if len(b) != StateBytes {
		return State{}, fmt.Errorf("%w: state record of %d bytes", content.ErrCorrupt, len(b))
	}
	s := State{
		Applied:    binary.BigEndian.Uint64(b),
		LastTime:   int64(binary.BigEndian.Uint64(b[8:])),
		NextIno:    Ino(binary.BigEndian.Uint64(b[16:])),
		Inodes:     binary.BigEndian.Uint64(b[24:]),
		NextClient: binary.BigEndian.Uint64(b[32:]),
		Version:    binary.BigEndian.Uint32(b[stateVersionAt:]),
		Used:       binary.BigEndian.Uint64(b[44:]),
		Limit:      binary.BigEndian.Uint64(b[52:]),
		Losses:     binary.BigEndian.Uint32(b[60:]),
		Logged:     binary.BigEndian.Uint64(b[64:]),
	}
	ReadNumbers(b[72:], &s.Inherited, &s.Audited, &s.AuditedEvent)
	return s, nil
}

// NumberKey returns a key made of a prefix byte and a number.
func NumberKey(prefix byte, n uint64) []byte {
	k := make([]byte, 9)
	k[0] = prefix
	binary.BigEndian.PutUint64(k[1:], n)
	return k
}

// KeyOf returns a key made of a prefix byte and numbers.
func KeyOf(prefix byte, numbers ...uint64) []byte {
	return AppendNumbers(append(make([]byte, 0, 1+8*len(numbers)), prefix), numbers...)
}

// AppendNumbers appends big-endian numbers, which sort in numeric order.
func AppendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

// ReadNumbers is the inverse of AppendNumbers. It reports whether b has exactly that many.
func ReadNumbers(b []byte, numbers ...*uint64) bool {
	if len(b) != 8*len(numbers) {
		return false
	}
	for i, n := range numbers {
		*n = binary.BigEndian.Uint64(b[8*i:])
	}
	return true
}

// AppendUvarints appends numbers in a variable-length encoding.
func AppendUvarints(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

// CutUvarints is the inverse of AppendUvarints, and returns the rest of b.
func CutUvarints(b []byte, numbers ...*uint64) (rest []byte, ok bool) {
	for _, n := range numbers {
		v, size := binary.Uvarint(b)
		if size <= 0 {
			return nil, false
		}
		*n, b = v, b[size:]
	}
	return b, true
}

// InodeKey returns the key of an inode.
func InodeKey(ino Ino) []byte { return NumberKey(PrefixInode, uint64(ino)) }

// InlineKey returns the key of a small file's content.
func InlineKey(ino Ino) []byte { return NumberKey(PrefixInline, uint64(ino)) }

// OrphanKey returns the key that marks an inode as unlinked but open.
func OrphanKey(ino Ino) []byte { return NumberKey(PrefixOrphan, uint64(ino)) }

// EffectsKey returns the key of the object changes of a log entry.
func EffectsKey(index uint64) []byte { return NumberKey(PrefixEffects, index) }

// ClientKey returns the key of a client's connection.
func ClientKey(sequence uint64) []byte { return NumberKey(PrefixClient, sequence) }

// DirentKey returns the key of a directory entry.
func DirentKey(dir Ino, cookie uint64) []byte {
	k := make([]byte, 17)
	k[0] = PrefixDirent
	binary.BigEndian.PutUint64(k[1:], uint64(dir))
	binary.BigEndian.PutUint64(k[9:], cookie)
	return k
}

// An inode record starts with version u8, flags u8, type u8, more flags u8 and the fixed fields in
// the order that EncodeInode writes them. Depending on the flags, these are followed by the
// verifier, the sizes of the extended attributes (two u32), the quiet index (u64) and the number of
// unwritten blocks (u64), and then by the uvarints that the second flags select. The record ends
// with the ACLs, Former after its length (a uvarint), and the symlink target.
const (
	inodeVersion    = 1
	InodeFixedBytes = 4 + 5*4 + 10*8

	inodeInline    = 1
	inodeInterim   = 2
	inodeVerifier  = 4
	inodeFormer    = 8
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

// EncodeInode returns the record of an inode.
func EncodeInode(n *Inode) []byte {
	var flags byte
	if n.Inline {
		flags |= inodeInline
	}
	if n.Interim {
		flags |= inodeInterim
	}
	if n.Packed {
		flags |= inodePacked
	}
	if n.HasVerifier {
		flags |= inodeVerifier
	}
	if n.Unwritten != 0 {
		flags |= inodeUnwritten
	}
	if n.Xattrs.Had {
		flags |= inodeXattrs
	}
	if n.QuietIndex != 0 {
		flags |= inodeQuiet
	}
	if n.Former != "" {
		flags |= inodeFormer
	}
	second := Bit(n.Dataset > RootIno)*inodeDataset | Bit(n.Born|n.Written != 0)*inodeBorn | Bit(n.Origin != 0)*inodeOrigin |
		Bit(n.Mapped)*inodeMapped | Bit(n.Remnant)*inodeRemnant | Bit(n.Trimming)*inodeTrimming | Bit(n.ACLBytes() > 0)*inodeACLs |
		Bit(n.Serial != 0)*inodeSerial
	b := make([]byte, 0, InodeFixedBytes+40+int(n.ACLBytes())+len(n.Former)+len(n.Target))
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
	if n.Xattrs.Had {
		b = binary.BigEndian.AppendUint32(b, n.Xattrs.Bytes)
		b = binary.BigEndian.AppendUint32(b, n.Xattrs.List)
	}
	if n.QuietIndex != 0 {
		b = binary.BigEndian.AppendUint64(b, n.QuietIndex)
	}
	if n.Unwritten != 0 {
		b = binary.BigEndian.AppendUint64(b, n.Unwritten)
	}
	if second&inodeDataset != 0 {
		b = AppendUvarints(b, uint64(n.Dataset))
	}
	if second&inodeBorn != 0 {
		b = AppendUvarints(b, n.Born, n.Written)
	}
	if second&inodeOrigin != 0 {
		b = AppendUvarints(b, uint64(n.Origin))
	}
	if second&inodeSerial != 0 {
		b = AppendUvarints(b, uint64(n.Serial))
	}
	if s := &n.Storage; n.Mapped {
		b = AppendUvarints(b, s.Size, s.Blocks, s.Refs, s.Extra)
	}
	if second&inodeACLs != 0 {
		b = AppendUvarints(b, uint64(len(n.ACL)), uint64(len(n.DefaultACL)))
		b = append(append(b, n.ACL...), n.DefaultACL...)
	}
	if n.Former != "" {
		b = append(AppendUvarints(b, uint64(len(n.Former))), n.Former...)
	}
	return append(b, n.Target...)
}

// decodeACLs decodes the ACLs of an inode record.
func (n *Inode) decodeACLs(b []byte) (rest []byte, ok bool) {
	var access, defaults uint64
	b, ok = CutUvarints(b, &access, &defaults)
	if !ok || max(access, defaults) > acl.MaxBytes || access+defaults > uint64(len(b)) {
		return nil, false
	}
	n.ACL, n.DefaultACL = acl.ACL(b[:access]), acl.ACL(b[access:][:defaults])
	return b[access+defaults:], n.validACLs()
}

// decodeSharing decodes the fields that the second flags of an inode record select.
func (n *Inode) decodeSharing(second byte, b []byte) (rest []byte, ok bool) {
	n.Dataset = RootIno
	ok = true
	n.Mapped = second&inodeMapped != 0
	n.Remnant = second&inodeRemnant != 0
	n.Trimming = second&inodeTrimming != 0
	if second&inodeDataset != 0 {
		b, ok = CutUvarints(b, (*uint64)(&n.Dataset))
	}
	if ok && second&inodeBorn != 0 {
		b, ok = CutUvarints(b, &n.Born, &n.Written)
	}
	if ok && second&inodeOrigin != 0 {
		b, ok = CutUvarints(b, (*uint64)(&n.Origin))
	}
	if ok && second&inodeSerial != 0 {
		b, ok = CutUvarints(b, (*uint64)(&n.Serial))
	}
	if s := &n.Storage; ok && n.Mapped {
		b, ok = CutUvarints(b, &s.Size, &s.Blocks, &s.Refs, &s.Extra)
	}
	return b, ok
}

// DecodeInode is the inverse of EncodeInode.
func DecodeInode(ino Ino, b []byte) (*Inode, error) {
	if len(b) < InodeFixedBytes || b[0] != inodeVersion {
		return nil, fmt.Errorf("%w: inode %d: record of %d bytes", content.ErrCorrupt, ino, len(b))
	}
	u32 := func(i int) uint32 { return binary.BigEndian.Uint32(b[4+4*i:]) }
	u64 := func(i int) uint64 { return binary.BigEndian.Uint64(b[24+8*i:]) }
	n := &Inode{
		Ino: ino, Type: FileType(b[2]),
		Gen: u32(0), Mode: u32(1), Nlink: u32(2), UID: u32(3), GID: u32(4),
		Size: u64(0), Used: u64(1), Rdev: u64(2),
		Atime: int64(u64(3)), Mtime: int64(u64(4)), Ctime: int64(u64(5)), Btime: int64(u64(6)),
		Change: u64(7), Parent: Ino(u64(8)), Entries: u64(9),
		Inline: b[1]&inodeInline != 0, Packed: b[1]&inodePacked != 0, HasVerifier: b[1]&inodeVerifier != 0,
		Interim: b[1]&inodeInterim != 0,
	}
	rest := b[InodeFixedBytes:]
	if n.HasVerifier {
		if len(rest) < 8 {
			return nil, fmt.Errorf("%w: inode %d: verifier is truncated", content.ErrCorrupt, ino)
		}
		rest = rest[copy(n.Verifier[:], rest):]
	}
	if b[1]&inodeXattrs != 0 {
		if len(rest) < 8 {
			return nil, fmt.Errorf("%w: inode %d: extended attributes are truncated", content.ErrCorrupt, ino)
		}
		n.Xattrs = XattrSummary{Had: true, Bytes: binary.BigEndian.Uint32(rest), List: binary.BigEndian.Uint32(rest[4:])}
		rest = rest[8:]
	}
	if b[1]&inodeQuiet != 0 {
		if len(rest) < 8 {
			return nil, fmt.Errorf("%w: inode %d: the quiet index is truncated", content.ErrCorrupt, ino)
		}
		n.QuietIndex = binary.BigEndian.Uint64(rest)
		rest = rest[8:]
	}
	if b[1]&inodeUnwritten != 0 {
		if len(rest) < 8 {
			return nil, fmt.Errorf("%w: inode %d: the number of unwritten blocks is truncated", content.ErrCorrupt, ino)
		}
		n.Unwritten = binary.BigEndian.Uint64(rest)
		rest = rest[8:]
	}
	rest, ok := n.decodeSharing(b[3], rest)
	if !ok {
		return nil, fmt.Errorf("%w: inode %d: the record is truncated", content.ErrCorrupt, ino)
	}
	if b[3]&inodeACLs != 0 {
		if rest, ok = n.decodeACLs(rest); !ok {
			return nil, fmt.Errorf("%w: inode %d: invalid ACL", content.ErrCorrupt, ino)
		}
	}
	if b[1]&inodeFormer != 0 {
		var size uint64
		if rest, ok = CutUvarints(rest, &size); ok && size <= uint64(len(rest)) {
			n.Former = Former(rest[:size])
			rest = rest[size:]
		}
		if n.Former == "" || !n.Former.Valid() {
			return nil, fmt.Errorf("%w: inode %d: invalid handles of the old server", content.ErrCorrupt, ino)
		}
	}
	n.Target = string(rest)
	return n, nil
}

// Dirent is a stored directory entry. Names with the same hash are numbered by ordinal. If the
// entry at ordinal 0 is removed while others remain, a tombstone takes its place.
type Dirent struct {
	Ino  Ino // 0: tombstone
	Typ  FileType
	More bool // ordinal 0 only: entries with the same hash exist at higher ordinals
	Name string
	Born uint64 // see Inode.born
}

// The flags of a directory entry.
const (
	direntMore = 1
	direntBorn = 2 // a uvarint precedes the name
)

// Encode returns the record of the entry.
func (d *Dirent) Encode() []byte {
	b := make([]byte, 10, 20+len(d.Name))
	binary.BigEndian.PutUint64(b, uint64(d.Ino))
	b[8], b[9] = byte(d.Typ), Bit(d.More)*direntMore|Bit(d.Born != 0)*direntBorn
	if d.Born != 0 {
		b = AppendUvarints(b, d.Born)
	}
	return append(b, d.Name...)
}

// DecodeDirent is the inverse of Dirent.Encode.
func DecodeDirent(b []byte) (Dirent, error) {
	if len(b) >= 10 {
		d := Dirent{Ino: Ino(binary.BigEndian.Uint64(b)), Typ: FileType(b[8]), More: b[9]&direntMore != 0}
		name, ok := b[10:], true
		if b[9]&direntBorn != 0 {
			name, ok = CutUvarints(name, &d.Born)
		}
		d.Name = string(name)
		if ok {
			return d, nil
		}
	}
	return Dirent{}, fmt.Errorf("%w: directory entry of %d bytes", content.ErrCorrupt, len(b))
}

// LoadInode returns the stored inode, or nil if there is none.
func LoadInode(s store.Store, ino Ino) (*Inode, error) {
	b, err := Get(s, InodeKey(ino))
	if b == nil || err != nil {
		return nil, err
	}
	return DecodeInode(ino, b)
}

// MustMarshal encodes a value that has no type which JSON cannot represent.
func MustMarshal(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return b
}

// RoundUp rounds n up to a multiple of unit.
func RoundUp(n, unit uint64) uint64 { return (n + unit - 1) / unit * unit }

// Bit returns 1 for true and 0 for false.
func Bit(set bool) byte {
	if set {
		return 1
	}
	return 0
}

// ErrBadEntry is returned for a malformed log entry, which no release of Holdfast could have
// written.
var ErrBadEntry = errors.New("volume: log entry is malformed")

// Get is like Store.Get, but returns nil for a missing key.
func Get(s store.Store, key []byte) ([]byte, error) {
	b, err := s.Get(key)
	if errors.Is(err, store.ErrNotFound) {
		return nil, nil
	}
	return b, err
}
