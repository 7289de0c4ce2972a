package core

import (
	"testing"
	"time"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/durable/durabletest"
)

func TestKeepFrom(t *testing.T) {
	s := calm(t, 1, 3)
	s.mustPropose()
	s.run(200 * time.Millisecond)
	leader := s.leader()
	laggard := leader.id%3 + 1
	s.cut[[2]uint64{leader.id, laggard}], s.cut[[2]uint64{laggard, leader.id}] = true, true
	for range 10 {
		s.mustPropose()
	}
	s.run(100 * time.Millisecond)
	c := leader.core
	next := c.rawNode.Status().Progress[laggard].Match + 1
	index := c.applied
	for _, tt := range []struct {
		name             string
		silent, sending  bool
		limit, hardLimit uint64
		want             uint64
	}{
		{"silent within the limit", true, false, next, next, next},
		{"silent beyond the limit", true, false, next + 1, next, index + 1},
		{"responding within the hard limit", false, false, next + 5, next, next},
		{"responding beyond the hard limit", false, false, next + 5, next + 1, index + 1},
		{"receiving within the hard limit", true, true, next + 5, next - 1, next},
		{"receiving beyond the hard limit", true, true, next + 5, next + 2, next + 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c.peer(laggard).lastSeen = c.now
			if tt.silent {
				c.peer(laggard).lastSeen -= int64(silentAfter)
			}
			clear(c.install.sends)
			if tt.sending {
				c.install.sends[laggard] = next - 1
			}
			if got := c.KeepFrom(index, tt.limit, tt.hardLimit); got != tt.want {
				t.Errorf("KeepFrom = %d, want %d", got, tt.want)
			}
		})
	}
}

// TestStartDuringInstallAfterTruncation restarts a member whose log has dropped more than its saved
// commit index covers, and whose state machine no longer knows what it had applied.
func TestStartDuringInstallAfterTruncation(t *testing.T) {
	s := calm(t, 1, 3)
	s.work(time.Second)
	n := s.nodes[s.leader().id%3]
	n.checkpoint()
	n.crash()
	n.log.State.Commit = n.log.FirstIndex() - 2
	n.meta.Saved.Installing = &durable.SnapshotMeta{Index: n.log.LastIndex(), Term: 1}
	n.sm = durabletest.NewToySM()
	s.settle()
}
