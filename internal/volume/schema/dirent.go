package schema

import (
	"encoding/binary"
	"hash/fnv"
	"strings"

	"holdfast/internal/wire/nfsstatus"
)

// A directory entry's cookie is hash<<8 | ordinal, where hash is 55 bits of the name's hash and
// ordinal distinguishes names with the same hash. Entries are stored in cookie order, so a cookie
// is a position that other changes to the directory do not move. Ordinal 0 remains as a tombstone
// while higher ordinals exist, so a single Get shows whether a name can exist.
const (
	ordinalBits = 8
	MaxOrdinal  = 1<<ordinalBits - 1
	// FirstCookie is the lowest cookie of an entry. Lower values are available for "." and "..".
	FirstCookie = 2 << ordinalBits
	EndCookie   = 1 << 63
	lastHash    = 1<<(63-ordinalBits) - 1
)

// HashName is FNV-1a with the finalizer of MurmurHash3, as FNV's high bits mix badly. It is part of
// the disk format.
func HashName(name string) uint64 {
	hasher := fnv.New64a()
	hasher.Write([]byte(name))
	hash := hasher.Sum64()

	hash ^= hash >> 33
	hash *= 0xff51afd7ed558ccd
	hash ^= hash >> 33
	hash *= 0xc4ceb9fe1a85ec53
	return hash ^ (hash >> 33)
}

// CookieOfHash returns the lowest cookie for the hash of a name.
func CookieOfHash(hash uint64) uint64 { return max((hash&lastHash)<<ordinalBits, FirstCookie) }

// CookieOfKey returns the cookie in a DirentKey.
func CookieOfKey(key []byte) uint64 {
	const cookieOffset = 1 + 8 // after the prefix and the directory
	return binary.BigEndian.Uint64(key[cookieOffset:])
}

// InoOfKey returns the inode number that follows the prefix of a key.
func InoOfKey(key []byte) Ino { return Ino(binary.BigEndian.Uint64(key[1:])) }

// DirEntry is one entry of a directory listing.
type DirEntry struct {
	Name   string
	Ino    Ino
	Gen    uint32 // the second argument for Tx.Inode
	Type   FileType
	Cookie uint64 // >= 512 and < 1<<63; stable while the entry exists, and the same on every replica
}

// CheckName rejects invalid entry names. It accepts "." and "..".
func CheckName(name string) nfsstatus.Status {
	switch {
	case len(name) > MaxNameBytes:
		return nfsstatus.ErrNameTooLong
	case name == "" || strings.ContainsAny(name, "/\x00"):
		return nfsstatus.ErrInval
	}
	return nfsstatus.OK
}

// IsDots reports whether name is "." or "..".
func IsDots(name string) bool { return name == "." || name == ".." }

// DirentID identifies a directory entry.
type DirentID struct {
	Dir    Ino
	Cookie uint64
}
