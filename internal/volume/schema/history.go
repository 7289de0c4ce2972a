package schema

import (
	"encoding/binary"
	"fmt"
	"slices"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
)

// EpochStart records the start of a new epoch. The indexes from Backup+1 to Restored-1 are not part
// of this volume's history. If a client or a backup has seen entries with those indexes, they came
// from an earlier epoch and were lost.
type EpochStart struct {
	Backup   uint64 // the last entry of the previous epoch that the state includes
	Restored uint64 // the first index of the new epoch
}

// LoadHistory returns the start of each recorded epoch, oldest first.
func LoadHistory(s store.Store) ([]EpochStart, error) {
	const startBytes = 2 * 8

	record, err := Get(s, KeyHistory)
	if err != nil {
		return nil, err
	}
	if len(record)%startBytes != 0 {
		return nil, fmt.Errorf("%w: history of %d bytes", content.ErrCorrupt, len(record))
	}

	var all []EpochStart
	for start := range slices.Chunk(record, startBytes) {
		all = append(all, EpochStart{
			Backup:   binary.BigEndian.Uint64(start),
			Restored: binary.BigEndian.Uint64(start[8:]),
		})
	}
	return all, nil
}

// RandomGeneration derives an inode's generation from the entry's random number. It is
// unpredictable, never 0, and differs for each inode of an entry.
func RandomGeneration(random uint64, ino Ino) uint32 {
	// This is SplitMix64, with random as its seed and ino as the position in its sequence.
	x := random + uint64(ino)*0x9e3779b97f4a7c15
	x = (x ^ (x >> 30)) * 0xbf58476d1ce4e5b9
	x = (x ^ (x >> 27)) * 0x94d049bb133111eb
	x ^= x >> 31

	return max(uint32(x>>32), 1)
}
