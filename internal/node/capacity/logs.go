package capacity

import "holdfast/internal/storage/wal"

// The logs of all copies share the disk. Each alone keeps up to 1 GiB for members that are away,
// and as much between two checkpoints; together that must fit into what the reserves leave.

const (
	// logSegments is how many segments a log may take at least.
	logSegments = 4
	// logTidy: a log that takes more than 1/logTidy less than its share is to drop what it can.
	logTidy = 4
)

// CopyLog is the log of a copy, as far as it takes room.
type CopyLog interface {
	Stats() wal.Stats
	// Limit sets how much of the disk it should take.
	Limit(bytes int64)
	// Tidy has it drop soon what is not needed.
	Tidy()
}

// LimitLog gives a log its share of the disk. all are those that share it, and reserve is what the
// log's volume leaves free.
func (d *Disk) LimitLog(l CopyLog, all []wal.Stats, reserve int64) {
	free, _, err := d.Space()
	if err != nil || len(all) == 0 { // it is being opened
		return
	}
	share := logShare(int64(free), all, reserve)
	l.Limit(share)
	if l.Stats().SegmentBytes > share-share/logTidy {
		l.Tidy()
	}
}

// logShare returns how many bytes each log may take: an equal part of what they have and what is
// free, half of the reserve excepted.
func logShare(free int64, all []wal.Stats, reserve int64) int64 {
	var segment int64
	for _, l := range all {
		free += l.DiskBytes()
		segment = max(segment, l.SpareBytes)
	}
	return max((free-reserve/2)/int64(len(all)), logSegments*segment)
}

// TidyLog drops what a log can spare at once: the disk is full.
func TidyLog(l CopyLog) {
	l.Limit(logSegments * l.Stats().SpareBytes)
	l.Tidy()
}
