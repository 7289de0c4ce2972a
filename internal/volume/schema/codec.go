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
	PrefixDirent   = 'd' // directory u64, cookie u64 -> Dirent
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
	KeyState    = []byte("mstate")    // state record
	KeyExports  = []byte("mexports")  // export table
	KeySpace    = []byte("mspace")    // SpacePayload
	KeyUnsealed = []byte("munsealed") // u8: present while blocks may have no checksum
	KeySecret   = []byte("msecret")   // Secret
	KeySettings = []byte("msettings") // volume.Settings.Payload
	KeyRestores = []byte("mrestores") // dataset.Command.SetRestores
	KeyBackups  = []byte("mbackups")  // dataset.Command.SetBackups
	// KeyHistory has two u64 for each new epoch; see EpochStart.
	KeyHistory     = []byte("mhistory")
	KeyWork        = []byte("mwork")        // two JobKeys from which the next EntryWork continues
	KeyPredecessor = []byte("mpredecessor") // predecessor.Server, in JSON
	KeySwitch      = []byte("mswitch")      // Switch, in JSON
	KeyCheckpoint  = []byte("xcheckpoint")  // index u64: object writes up to it are durable
	KeyDoubted     = []byte("xdoubted")     // index u64: missing blocks up to it may be in their places
	KeyResume      = []byte("xresume")      // resumePoint of an unfinished Install
	KeyValid       = []byte("xvalid")       // u8: 0 while an Install or a Builder is unfinished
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
	Admitted     uint64 // see Footprint.Admitted
}

const (
	// StateBytes is the size of a state record without Admitted, which follows unless it is 0.
	StateBytes = 96
	// MaxStateBytes is the size with Admitted.
	MaxStateBytes = StateBytes + 8
	// stateVersionAt is the offset of the version, which no later format may change.
	stateVersionAt = 40
)

// Encode returns the record under KeyState.
func (s *State) Encode() []byte { return s.Append(make([]byte, 0, StateBytes)) }

// Append is like Encode, but appends to b.
func (s *State) Append(b []byte) []byte {
	b = binary.BigEndian.AppendUint64(b, s.Applied)
	b = binary.BigEndian.AppendUint64(b, uint64(s.LastTime))
	b = binary.BigEndian.AppendUint64(b, uint64(s.NextIno))
	b = binary.BigEndian.AppendUint64(b, s.Inodes)
	b = binary.BigEndian.AppendUint64(b, s.NextClient)
	b = binary.BigEndian.AppendUint32(b, s.Version)
	b = binary.BigEndian.AppendUint64(b, s.Used)
	b = binary.BigEndian.AppendUint64(b, s.Limit)
	b = binary.BigEndian.AppendUint32(b, s.Losses)
	b = AppendNumbers(b, s.Logged, s.Inherited, s.Audited, s.AuditedEvent)
	if s.Admitted > 0 {
		b = AppendNumbers(b, s.Admitted)
	}
	return b
}

// CheckVersion refuses a cluster version that this program does not support. Its error is never
// content.ErrCorrupt, because such a volume must not be repaired.
func CheckVersion(version uint32) error {
	switch {
	case version > clusterversion.Newest:
		return fmt.Errorf("volume: the state has cluster version %d, but this program supports only up to %d: "+
			"install a newer release", version, clusterversion.Newest)
	case version < clusterversion.Oldest:
		return fmt.Errorf("volume: the state has cluster version %d, which is no longer supported: "+
			"open it with the build that wrote it", version)
	}
	return nil
}

// DecodeState is the inverse of State.Encode. It refuses unsupported cluster versions.
func DecodeState(record []byte) (State, error) {
	// The version is checked first, because the record of another release may have another size.
	if len(record) >= stateVersionAt+4 {
		if err := CheckVersion(binary.BigEndian.Uint32(record[stateVersionAt:])); err != nil {
			return State{}, err
		}
	}

	var admitted uint64
	if len(record) == MaxStateBytes {
		admitted = binary.BigEndian.Uint64(record[StateBytes:])
	}
	if len(record) != StateBytes && admitted == 0 {
		return State{}, fmt.Errorf("%w: state record of %d bytes", content.ErrCorrupt, len(record))
	}

	state := State{
		Applied:    binary.BigEndian.Uint64(record),
		LastTime:   int64(binary.BigEndian.Uint64(record[8:])),
		NextIno:    Ino(binary.BigEndian.Uint64(record[16:])),
		Inodes:     binary.BigEndian.Uint64(record[24:]),
		NextClient: binary.BigEndian.Uint64(record[32:]),
		Version:    binary.BigEndian.Uint32(record[stateVersionAt:]),
		Used:       binary.BigEndian.Uint64(record[44:]),
		Limit:      binary.BigEndian.Uint64(record[52:]),
		Losses:     binary.BigEndian.Uint32(record[60:]),
		Logged:     binary.BigEndian.Uint64(record[64:]),
		Admitted:   admitted,
	}
	ReadNumbers(record[72:StateBytes], &state.Inherited, &state.Audited, &state.AuditedEvent)
	return state, nil
}

// NumberKey returns a key made of a prefix byte and a number.
func NumberKey(prefix byte, n uint64) []byte {
	key := make([]byte, 1+8)
	key[0] = prefix
	binary.BigEndian.PutUint64(key[1:], n)
	return key
}

// KeyOf returns a key made of a prefix byte and numbers.
func KeyOf(prefix byte, numbers ...uint64) []byte {
	key := make([]byte, 0, 1+8*len(numbers))
	key = append(key, prefix)
	return AppendNumbers(key, numbers...)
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
	for _, number := range numbers {
		value, size := binary.Uvarint(b)
		if size <= 0 {
			return nil, false
		}
		*number = value
		b = b[size:]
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
	key := make([]byte, 1+8+8)
	key[0] = PrefixDirent
	binary.BigEndian.PutUint64(key[1:], uint64(dir))
	binary.BigEndian.PutUint64(key[9:], cookie)
	return key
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

	// The type's byte has one more flag, for a uvarint after those of the second flags. It is set
	// only from clusterversion.SharedDatasets on.
	inodeExportRoot = 128
)

// flagIf returns flag if set is true, and otherwise 0.
func flagIf(set bool, flag byte) byte { return Bit(set) * flag }

// recordFlags returns the two bytes of flags in the record of n.
func (n *Inode) recordFlags() (first, second byte) {
	first = flagIf(n.Inline, inodeInline) |
		flagIf(n.Interim, inodeInterim) |
		flagIf(n.HasVerifier, inodeVerifier) |
		flagIf(n.Former != "", inodeFormer) |
		flagIf(n.Xattrs.Had, inodeXattrs) |
		flagIf(n.QuietIndex != 0, inodeQuiet) |
		flagIf(n.Unwritten != 0, inodeUnwritten) |
		flagIf(n.Packed, inodePacked)

	second = flagIf(n.Dataset > RootIno, inodeDataset) |
		flagIf(n.Born != 0 || n.Written != 0, inodeBorn) |
		flagIf(n.Origin != 0, inodeOrigin) |
		flagIf(n.Mapped, inodeMapped) |
		flagIf(n.Remnant, inodeRemnant) |
		flagIf(n.Trimming, inodeTrimming) |
		flagIf(n.ACLBytes() > 0, inodeACLs) |
		flagIf(n.Serial != 0, inodeSerial)

	return first, second
}

// EncodeInode returns the record of an inode.
func EncodeInode(inode *Inode) []byte {
	variableBytes := int(inode.ACLBytes()) + len(inode.Former) + len(inode.Target)
	return AppendInode(make([]byte, 0, UsualInodeBytes+variableBytes), inode)
}

// UsualInodeBytes is enough for the record of most inodes.
const UsualInodeBytes = InodeFixedBytes + 40

// AppendInode is like EncodeInode, but appends to record.
func AppendInode(record []byte, inode *Inode) []byte {
	flags, secondFlags := inode.recordFlags()
	typeAndFlag := byte(inode.Type) | flagIf(inode.ExportRoot != 0, inodeExportRoot)
	record = append(record, inodeVersion, flags, typeAndFlag, secondFlags)
	for _, field := range [...]uint32{inode.Gen, inode.Mode, inode.Nlink, inode.UID, inode.GID} {
		record = binary.BigEndian.AppendUint32(record, field)
	}
	record = AppendNumbers(record,
		inode.Size, inode.Used, inode.Rdev,
		uint64(inode.Atime), uint64(inode.Mtime), uint64(inode.Ctime), uint64(inode.Btime),
		inode.Change, uint64(inode.Parent), inode.Entries)

	record = inode.appendOptional(record)
	record = inode.appendSharing(record, secondFlags)
	if inode.ExportRoot != 0 {
		record = AppendUvarints(record, uint64(inode.ExportRoot))
	}

	if secondFlags&inodeACLs != 0 {
		record = AppendUvarints(record, uint64(len(inode.ACL)), uint64(len(inode.DefaultACL)))
		record = append(record, inode.ACL...)
		record = append(record, inode.DefaultACL...)
	}
	if inode.Former != "" {
		record = AppendUvarints(record, uint64(len(inode.Former)))
		record = append(record, inode.Former...)
	}
	return append(record, inode.Target...)
}

// appendOptional appends the fields of eight bytes that the first flags of an inode record select.
func (n *Inode) appendOptional(record []byte) []byte {
	if n.HasVerifier {
		record = append(record, n.Verifier[:]...)
	}
	if n.Xattrs.Had {
		record = binary.BigEndian.AppendUint32(record, n.Xattrs.Bytes)
		record = binary.BigEndian.AppendUint32(record, n.Xattrs.List)
	}
	if n.QuietIndex != 0 {
		record = binary.BigEndian.AppendUint64(record, n.QuietIndex)
	}
	if n.Unwritten != 0 {
		record = binary.BigEndian.AppendUint64(record, n.Unwritten)
	}
	return record
}

// appendSharing appends the fields for datasets, snapshots and clones that the second flags select.
func (n *Inode) appendSharing(record []byte, secondFlags byte) []byte {
	if secondFlags&inodeDataset != 0 {
		record = AppendUvarints(record, uint64(n.Dataset))
	}
	if secondFlags&inodeBorn != 0 {
		record = AppendUvarints(record, n.Born, n.Written)
	}
	if secondFlags&inodeOrigin != 0 {
		record = AppendUvarints(record, uint64(n.Origin))
	}
	if secondFlags&inodeSerial != 0 {
		record = AppendUvarints(record, uint64(n.Serial))
	}
	if n.Mapped {
		record = AppendUvarints(record, n.Storage.Size, n.Storage.Blocks, n.Storage.Refs, n.Storage.Extra)
	}
	return record
}

// DecodeInode is the inverse of EncodeInode.
func DecodeInode(ino Ino, record []byte) (*Inode, error) {
	if len(record) < InodeFixedBytes || record[0] != inodeVersion {
		return nil, fmt.Errorf("%w: inode %d: record of %d bytes", content.ErrCorrupt, ino, len(record))
	}
	flags := record[1]
	secondFlags := record[3]

	inode := decodeFixedFields(ino, record)
	rest, err := inode.decodeOptional(flags, record[InodeFixedBytes:])
	if err != nil {
		return nil, err
	}
	rest, ok := inode.decodeSharing(secondFlags, rest)
	if ok && record[2]&inodeExportRoot != 0 {
		rest, ok = CutUvarints(rest, (*uint64)(&inode.ExportRoot))
	}
	if !ok {
		return nil, fmt.Errorf("%w: inode %d: the record is truncated", content.ErrCorrupt, ino)
	}

	if secondFlags&inodeACLs != 0 {
		if rest, ok = inode.decodeACLs(rest); !ok {
			return nil, fmt.Errorf("%w: inode %d: invalid ACL", content.ErrCorrupt, ino)
		}
	}
	if flags&inodeFormer != 0 {
		if rest, ok = inode.decodeFormer(rest); !ok {
			return nil, fmt.Errorf("%w: inode %d: invalid handles of the old server", content.ErrCorrupt, ino)
		}
	}

	inode.Target = string(rest)
	return inode, nil
}

// decodeFixedFields returns an inode with what the first InodeFixedBytes of its record hold.
func decodeFixedFields(ino Ino, record []byte) *Inode {
	const (
		firstU32 = 4
		firstU64 = firstU32 + 5*4
	)
	u32 := func(i int) uint32 { return binary.BigEndian.Uint32(record[firstU32+4*i:]) }
	u64 := func(i int) uint64 { return binary.BigEndian.Uint64(record[firstU64+8*i:]) }
	flags := record[1]

	return &Inode{
		Ino:  ino,
		Type: FileType(record[2] &^ inodeExportRoot),

		Gen:   u32(0),
		Mode:  u32(1),
		Nlink: u32(2),
		UID:   u32(3),
		GID:   u32(4),

		Size:    u64(0),
		Used:    u64(1),
		Rdev:    u64(2),
		Atime:   int64(u64(3)),
		Mtime:   int64(u64(4)),
		Ctime:   int64(u64(5)),
		Btime:   int64(u64(6)),
		Change:  u64(7),
		Parent:  Ino(u64(8)),
		Entries: u64(9),

		Inline:      flags&inodeInline != 0,
		Packed:      flags&inodePacked != 0,
		HasVerifier: flags&inodeVerifier != 0,
		Interim:     flags&inodeInterim != 0,
	}
}

// decodeOptional is the inverse of appendOptional, and returns what follows those fields.
func (n *Inode) decodeOptional(flags byte, rest []byte) ([]byte, error) {
	if flags&inodeVerifier != 0 {
		if len(rest) < 8 {
			return nil, fmt.Errorf("%w: inode %d: verifier is truncated", content.ErrCorrupt, n.Ino)
		}
		copy(n.Verifier[:], rest)
		rest = rest[8:]
	}

	if flags&inodeXattrs != 0 {
		if len(rest) < 8 {
			return nil, fmt.Errorf("%w: inode %d: extended attributes are truncated", content.ErrCorrupt, n.Ino)
		}
		n.Xattrs = XattrSummary{
			Had:   true,
			Bytes: binary.BigEndian.Uint32(rest),
			List:  binary.BigEndian.Uint32(rest[4:]),
		}
		rest = rest[8:]
	}

	if flags&inodeQuiet != 0 {
		if len(rest) < 8 {
			return nil, fmt.Errorf("%w: inode %d: the quiet index is truncated", content.ErrCorrupt, n.Ino)
		}
		n.QuietIndex = binary.BigEndian.Uint64(rest)
		rest = rest[8:]
	}

	if flags&inodeUnwritten != 0 {
		if len(rest) < 8 {
			return nil, fmt.Errorf("%w: inode %d: the number of unwritten blocks is truncated",
				content.ErrCorrupt, n.Ino)
		}
		n.Unwritten = binary.BigEndian.Uint64(rest)
		rest = rest[8:]
	}
	return rest, nil
}

// decodeSharing is the inverse of appendSharing, and returns what follows those fields.
func (n *Inode) decodeSharing(secondFlags byte, encoded []byte) (rest []byte, ok bool) {
	// The record leaves out the dataset if it is that of the volume's root.
	n.Dataset = RootIno
	n.Mapped = secondFlags&inodeMapped != 0
	n.Remnant = secondFlags&inodeRemnant != 0
	n.Trimming = secondFlags&inodeTrimming != 0

	rest = encoded
	if secondFlags&inodeDataset != 0 {
		if rest, ok = CutUvarints(rest, (*uint64)(&n.Dataset)); !ok {
			return nil, false
		}
	}
	if secondFlags&inodeBorn != 0 {
		if rest, ok = CutUvarints(rest, &n.Born, &n.Written); !ok {
			return nil, false
		}
	}

	if secondFlags&inodeOrigin != 0 {
		if rest, ok = CutUvarints(rest, (*uint64)(&n.Origin)); !ok {
			return nil, false
		}
	}
	if secondFlags&inodeSerial != 0 {
		if rest, ok = CutUvarints(rest, (*uint64)(&n.Serial)); !ok {
			return nil, false
		}
	}

	if n.Mapped {
		return CutUvarints(rest, &n.Storage.Size, &n.Storage.Blocks, &n.Storage.Refs, &n.Storage.Extra)
	}
	return rest, true
}

// decodeACLs decodes and checks the ACLs of an inode record.
func (n *Inode) decodeACLs(encoded []byte) (rest []byte, ok bool) {
	var accessBytes, defaultBytes uint64
	rest, ok = CutUvarints(encoded, &accessBytes, &defaultBytes)
	if !ok || max(accessBytes, defaultBytes) > acl.MaxBytes || accessBytes+defaultBytes > uint64(len(rest)) {
		return nil, false
	}

	n.ACL = acl.ACL(rest[:accessBytes])
	n.DefaultACL = acl.ACL(rest[accessBytes:][:defaultBytes])
	return rest[accessBytes+defaultBytes:], n.validACLs()
}

// decodeFormer decodes and checks the Former of an inode record, which must not be empty.
func (n *Inode) decodeFormer(encoded []byte) (rest []byte, ok bool) {
	var size uint64
	rest, ok = CutUvarints(encoded, &size)
	if !ok || size == 0 || size > uint64(len(rest)) {
		return nil, false
	}

	n.Former = Former(rest[:size])
	return rest[size:], n.Former.Valid()
}

// Dirent is a stored directory entry. Names with the same hash are numbered by ordinal. If the
// entry at ordinal 0 is removed while others remain, a tombstone takes its place.
type Dirent struct {
	Ino  Ino // 0: tombstone
	Typ  FileType
	More bool // ordinal 0 only: entries with the same hash exist at higher ordinals
	Name string
	Born uint64 // see Inode.Born
}

// IsTombstone reports whether the record names no file, and only leads to the higher ordinals.
func (d *Dirent) IsTombstone() bool { return d.Ino == 0 }

// The flags of a directory entry.
const (
	direntMore = 1
	direntBorn = 2 // a uvarint precedes the name
)

// direntFixedBytes is the size of what starts every entry's record: inode u64, type u8, flags u8.
const direntFixedBytes = 10

// Encode returns the record of the entry.
func (d *Dirent) Encode() []byte {
	flags := flagIf(d.More, direntMore) | flagIf(d.Born != 0, direntBorn)

	record := make([]byte, 0, direntFixedBytes+binary.MaxVarintLen64+len(d.Name))
	record = binary.BigEndian.AppendUint64(record, uint64(d.Ino))
	record = append(record, byte(d.Typ), flags)
	if d.Born != 0 {
		record = AppendUvarints(record, d.Born)
	}
	return append(record, d.Name...)
}

// DecodeDirent is the inverse of Dirent.Encode.
func DecodeDirent(record []byte) (Dirent, error) {
	if len(record) < direntFixedBytes {
		return Dirent{}, corruptDirent(record)
	}

	flags := record[9]
	dirent := Dirent{Ino: Ino(binary.BigEndian.Uint64(record)), Typ: FileType(record[8]), More: flags&direntMore != 0}

	rest := record[direntFixedBytes:]
	if flags&direntBorn != 0 {
		var ok bool
		if rest, ok = CutUvarints(rest, &dirent.Born); !ok {
			return Dirent{}, corruptDirent(record)
		}
	}
	dirent.Name = string(rest)
	return dirent, nil
}

func corruptDirent(record []byte) error {
	return fmt.Errorf("%w: directory entry of %d bytes", content.ErrCorrupt, len(record))
}

// LoadInode returns the stored inode, or nil if there is none.
func LoadInode(s store.Store, ino Ino) (*Inode, error) {
	record, err := Get(s, InodeKey(ino))
	if record == nil || err != nil {
		return nil, err
	}
	return DecodeInode(ino, record)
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
	value, err := s.Get(key)
	if errors.Is(err, store.ErrNotFound) {
		return nil, nil
	}
	return value, err
}
