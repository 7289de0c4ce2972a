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
		first, second, _ := pair(t)
		reach(t, first, second, beat)
		drain(second.received)

		const many = 100
		groups := make([]*Group, many)
		for i := range groups {
			groups[i] = first.Join(uint64(10+i), 1, first)
			second.Join(uint64(10+i), 2, second)
		}

		send := func() {
			for _, g := range groups {
				g.Send([]raftpb.Message{beat})
			}
			l := first.peer(2).control
			l.mu.Lock()
			defer l.mu.Unlock()
			if len(l.queue) != many {
				t.Errorf("%d heartbeats of %d wait for the others, want all", len(l.queue), many)
			}
		}
		receive := func() {
			for range groups {
				if msg := <-second.received; msg.Type != raftpb.MsgHeartbeat {
					t.Fatalf("received %v, want MsgHeartbeat", msg.Type)
				}
			}
		}

		first.Together(send)
		receive()

		first.Together(func() { // a call that never returns
			first.Together(send)
			receive()

			send()
			vote := beat
			vote.Type = raftpb.MsgVote
			first.group.Send([]raftpb.Message{vote})
			receive()
			if msg := <-second.received; msg.Type != raftpb.MsgVote {
				t.Errorf("received %v, want MsgVote", msg.Type)
			}
		})
	})
}
