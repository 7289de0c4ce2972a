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
		fail func(s *sim, l *simNode)
		note string
	}{
		{"crash", func(_ *sim, l *simNode) { l.crash() }, ""},
		{"transfer", func(s *sim, l *simNode) {
			if _, err := l.core.TransferLeader(l.clock(), 0, "why"); err != nil {
				s.t.Fatal(err)
			}
			l.flush()
		}, "why"},
		{"the majority restarts", func(s *sim, l *simNode) {
			for _, n := range s.nodes {
				if n != l {
					n.crash()
				}
			}
			s.run(3 * time.Second)
			for _, n := range s.nodes {
				if n != l {
					n.start()
				}
			}
		}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for seed := range uint64(20) {
				s := calm(t, seed, 3)
				s.run(200 * time.Millisecond)
				l, began := s.leader(), s.now
				term := l.core.Term()
				tt.fail(s, l)
				if !s.until(20*time.Second, func() bool { n := s.leader(); return n != nil && n.core.Term() > term }) {
					t.Fatal("no member took over")
				}
				n := s.leader()
				got := time.Duration(float64(n.clock()-n.succession.LastServed) / n.rate)
				want := time.Duration(s.now - began)
				if f := n.succession; f.From != transport.MemberID(l.id) || f.Note != tt.note || f.HandedOver != (tt.note != "") || (got-want).Abs() > 60*time.Millisecond+want/16 {
					t.Errorf("seed %d: an outage of %v is known as %v: %+v", seed, want, got, f)
				}
			}
		})
	}
}

func FuzzTestimony(f *testing.F) {
	f.Add(testimony{Succession{From: 1, LastServed: 5, Campaigned: 7, Gone: true, Note: "why"}, 2, 3}.append(nil, 10))
	f.Fuzz(func(t *testing.T, b []byte) {
		const now = 1 << 61
		got, ok := decodeTestimony(b, now)
		if again, _ := decodeTestimony(got.append(nil, now), now); ok && (again != got || got.LastServed > now) {
			t.Errorf("%+v became %+v", got, again)
		}
	})
}

// TestLateHeartbeat checks that a follower that was frozen does not take an old heartbeat for a
// sign of life.
func TestLateHeartbeat(t *testing.T) {
	s := succession{member: &member{}, term: 1}
	for _, beat := range []struct{ sent, received time.Duration }{{time.Hour, time.Second}, {time.Hour + 16*time.Millisecond, time.Minute}} {
		s.now = int64(beat.received)
		s.heard(&raftpb.Message{Type: raftpb.MsgHeartbeat, Term: 1, Context: heartbeat{sent: int64(beat.sent)}.encode()})
	}
	if got := time.Duration(s.facts.LastServed); got != 1017*time.Millisecond {
		t.Errorf("the leader last served at %v", got)
	}
}
