package transport

import (
	"testing"
	"testing/synctest"

	"go.etcd.io/raft/v3/raftpb"
)

// TestBeatsLeaveTogether has many groups send heartbeats, which must be batched without delaying
// other messages.
func TestBeatsLeaveTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, _ := pair(t)
		reach(t, a, b, beat)
		drain(b.received)
		const many = 100
		groups := make([]*Group, many)
		for i := range groups {
			groups[i] = a.Join(uint64(10+i), 1, a)
			b.Join(uint64(10+i), 2, b)
		}
		send := func() {
			for _, g := range groups {
				g.Send([]raftpb.Message{beat})
			}
			l := a.peer(2).control
			l.mu.Lock()
			defer l.mu.Unlock()
			if len(l.queue) != many {
				t.Errorf("%d heartbeats of %d wait for the others", len(l.queue), many)
			}
		}
		receive := func() {
			for range groups {
				if m := <-b.received; m.Type != raftpb.MsgHeartbeat {
					t.Fatalf("%v came before a heartbeat", m.Type)
				}
			}
		}
		a.Together(send)
		receive()

		a.Together(func() { // a call that never returns
			a.Together(send)
			receive()

			send()
			vote := beat
			vote.Type = raftpb.MsgVote
			a.group.Send([]raftpb.Message{vote})
			receive()
			if m := <-b.received; m.Type != raftpb.MsgVote {
				t.Errorf("%v came in place of what could not wait", m.Type)
			}
		})
	})
}
