package core

import (
	"errors"
	"testing"
	"time"

	"holdfast/internal/raft/transport"
)

// hang makes the disks of nodes hang and triggers a write.
func (s *sim) hang(nodes ...*simNode) {
	for _, n := range nodes {
		n.hangs = true
	}
	s.propose()
}

// successorOf returns a leader other than n.
func (s *sim) successorOf(n *simNode) *simNode {
	if l := s.leader(); l != n {
		return l
	}
	return nil
}

// A leader with a hung disk sends heartbeats but answers no clients. Another member must take over,
// and no step of the takeover may wait for the disk.
func TestLeaderWhoseDiskHangsIsReplaced(t *testing.T) {
	for _, tt := range []struct {
		name    string
		members []uint64
	}{
		{"three", []uint64{1, 2, 3}}, {"five", []uint64{1, 2, 3, 4, 5}}, {"two and a witness", []uint64{1, 2, theWitness}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for seed := range uint64(20) {
				s := calmOf(t, seed, tt.members...)
				l := s.leader()
				s.hang(l)
				began := s.now
				if !s.until(5*time.Second, func() bool { return s.successorOf(l) != nil }) {
					t.Fatal("the leader whose disk hangs leads on")
				}
				if d := time.Duration(s.now - began); d > 1100*time.Millisecond {
					t.Errorf("another serves after %v", d)
				}
				if got := s.successorOf(l).succession; got.From != transport.MemberID(l.id) || !got.Resigned || got.DiskHungNS < int64(DefaultDiskTimeout) {
					t.Errorf("why it leads is not known: %+v", got)
				}
				s.mustPropose()
				l.hangs = false
				s.run(time.Second)
				if s.leader() == l {
					t.Error("leadership came back by itself")
				}
				s.mustPropose()
			}
		})
	}
}

// A new leader does not help if the other members cannot form a quorum alone, or if their disks are
// hung too.
func TestLeaderWhoseDiskHangsKeepsLeadership(t *testing.T) {
	for _, tt := range []struct {
		name           string
		members, hangs int
	}{{"a pair", 2, 1}, {"two of three", 3, 2}, {"all of three", 3, 3}} {
		t.Run(tt.name, func(t *testing.T) {
			s := calmOf(t, 1, []uint64{1, 2, 3}[:tt.members]...)
			l := s.leader()
			hang := []*simNode{l}
			for _, n := range s.nodes {
				if n != l && len(hang) < tt.hangs {
					hang = append(hang, n)
				}
			}
			s.hang(hang...)
			readies := s.stats.readies
			s.run(10 * time.Second)
			if _, err := l.core.Resign(l.clock(), 0, ""); !errors.Is(err, ErrNoSuccessor) {
				t.Errorf("Resign returns %v", err)
			}
			if s.leader() != l || s.stats.readies != readies {
				t.Errorf("leadership went around: %d new leaders", s.stats.readies-readies)
			}
			for _, n := range hang {
				n.hangs = false
			}
			s.mustPropose()
		})
	}
}

// A disk that is merely slow is no reason to transfer leadership.
func TestLeaderWithSlowDiskKeepsLeadership(t *testing.T) {
	s := calmOf(t, 1, 1, 2, 3)
	l := s.leader()
	l.slow = 400 * simMS
	for range 200 {
		s.propose()
		s.run(50 * time.Millisecond)
		if s.leader() != l {
			t.Fatal("another leads")
		}
	}
}

// The move and standby commands must work when the leader's disk hangs, both before the leader
// resigns automatically and while a transfer is already waiting.
func TestTransferDoesNotWaitForDisk(t *testing.T) {
	for _, hung := range []time.Duration{0, 600 * time.Millisecond} {
		s := calmOf(t, 2, 1, 2, 3)
		l := s.leader()
		s.hang(l)
		s.run(hung)
		to := l.id%3 + 1
		if _, err := l.core.TransferLeader(l.clock(), to, ""); err != nil {
			t.Fatal(err)
		}
		l.flush()
		began := s.now
		if !s.until(5*time.Second, func() bool { return s.successorOf(l) != nil }) || s.leader().id != to {
			t.Fatalf("%d does not lead", to)
		}
		if d := time.Duration(s.now - began); d > 550*time.Millisecond {
			t.Errorf("the transfer took %v", d)
		}
		s.mustPropose()
	}
}

// A fault that keeps every member from serving must not keep leadership circulating.
func TestResignationsAreLimited(t *testing.T) {
	s := calmOf(t, 3, 1, 2, 3)
	readies := s.stats.readies
	for range 2000 {
		if l := s.leader(); l != nil {
			if _, err := l.core.Resign(l.clock(), 0, ""); err != nil && !errors.Is(err, ErrNoSuccessor) && !errors.Is(err, ErrTransferring) {
				t.Fatal(err)
			}
			l.flush()
		}
		s.run(10 * time.Millisecond)
	}
	if n := s.stats.readies - readies; n < 4 || n > 10 {
		t.Errorf("%d leaders in 20 s", n)
	}
}

// calmOf returns a group of the given members, with a leader and all members in sync.
func calmOf(t *testing.T, seed uint64, members ...uint64) *sim {
	t.Helper()
	s := newSim(t, seed, 0)
	for _, id := range members {
		s.add(id).fresh = true
		s.first = append(s.first, id)
	}
	s.begin()
	if !s.until(5*time.Second, func() bool { return s.leader() != nil }) {
		t.Fatal("no member leads")
	}
	s.run(500 * time.Millisecond)
	return s
}

// A leader with a hung disk may be out of contact with a majority that its successor can reach.
func TestSuccessorReachesOthers(t *testing.T) {
	s := calmOf(t, 4, 1, 2, 3)
	l := s.leader()
	stray := l.id%3 + 1
	s.cut[[2]uint64{l.id, stray}], s.cut[[2]uint64{stray, l.id}] = true, true
	s.run(time.Second)
	if s.leader() != l {
		t.Fatal("another leads before the disk hangs")
	}
	s.hang(l)
	if !s.until(1500*time.Millisecond, func() bool { return s.successorOf(l) != nil }) {
		t.Error("no member takes over")
	}
	s.mustPropose()
}

// Two of three members are left, and one takes longer to persist its vote than the other's election
// timeout. Seed 3339 of a mix of hung disks and cut links made them campaign alternately.
func TestElectionWithCrawlingDisk(t *testing.T) {
	var worst time.Duration
	for seed := range uint64(100) {
		s := calmOf(t, seed, 1, 2, 3)
		l := s.leader()
		s.nodes[l.id%3].crawls = 300 * simMS
		l.core = nil
		l.life = l.life + 1
		began := s.now
		if !s.until(10*time.Second, func() bool { return s.leader() != nil }) {
			t.Fatalf("seed %d: no member is elected", seed)
		}
		worst = max(worst, time.Duration(s.now-began))
	}
	t.Logf("worst election %v", worst)
	if worst > 5*time.Second {
		t.Errorf("an election took %v", worst)
	}
}

func TestUsualTimeOfWrites(t *testing.T) {
	var d ownDisk
	write := func() time.Duration {
		d.appends.begin(0, 1)
		d.recordWrite(int64(8*time.Second), false)
		return time.Duration(d.avgLatency)
	}
	if first, second := write(), write(); first > 150*time.Millisecond || second < time.Second {
		t.Errorf("after one write that hung, writes usually take %v; after two, %v", first, second)
	}
}
