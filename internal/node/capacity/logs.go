package capacity

import "holdfast/internal/storage/wal"

// The logs of all replicas share the disk. Each log can retain up to 1 GiB for members that are
// down, most of its share for members that are catching up, and more between two checkpoints. The
// total must fit in the space that the reserves leave.

// logHeadroom sets the compaction threshold: a log is compacted when less than 1/logHeadroom of its
// share is left.
const logHeadroom = 4

// CopyLog is the part of a replica's log interface that concerns disk space.
type CopyLog interface {
	Stats() wal.Stats
	// Limit sets how many bytes of the disk the log should use.
	Limit(bytes int64)
	// Tidy asks the log to drop unneeded entries soon.
	Tidy()
}

// LimitLog gives a log its share of the disk. all describes every log on the disk, and reserve is
// the space that the log's volume leaves free.
func (d *Disk) LimitLog(l CopyLog, all []wal.Stats, reserve int64) {
	free, _, err := d.Space()
	if err != nil || len(all) == 0 { // the log is being opened
		return
	}
	s := l.Stats()
	share := max(logShare(int64(free), all, reserve), wal.MinSegments*s.SpareBytes)
	l.Limit(share)
	if s.SegmentBytes+s.PackBytes > share-share/logHeadroom {
		l.Tidy()
	}
}

// logShare returns how many bytes each log may use. It adds the logs' current size to the free
// space, subtracts half of the reserve, and divides the result equally among the logs.
func logShare(free int64, all []wal.Stats, reserve int64) int64 {
	for _, l := range all {
		free += l.DiskBytes()
	}
	return (free - reserve/2) / int64(len(all))
}

// CompactLog immediately drops everything that a log can spare. It is called when the disk is full.
func CompactLog(l CopyLog) {
	l.Limit(wal.MinSegments * l.Stats().SpareBytes)
	l.Tidy()
}
