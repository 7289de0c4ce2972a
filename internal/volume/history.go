package volume

import (
	"encoding/binary"
	"fmt"

	"holdfast/internal/storage/store"
)

// restoring is the beginning of a new life: the entries from backup+1 to restored-1 are of a former
// one, and what a client or a backup knows of them is not of this volume's history.
type restoring struct {
	backup   uint64 // the last entry that the state has of the former life
	restored uint64 // the first index afterwards
}

// loadHistory returns the beginnings that the state stems from, oldest first.
func loadHistory(s store.Store) ([]restoring, error) {
	b, err := get(s, keyHistory)
	if err != nil {
		return nil, err
	}
	if len(b)%16 != 0 {
		return nil, fmt.Errorf("%w: history of %d bytes", errCorrupt, len(b))
	}
	var all []restoring
	for ; len(b) > 0; b = b[16:] {
		all = append(all, restoring{backup: binary.BigEndian.Uint64(b), restored: binary.BigEndian.Uint64(b[8:])})
	}
	return all, nil
}

// lifeBits is how many changes a second may have, as a power of two: far more than any machine can
// write, also where one entry of the log makes several.
const lifeBits = 24

// restoredIndex returns the index at which a volume goes on that begins a new life at now
// (nanoseconds since the epoch) with what it had at applied. Change attributes are taken from the
// index, and clients remember those of the former life, of which nobody may know how far it got; so
// the index becomes one that no log can have reached until now, or is far from applied if the clock
// is wrong.
func restoredIndex(applied uint64, now int64) uint64 {
	return max(uint64(max(now, 0))/1e9, applied>>lifeBits+2) << lifeBits
}

// randomGeneration returns the generation of an inode that is made with the entry's random number:
// it cannot be guessed, is never 0, and differs for each inode of one entry.
func randomGeneration(random uint64, ino Ino) uint32 {
	x := random + uint64(ino)*0x9e3779b97f4a7c15 // the finalizer of SplitMix64 follows
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return max(uint32((x^x>>31)>>32), 1)
}
