package core

import (
	"errors"
	"testing"
	"time"

	"holdfast/internal/raft/transport"
)

// hang makes the disks of nodes hang and triggers a write.
func (s *sim) hang(nodes ...*simNode) {
	for _, node := range nodes {
		node.hangs = true
	}
	s.propose()
}

// successorOf returns a leader other than node.
func (s *sim) successorOf(node *simNode) *simNode {
	if leader := s.leader(); leader != node {
		return leader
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
		{"three", []uint64{1, 2, 3}},
		{"five", []uint64{1, 2, 3, 4, 5}},
		{"two and a witness", []uint64{1, 2, theWitness}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for seed := range uint64(20) {
				group := calmOf(t, seed, tt.members...)
				leader := group.leader()

				group.hang(leader)
				began := group.now
				if !group.until(5*time.Second, func() bool { return group.successorOf(leader) != nil }) {
					t.Fatal("the leader whose disk hangs still leads")
				}
				if d := time.Duration(group.now - began); d > 1100*time.Millisecond {
					t.Errorf("another serves after %v, want at most 1.1s", d)
				}
				got := group.successorOf(leader).succession
				if got.From != transport.MemberID(leader.id) || !got.Resigned ||
					got.DiskHungNS < int64(DefaultDiskTimeout) {
					t.Errorf("the succession is %+v, want a resignation of node %d after its disk hung for %v",
						got, leader.id, DefaultDiskTimeout)
				}
				group.mustPropose()

				leader.hangs = false
				group.run(time.Second)
				if group.leader() == leader {
					t.Error("leadership came back by itself")
				}
				group.mustPropose()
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
			group := calmOf(t, 1, []uint64{1, 2, 3}[:tt.members]...)
			leader := group.leader()
			hang := []*simNode{leader}
			for _, node := range group.nodes {
				if node != leader && len(hang) < tt.hangs {
					hang = append(hang, node)
				}
			}

			group.hang(hang...)
			readies := group.stats.readies
			group.run(10 * time.Second)

			if _, err := leader.core.Resign(leader.clock(), 0, ""); !errors.Is(err, ErrNoSuccessor) {
				t.Errorf("Resign returns %v, want ErrNoSuccessor", err)
			}
			if group.leader() != leader || group.stats.readies != readies {
				t.Errorf("leadership went around: %d new leaders, want none", group.stats.readies-readies)
			}

			for _, node := range hang {
				node.hangs = false
			}
			group.mustPropose()
		})
	}
}

// A leader whose writes wait for space keeps serving reads while an election needs the vote of a
// member whose disk is full too. It resigns once that member has space.
func TestLeaderOnFullDisksKeepsLeadership(t *testing.T) {
	group := calmOf(t, 1, 1, 2, 3)
	leader := group.leader()
	leader.core.cfg.SharesFullDisk = func(report []byte) bool { return string(report) == "full" }
	follower := group.nodes[leader.id%3] // the one after the leader
	follower.core.SetReport([]byte("full"))
	group.hang(leader)
	group.run(time.Minute)

	if _, err := leader.core.Resign(leader.clock(), 0, ""); !errors.Is(err, ErrNoSuccessor) {
		t.Errorf("Resign returns %v, want ErrNoSuccessor", err)
	}
	if group.leader() != leader {
		t.Fatal("the leader has resigned")
	}
	if !leader.core.PairStatus(leader.clock()).BothFull {
		t.Error("the leader's PairStatus does not mention the full disks")
	}

	follower.core.SetReport(nil)
	group.run(5 * time.Second)
	if group.successorOf(leader) == nil {
		t.Error("the leader stays although the other members have space")
	}
}

// A leader's disk may hang just before those of the others do. They have not reported that yet, but
// have stopped acknowledging entries, so a resignation would only drop the clients.
func TestLeaderWhoseDiskHangsWaitsForABetterMember(t *testing.T) {
	group := calmOf(t, 1, 1, 2, 3)
	leader := group.leader()
	group.hang(leader)
	group.run(DefaultDiskTimeout * 3 / 4)
	group.hang(group.nodes...)

	if group.until(3*time.Second, func() bool { return group.leader() != leader }) {
		t.Fatal("the leader has resigned in favor of a member whose disk hangs too")
	}

	for _, node := range group.nodes {
		node.hangs = node == leader
	}
	// They have just been hung themselves, so the leader gives way only as a last resort.
	if !group.until(2*time.Second, func() bool { return group.successorOf(leader) != nil }) {
		t.Error("the leader stays although the other disks have recovered")
	}
}

// Disks that stall in turn must not pass leadership around, but the suspicion must end.
func TestDisksStallInTurn(t *testing.T) {
	group := calmOf(t, 1, 1, 2, 3)
	stall := func(node *simNode) {
		group.hang(node)
		group.run(2 * DefaultDiskTimeout)
		node.hangs = false
		group.run(3 * time.Second)
	}

	readies := group.stats.readies
	for range 6 {
		for _, node := range group.nodes {
			stall(node)
		}
	}
	if n := group.stats.readies - readies; n > 2 {
		t.Fatalf("the leader has changed %d times, want at most twice", n)
	}

	group.run(hangMemory)
	leader := group.leader()
	stall(leader)
	if group.leader() == leader {
		t.Error("the leader stays although the other disks have worked for a minute")
	}
}

// A follower that is paused during a write may answer a heartbeat before its next tick.
func TestPausedFollowerReportsNoHungDisk(t *testing.T) {
	group := calmOf(t, 1, 1, 2, 3)
	leader := group.leader()
	follower := group.nodes[leader.id%3]

	group.hang(follower)
	group.run(DefaultDiskTimeout / 10)
	follower.paused = group.now + int64(DefaultDiskTimeout)
	follower.hangs = false
	group.run(2 * DefaultDiskTimeout)

	if leader.core.peer(follower.id).diskHungAt != 0 {
		t.Error("the follower has reported its pause as a hung disk")
	}
}

// One hiccup of the others must not keep a leader whose disk stalls again and again.
func TestWorstDiskGivesWay(t *testing.T) {
	group := calmOf(t, 1, 1, 2, 3)
	leader := group.leader()
	stall := func(length time.Duration, nodes ...*simNode) {
		group.hang(nodes...)
		group.run(length)
		for _, node := range nodes {
			node.hangs = false
		}
		group.run(time.Second)
	}

	stall(DefaultDiskTimeout, group.nodes...)
	for i, wantStays := range []bool{true, false} {
		stall(4*DefaultDiskTimeout, leader)
		if stays := group.leader() == leader; stays != wantStays {
			t.Fatalf("after stall %d, the leader stays: %t, want %t", i+1, stays, wantStays)
		}
	}
}

// A member that has yet to apply the entry at which the leader is stuck is no better off.
func TestSlowEntryIsNoReasonToResign(t *testing.T) {
	group := calmOf(t, 1, 1, 2, 3)
	leader := group.leader()
	leader.core.disk.applies.begin(leader.clock(), 1 /* items */)

	resigned := func() bool { return group.leader() != leader }
	if group.until(4*DefaultDiskTimeout, resigned) {
		t.Fatal("the leader has resigned in favor of a member that has applied no more")
	}
	if !group.until(2*DefaultDiskTimeout, resigned) {
		t.Error("the leader stays although its state machine is hung")
	}
}

// A disk that is merely slow is no reason to transfer leadership.
func TestLeaderWithSlowDiskKeepsLeadership(t *testing.T) {
	group := calmOf(t, 1, 1, 2, 3)
	leader := group.leader()
	leader.slow = 400 * simMS

	for range 200 {
		group.propose()
		group.run(50 * time.Millisecond)
		if group.leader() != leader {
			t.Fatal("the leader stopped serving, although its disk is only slow")
		}
	}
}

// The move and standby commands must work when the leader's disk hangs, both before the leader
// resigns automatically and while a transfer is already waiting.
func TestTransferDoesNotWaitForDisk(t *testing.T) {
	for _, hung := range []time.Duration{0, 600 * time.Millisecond} {
		group := calmOf(t, 2, 1, 2, 3)
		leader := group.leader()
		group.hang(leader)
		group.run(hung)

		to := leader.id%3 + 1
		if _, err := leader.core.TransferLeader(leader.clock(), to, ""); err != nil {
			t.Fatal(err)
		}
		leader.flush()

		began := group.now
		if !group.until(5*time.Second, func() bool { return group.successorOf(leader) != nil }) ||
			group.leader().id != to {
			t.Fatalf("%d does not lead", to)
		}
		if d := time.Duration(group.now - began); d > 550*time.Millisecond {
			t.Errorf("the transfer took %v, want at most 550ms", d)
		}
		group.mustPropose()
	}
}

// A fault that keeps every member from serving must not keep leadership circulating.
func TestResignationsAreLimited(t *testing.T) {
	group := calmOf(t, 3, 1, 2, 3)
	readies := group.stats.readies

	for range 2000 {
		if leader := group.leader(); leader != nil {
			_, err := leader.core.Resign(leader.clock(), 0, "")
			if err != nil && !errors.Is(err, ErrNoSuccessor) && !errors.Is(err, ErrTransferring) {
				t.Fatal(err)
			}
			leader.flush()
		}
		group.run(10 * time.Millisecond)
	}

	if n := group.stats.readies - readies; n < 4 || n > 10 {
		t.Errorf("%d leaders in 20 s, want 4 to 10", n)
	}
}

// calmOf returns a group of the given members, with a leader and all members in sync.
func calmOf(t *testing.T, seed uint64, members ...uint64) *sim {
	t.Helper()
	group := newSim(t, seed, 0)
	for _, id := range members {
		group.add(id).fresh = true
		group.first = append(group.first, id)
	}

	group.begin()
	if !group.until(5*time.Second, group.hasLeader) {
		t.Fatal("no member leads")
	}
	group.run(500 * time.Millisecond)
	return group
}

// A leader with a hung disk may be out of contact with a majority that its successor can reach.
func TestSuccessorReachesOthers(t *testing.T) {
	group := calmOf(t, 4, 1, 2, 3)
	leader := group.leader()
	stray := leader.id%3 + 1
	group.cutLink(leader.id, stray)
	group.run(time.Second)
	if group.leader() != leader {
		t.Fatal("another leads before the disk hangs")
	}

	group.hang(leader)
	if !group.until(1500*time.Millisecond, func() bool { return group.successorOf(leader) != nil }) {
		t.Error("no member takes over")
	}
	group.mustPropose()
}

// Two of three members are left, and one takes longer to persist its vote than the other's election
// timeout. Seed 3339 of a mix of hung disks and cut links made them campaign alternately.
func TestElectionWithCrawlingDisk(t *testing.T) {
	var worst time.Duration
	for seed := range uint64(100) {
		group := calmOf(t, seed, 1, 2, 3)
		leader := group.leader()
		group.nodes[leader.id%3].crawls = 300 * simMS
		leader.core = nil
		leader.life++

		began := group.now
		if !group.until(10*time.Second, group.hasLeader) {
			t.Fatalf("seed %d: no member is elected", seed)
		}
		worst = max(worst, time.Duration(group.now-began))
	}

	t.Logf("worst election %v", worst)
	if worst > 5*time.Second {
		t.Errorf("an election took %v, want at most 5s", worst)
	}
}

func TestUsualTimeOfWrites(t *testing.T) {
	var d ownDisk
	write := func() time.Duration {
		d.appends.begin(0, 1)
		d.recordWrite(int64(8*time.Second), new(AppendWork))
		return time.Duration(d.avgLatency)
	}

	first := write()
	second := write()
	if first > 150*time.Millisecond || second < time.Second {
		t.Errorf("after one write that hung, writes usually take %v; after two, %v; want at most 150ms and at least 1s",
			first, second)
	}
}

func TestLargeWriteDoesNotMakeADiskLookSlow(t *testing.T) {
	var disk ownDisk
	disk.appends.begin(0 /* now */, 1 /* items */)
	disk.recordWrite(400*simMS, &AppendWork{WriteBytes: 4 * timedWriteBytes})
	if got := time.Duration(disk.lastLatency); got != 100*time.Millisecond {
		t.Errorf("the latency is %v, want 100ms", got)
	}
}
