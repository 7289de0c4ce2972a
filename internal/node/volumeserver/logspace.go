package volumeserver

import (
	"holdfast/internal/node/capacity"
	"holdfast/internal/storage/wal"
)

// firstSegmentBytes is the size of a log's first two segments, unless the regular segment size is
// smaller. It determines how much space an empty volume uses. A segment must hold the largest
// entry, which is slightly more than 1 MiB.
const firstSegmentBytes = 8 << 20

// EmptyLogBytes returns the disk space that the log of a new replica uses.
func EmptyLogBytes(segmentBytes int64) int64 { return 2 * min(firstSegmentBytes, segmentBytes) }

// copyLog is this replica's log, which shares the disk with the logs of other volumes.
type copyLog struct{ *instance }

// Stats implements capacity.CopyLog.
func (l copyLog) Stats() wal.Stats { return l.wal.Stats() }

// Limit implements capacity.CopyLog.
func (l copyLog) Limit(bytes int64) {
	l.replica.LimitLog(bytes)
	if err := l.wal.LimitBytes(bytes); err != nil {
		l.log.Warn("failed to remove unneeded log segments", "err", err)
	}
}

// Tidy implements capacity.CopyLog.
func (l copyLog) Tidy() { l.replica.RequestCheckpoint() }

// CompactLog immediately drops everything that this replica's log can spare. It is called when the
// disk is full.
func (s *Server) CompactLog() { capacity.CompactLog(copyLog{s.instance}) }
