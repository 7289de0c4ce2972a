package wal

import (
	"math"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/sys/unix"
)

// nowhere stands in for data that was not read yet. It is memory that cannot be accessed: who takes
// it for the data crashes, and stores nothing wrong. Without it Outline reads as Entries does.
var nowhere, _ = unix.Mmap(-1, 0, 8<<20, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANON)

func isOutlined(e raftpb.Entry) bool {
	return len(e.Data) > 0 && len(nowhere) > 0 && &e.Data[0] == &nowhere[0]
}

// IsOutline reports whether entries need Complete.
func IsOutline(entries []raftpb.Entry) bool { return slices.ContainsFunc(entries, isOutlined) }

// Outline is Entries for who must not wait for the disk. Of a normal entry that is not in memory,
// Data has the right length only, and must not be looked at; see Complete. Changes of membership,
// which are rare, are read. What is in memory is valid until it is released.
func (l *Log) Outline(lo, hi, maxBytes uint64) ([]raftpb.Entry, error) {
	entries, reads, err := l.plan(lo, hi, maxBytes, false)
	if err != nil {
		return nil, err
	}
	for _, r := range reads {
		for i, at := range r.locs {
			switch e := entries[r.at+i:][:1]; {
			case at.length == 0:
			case at.kind == raftpb.EntryNormal && int(at.length) <= len(nowhere):
				e[0].Data = nowhere[:at.length:at.length]
			default:
				one := segmentRead{seg: r.seg, locs: r.locs[i : i+1]}
				if err := one.into(e); err != nil {
					return nil, l.explain(r.seg, err)
				}
			}
		}
	}
	return entries, nil
}

// Complete returns consecutive entries with the data that Outline has left out. It does not change
// its argument. Its errors are those of Entries; ErrUnavailable also if one was replaced meanwhile.
func (l *Log) Complete(entries []raftpb.Entry) ([]raftpb.Entry, error) {
	first, last := slices.IndexFunc(entries, isOutlined), len(entries)-1
	if first < 0 {
		return entries, nil
	}
	for !isOutlined(entries[last]) {
		last--
	}
	l.wanted.Store(l.opts.SegmentBytes)
	read, err := l.Entries(entries[first].Index, entries[last].Index+1, math.MaxUint64)
	if err != nil {
		return nil, err
	}
	// Logs that have an entry of the same index and term are equal up to it (raft, section 5.3).
	if read[last-first].Term != entries[last].Term {
		return nil, ErrUnavailable
	}
	return slices.Concat(entries[:first], read, entries[last+1:]), nil
}
