package volumeserver

import (
	"fmt"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/admin/api"
	"holdfast/internal/raft/replica"
	"holdfast/internal/volume"
)

// LastCopy describes this copy as the last one that there is.
func (s *Server) LastCopy() api.LastCopy {
	st := s.replica.Status()
	c := api.LastCopy{Volume: s.name, Group: s.number, Node: s.node.Name, ID: s.node.Number, Index: s.wal.LastIndex()}
	var err error
	if c.Term, err = s.wal.Term(c.Index); err != nil {
		c.Problem = fmt.Sprintf("the end of its log cannot be read: %v", err)
	}
	c.Until = s.CompleteUntil()
	switch {
	case st.Role == replica.RoleBlank:
		c.Problem = "its files are gone"
	case !s.volume.Valid() || st.NeedsSnapshot || st.Installing:
		c.Problem = "it was being made anew when the others were lost, and is not whole"
	}
	// In a pair the other node may have gone on alone, and this one would not know.
	if c.Problem != "" || s.host.State().IsPair() {
		return c
	}
	if c.Whole, err = replica.HasAll(&st, s.wal, s.opened); err != nil {
		s.log.Warn("it is not known whether this copy has all that was acknowledged", "err", err)
	}
	return c
}

// CompleteUntil returns the time that the leader gave to the newest entry of this copy's log. What
// was acknowledged before that was in the log before it.
func (s *Server) CompleteUntil() time.Time { return CompleteUntil(s.wal) }

// CompleteUntil returns the time that the leader gave to the newest entry of a log.
func CompleteUntil(log replica.LogReader) time.Time {
	const look = 64 // entries without a time, such as those that begin a term, are few
	last := log.LastIndex()
	for i := last; i >= log.FirstIndex() && i > 0 && last-i < look; i-- {
		entries, err := log.Entries(i, i+1, 1)
		if err != nil || len(entries) == 0 {
			break
		}
		var e volume.Entry
		if entries[0].Type == raftpb.EntryNormal && volume.DecodeEntry(entries[0].Data, &e) == nil && e.Time != 0 {
			return time.Unix(0, e.Time)
		}
	}
	return time.Time{}
}
