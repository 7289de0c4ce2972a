package core

import (
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/transport"
)

// TestSuccession checks that a new leader knows when and why its predecessor stopped serving,
// although each member has its own clock.
func TestSuccession(t *testing.T) {
	for _, tt := range []struct {
		name string
		fail func(group *sim, leader *simNode)
		note string
	}{
		{"crash", func(_ *sim, leader *simNode) { leader.crash() }, ""},
		{"transfer", func(group *sim, leader *simNode) {
			if _, err := leader.core.TransferLeader(leader.clock(), 0, "why"); err != nil {
				group.t.Fatal(err)
			}
			leader.flush()
		}, "why"},
		{"the majority restarts", func(group *sim, leader *simNode) {
			for _, node := range group.nodes {
				if node != leader {
					node.crash()
				}
			}
			group.run(3 * time.Second)
			for _, node := range group.nodes {
				if node != leader {
					node.start()
				}
			}
		}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for seed := range uint64(20) {
				group := calm(t, seed, 3)
				group.run(200 * time.Millisecond)

				leader := group.leader()
				began := group.now
				term := leader.core.Term()
				tt.fail(group, leader)
				if !group.until(20*time.Second, func() bool {
					return group.hasLeader() && group.leader().core.Term() > term
				}) {
					t.Fatal("no member took over")
				}

				node := group.leader()
				got := time.Duration(float64(node.clock()-node.succession.LastServed) / node.rate)
				want := time.Duration(group.now - began)
				facts := node.succession
				rightCause := facts.From == transport.MemberID(leader.id) && facts.Note == tt.note &&
					facts.HandedOver == (tt.note != "")
				if !rightCause || (got-want).Abs() > 60*time.Millisecond+want/16 {
					t.Errorf("seed %d: got an outage of %v with %+v, want about %v, from node %d, with the note %q",
						seed, got, facts, want, leader.id, tt.note)
				}
			}
		})
	}
}

// TestSuccessionAfterRestart checks that a leader that is elected again after a restart does not
// take itself for one that has merely lost contact with the others.
func TestSuccessionAfterRestart(t *testing.T) {
	reelections := 0
	for seed := range uint64(20) {
		group := calm(t, seed, 2)
		group.run(200 * time.Millisecond)

		former := group.leader()
		for _, node := range group.nodes {
			node.core.SetLowPriority(node != former)
		}

		former.crash()
		group.run(10 * time.Second)
		former.start()
		if !group.until(20*time.Second, group.hasLeader) {
			t.Fatal("no member took over")
		}

		reelected := group.leader() == former
		if facts := group.leader().succession; facts.From != 0 && facts.Restarted != reelected {
			t.Errorf("seed %d: got %+v, want Restarted = %t", seed, facts, reelected)
		} else if facts.Restarted {
			reelections++
		}
	}

	if reelections == 0 {
		t.Error("the former leader never succeeded itself, want at least one such seed")
	}
}

func FuzzTestimony(f *testing.F) {
	f.Add(testimony{Succession{From: 1, LastServed: 5, Campaigned: 7, Gone: true, Note: "why"}, 2, 3}.append(nil, 10))
	f.Fuzz(func(t *testing.T, b []byte) {
		const now = 1 << 61
		got, ok := decodeTestimony(b, now)
		if again, _ := decodeTestimony(got.append(nil, now), now); ok && (again != got || got.LastServed > now) {
			t.Errorf("%+v became %+v, want it unchanged and not in the future", got, again)
		}
	})
}

// TestLateHeartbeat checks that a follower that was frozen does not take an old heartbeat for a
// sign of life.
func TestLateHeartbeat(t *testing.T) {
	s := succession{member: &member{}, term: 1}
	beats := []struct{ sent, received time.Duration }{
		{sent: time.Hour, received: time.Second},
		{sent: time.Hour + 16*time.Millisecond, received: time.Minute},
	}
	for _, beat := range beats {
		s.now = int64(beat.received)
		s.heard(&raftpb.Message{
			Type:    raftpb.MsgHeartbeat,
			Term:    1,
			Context: heartbeat{sentAt: int64(beat.sent)}.encode(),
		})
	}

	if got := time.Duration(s.facts.LastServed); got != 1017*time.Millisecond {
		t.Errorf("the leader last served at %v, want 1.017s", got)
	}
}
