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
	st := s.replica.Status()
	c := api.LastCopy{Volume: s.name, Group: s.number, Node: s.node.Name, ID: s.node.Number, Index: s.wal.LastIndex()}
	var err error
	if c.Term, err = s.wal.Term(c.Index); err != nil {
		c.Problem = fmt.Sprintf("the end of its log cannot be read: %v", err)
	}
	c.Until, c.MissingBytes = s.CompleteUntil(), s.healer.Status().Missing
	switch {
	case st.Role == core.RoleBlank:
		c.Problem = "its files are gone"
	case !s.volume.Valid() || st.NeedsSnapshot || st.Installing:
		c.Problem = "it was being rebuilt when the other copies were lost, and is incomplete"
	}
	// In a pair, the other node may have continued alone without this node's knowledge.
	if c.Problem != "" || s.host.State().IsPair() {
		return c
	}
	if c.Complete, err = core.HasAll(&st, s.wal, s.openedTerm); err != nil {
		s.log.Warn("failed to determine whether this copy has all acknowledged writes", "err", err)
	}
	return c
}

// CompleteUntil returns the leader's timestamp on the newest entry in this replica's log. Every
// write acknowledged before that time precedes that entry in the log.
func (s *Server) CompleteUntil() time.Time { return CompleteUntil(s.wal) }

// CompleteUntil returns the leader's timestamp on the newest entry in a log.
func CompleteUntil(log durable.LogReader) time.Time {
	const look = 64 // almost every entry has a timestamp; the first entry of a term is one exception
	last := log.LastIndex()
	for i := last; i >= log.FirstIndex() && i > 0 && last-i < look; i-- {
		entries, err := log.Entries(i, i+1, 1)
		if err != nil || len(entries) == 0 {
			break
		}
		var e volume.Entry
		if entries[0].Type == raftpb.EntryNormal && volume.DecodeEntry(entries[0].Data, &e) == nil && e.Time != 0 && e.Kind != volume.EntryLoss {
			return time.Unix(0, e.Time)
		}
	}
	return time.Time{}
}
