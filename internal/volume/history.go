package volume

import (
	"encoding/binary"
	"fmt"

	"holdfast/internal/storage/store"
)

// epochStart records the start of a new epoch. The indexes from backup+1 to restored-1 are not part
// of this volume's history. If a client or a backup has seen entries with those indexes, they came
// from an earlier epoch and were lost.
type epochStart struct {
	backup   uint64 // the last entry of the previous epoch that the state includes
	restored uint64 // the first index of the new epoch
}

// loadHistory returns the start of each recorded epoch, oldest first.
func loadHistory(s store.Store) ([]epochStart, error) {
	b, err := get(s, keyHistory)
	if err != nil {
		return nil, err
	}
	if len(b)%16 != 0 {
		return nil, fmt.Errorf("%w: history of %d bytes", errCorrupt, len(b))
	}
	var all []epochStart
	for ; len(b) > 0; b = b[16:] {
		all = append(all, epochStart{backup: binary.BigEndian.Uint64(b), restored: binary.BigEndian.Uint64(b[8:])})
	}
	return all, nil
}

// epochBits is log2 of the number of log indexes that restoredIndex reserves per second. That is
// far more than any machine can use, even if one log entry makes several changes.
const epochBits = 24

// restoredIndex returns the first index of a new epoch, given the applied index and the time in
// Unix nanoseconds. The result must exceed every index of the previous epoch, because change
// attributes are derived from the index and clients remember the old values. That epoch's last
// index may be unknown, so the result is an index that no log can have reached by now. In case the
// clock is wrong, it is also far beyond applied.
func restoredIndex(applied uint64, now int64) uint64 {
	return max(uint64(max(now, 0))/1e9, applied>>epochBits+2) << epochBits
}

// randomGeneration derives an inode's generation from the entry's random number. It is
// unpredictable, never 0, and differs for each inode of an entry.
func randomGeneration(random uint64, ino Ino) uint32 {
	x := random + uint64(ino)*0x9e3779b97f4a7c15 // the finalizer of SplitMix64 follows
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return max(uint32((x^x>>31)>>32), 1)
}
