package volumeserver

import (
	"fmt"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/client/api"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/volume"
)

// Completeness describes this replica as a candidate for recovery, assuming that it is the last
// one left.
func (s *Server) Completeness() api.LastCopy {
	raft := s.replica.Status()
	candidate := api.LastCopy{
		Volume: s.name,
		Group:  s.number,
		Node:   s.node.Name,
		ID:     s.node.Number,
		Index:  s.wal.LastIndex(),
	}

	var err error
	candidate.Term, err = s.wal.Term(candidate.Index)
	if err != nil {
		candidate.Problem = fmt.Sprintf("the end of its log cannot be read: %v", err)
	}
	candidate.Until = CompleteUntil(s.wal, s.volume)
	data := s.healer.Status()
	candidate.MissingBytes = data.Missing
	candidate.Damaged = s.damage.marked() || len(data.Lost) > 0

	switch {
	case raft.Role == core.RoleBlank:
		candidate.Problem = "its files are gone"
	case !s.volume.Valid() || raft.NeedsSnapshot || raft.Installing:
		candidate.Problem = "it was being rebuilt when the other copies were lost, and is incomplete"
	}

	// In a pair, the other node may have continued alone without this node's knowledge.
	if candidate.Problem != "" || s.host.State().IsPair() {
		return candidate
	}
	candidate.Complete, err = core.HasAllAcknowledged(&raft, s.wal, s.openedTerm)
	if err != nil {
		s.log.Warn("failed to determine whether this copy has all acknowledged writes", "err", err)
	}
	return candidate
}

// CompleteUntil returns the leader's timestamp on a replica's newest entry, or the zero time if it
// is not known. Every write acknowledged before that time precedes that entry.
func CompleteUntil(log durable.LogReader, vol *volume.Volume) time.Time {
	if until := newestTimestamp(log); !until.IsZero() {
		return until
	}

	// The log is empty after a snapshot was installed, and once an idle replica has dropped it.
	return vol.Completeness().Until
}

// newestTimestamp returns the leader's timestamp on the newest entry in a log, or the zero time.
func newestTimestamp(log durable.LogReader) time.Time {
	// Almost every entry has a timestamp. The first entry of a term is one exception.
	const maxEntries = 64

	last := log.LastIndex()
	for i := last; i >= log.FirstIndex() && i > 0 && last-i < maxEntries; i-- {
		entries, err := log.Entries(i, i+1, 1 /* maxBytes */) // at least one entry is returned
		if err != nil || len(entries) == 0 {
			break
		}

		if entries[0].Type != raftpb.EntryNormal {
			continue
		}
		var entry volume.Entry
		if err := volume.DecodeEntry(entries[0].Data, &entry); err != nil {
			continue
		}

		// Acknowledged writes may be missing before an EntryLoss, so its time proves nothing.
		if entry.Time != 0 && entry.Kind != volume.EntryLoss {
			return time.Unix(0, entry.Time)
		}
	}
	return time.Time{}
}
