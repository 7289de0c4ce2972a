package volumeserver

import (
	"holdfast/internal/node/capacity"
	"holdfast/internal/storage/wal"
)

// firstSegmentBytes is the size of the first two segments of a log, if the others are larger: an
// empty volume takes that. An entry holds up to a little more than 1 MiB.
const firstSegmentBytes = 8 << 20

// EmptyLogBytes returns what the log of a new copy takes of the disk.
func EmptyLogBytes(segmentBytes int64) int64 { return 2 * min(firstSegmentBytes, segmentBytes) }

// copyLog is this copy's log, which shares the disk with those of others.
type copyLog struct{ s *Server }

// Stats implements capacity.CopyLog.
func (l copyLog) Stats() wal.Stats { return l.s.wal.Stats() }

// Limit implements capacity.CopyLog.
func (l copyLog) Limit(bytes int64) {
	l.s.replica.LimitLog(bytes)
	if err := l.s.wal.LimitBytes(bytes); err != nil {
		l.s.log.Warn("segments that the log does not need cannot be removed", "err", err)
	}
}

// Tidy implements capacity.CopyLog.
func (l copyLog) Tidy() { l.s.replica.Tidy() }

// TidyLog drops what this copy's log can spare at once: the disk is full.
func (s *Server) TidyLog() { capacity.TidyLog(copyLog{s}) }
