package wal

import (
	"math"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/sys/unix"
)

// placeholder stands in for data that has not been read yet. It is inaccessible memory, so code
// that mistakes it for the data crashes instead of storing wrong data. If it cannot be mapped,
// Outline reads from disk like Entries.
var placeholder, _ = unix.Mmap(-1, 0, 8<<20, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANON)

func isOutlined(e raftpb.Entry) bool {
	return len(e.Data) > 0 && len(placeholder) > 0 && &e.Data[0] == &placeholder[0]
}

// IsOutline reports whether entries need Complete.
func IsOutline(entries []raftpb.Entry) bool { return slices.ContainsFunc(entries, isOutlined) }

// Outline is like Entries, for callers that must not wait for the disk. If a normal entry is not in
// memory, its Data is a placeholder that has the right length but must not be accessed; Complete
// fills it in. Membership changes, which are rare, are still read from disk. Cached data remains
// valid until Release evicts it.
func (l *Log) Outline(lo, hi, maxBytes uint64) ([]raftpb.Entry, error) {
	entries, reads, err := l.plan(lo, hi, maxBytes, false)
	if err != nil {
		return nil, err
	}
	for _, r := range reads {
		for i, at := range r.locs {
			switch e := entries[r.at+i:][:1]; {
			case at.length == 0:
			case e[0].Type == raftpb.EntryNormal && at.size() <= int64(len(placeholder)):
				e[0].Data = placeholder[:at.size():at.size()]
			default:
				one := segmentRead{seg: r.seg, locs: r.locs[i : i+1]}
				if err := l.read(one, e); err != nil {
					return nil, err
				}
			}
		}
	}
	return entries, nil
}

// Complete returns entries with the placeholders from Outline replaced by the real data. The
// entries must be consecutive, and the argument is not modified. It returns the same errors as
// Entries, and ErrUnavailable if an entry has been replaced in the meantime.
func (l *Log) Complete(entries []raftpb.Entry) ([]raftpb.Entry, error) {
	first := slices.IndexFunc(entries, isOutlined)
	last := len(entries) - 1
	if first < 0 {
		return entries, nil
	}
	for !isOutlined(entries[last]) {
		last--
	}
	l.bufferedBytesLeft.Store(l.opts.SegmentBytes)
	read, err := l.Entries(entries[first].Index, entries[last].Index+1, math.MaxUint64)
	if err != nil {
		return nil, err
	}
	// Logs that contain an entry with the same index and term are identical up to that entry (Raft
	// paper, section 5.3).
	if read[last-first].Term != entries[last].Term {
		return nil, ErrUnavailable
	}
	return slices.Concat(entries[:first], read, entries[last+1:]), nil
}
