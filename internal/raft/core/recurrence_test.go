package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"holdfast/internal/raft/durable/durabletest"
)

// follower returns a data member that does not lead.
func (s *sim) follower() *simNode {
	if s.leader() == s.nodes[0] {
		return s.nodes[1]
	}
	return s.nodes[0]
}

// imageWhileRecovering copies a node's files as soon as they say that it is recovering.
func (n *simNode) imageWhileRecovering() files {
	recorded := func() bool {
		meta, _ := n.meta.Load()
		return meta != nil && n.core.recoverTerm != 0 && meta.Recover == n.core.recoverTerm
	}
	if !n.s.until(5*time.Second, recorded) {
		n.s.t.Fatalf("node %d does not notice its loss", n.id)
	}
	return n.copyFiles()
}

// TestRollbackIntoRecovery keeps restoring images that were taken while a member was recovering
// from the previous loss.
func TestRollbackIntoRecovery(t *testing.T) {
	for _, victim := range []string{"one of three", "one of two", "witness", "blank"} {
		for seed := range seeds(10) {
			t.Run(fmt.Sprint(victim, "/", seed), func(t *testing.T) {
				s := calm(t, seed, 3)
				if victim == "one of two" || victim == "witness" {
					s = calmWitness(t, seed)
				}
				n := s.follower()
				if victim == "witness" {
					n = s.nodes[2]
				}

				image := n.copyFiles()
				s.work(time.Second)
				if victim == "blank" {
					n.wipe()
				} else {
					n.rollBack(image)
				}
				n.start()

				for range 3 {
					image = n.imageWhileRecovering()
					s.work(2 * time.Second)
					s.settle()

					n.rollBack(image)
					n.start()
					s.until(time.Second, func() bool { return n.core.recoverTerm > image.meta.Recover })
					if victim == "blank" && (image.meta.RolledBack || n.core.memory.rolledBack) {
						t.Fatal("a member that has lost its disk may vote before it has recovered")
					}
				}
				s.work(2 * time.Second)
				s.settle()

				s.work(2 * time.Second)
				s.leader().crash()
				if !s.until(5*time.Second, func() bool { return s.leader() != nil }) {
					t.Fatal("the member's vote does not count")
				}
			})
		}
	}
}

// TestLossDuringRecovery wipes or rolls back a member again and again, at any moment of its repair.
func TestLossDuringRecovery(t *testing.T) {
	for seed := range seeds(30) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := calm(t, seed, 3)
			n := s.follower()
			images := []files{n.copyFiles()}

			for range 20 {
				s.work(time.Duration(s.rng.Int64N(600 * simMS)))
				s.nodes[s.rng.IntN(3)].checkpoint()
				if image := n.copyFiles(); image.meta != nil {
					images = append(images, image)
				}

				// The others learn of acknowledgements only after a tenth of a second.
				s.run(150 * time.Millisecond)
				if len(images) == 0 || s.rng.IntN(4) == 0 {
					n.wipe()
				} else if s.rng.IntN(2) == 0 {
					i := s.rng.IntN(len(images))
					n.rollBack(images[i])
					images = slices.Delete(images, i, i+1)
				}
				n.start()
			}
			s.work(time.Second)
			s.settle()
		})
	}
}

// TestRollbackToBeforeJoining restores a member to a time when it did not know its group.
func TestRollbackToBeforeJoining(t *testing.T) {
	s := calm(t, 1, 3)
	n := s.joiner()
	n.start()
	image := n.copyFiles()
	s.changeTo(1, 2, 3, n.id)
	s.work(time.Second)
	s.settle()

	n.rollBack(image)
	s.settle()
}

// TestRollbackToLongerLog restores a former leader whose log ends in entries that were never
// committed. The length of that log hides the rollback.
func TestRollbackToLongerLog(t *testing.T) {
	for seed := range seeds(30) {
		s := calm(t, seed, 3)
		n := s.leader()
		s.isolate2(n.id)
		for range 10 {
			s.propose()
		}
		s.run(2 * time.Second)
		image := n.copyFiles()
		s.settle()

		n.rollBack(image)
		n.start()
		s.run(time.Second)
		s.work(time.Second)
		s.settle()
	}
}

// strandedSim returns a group whose leader cannot read its state. One follower has the whole log
// but no valid state, and the other has a valid state from before the start of the leader's log.
// If reaches is not set, the first follower's log does not go back to that state either.
func strandedSim(t *testing.T, seed uint64, reaches bool) (s *sim, damaged *simNode) {
	s = calm(t, seed, 3)
	return s, s.strand(reaches)
}

// strand takes a healthy group of three to the state that strandedSim describes.
func (s *sim) strand(reaches bool) (damaged *simNode) {
	damaged = s.leader()
	invalid := s.nodes[damaged.id%3]
	behind := s.nodes[(damaged.id+1)%3]

	s.work(200 * time.Millisecond)
	invalid.checkpoint()
	s.work(200 * time.Millisecond)
	behind.checkpoint()
	behind.crash()
	s.work(3 * time.Second)
	damaged.checkpoint()
	if !reaches {
		invalid.checkpoint()
	}
	if damaged.log.FirstIndex() <= behind.log.LastIndex()+1 {
		s.t.Fatal("the leader's log is long enough")
	}

	damaged.unread = true
	damaged.core.SetLowPriority(true)
	invalid.crash()
	invalid.sm = durabletest.NewToySM()
	invalid.start()
	behind.start()
	return damaged
}

func TestDamagedLeaderMakesWay(t *testing.T) {
	for seed := range seeds(30) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s, damaged := strandedSim(t, seed, true)
			s.work(5 * time.Second)
			s.settle()
			if s.leader() == damaged {
				t.Error("the damaged member still leads")
			}
		})
	}
}

// The member with the log reports no applied index, however long ago it learned of the change.
func TestDamagedLeaderAfterMembershipChange(t *testing.T) {
	s := calm(t, 1, 3)
	for s.leader().core.last <= maxCatchUpLag {
		s.work(time.Second)
	}
	s.changeTo(1, 2, 3, s.joiner().id)
	s.changeTo(1, 2, 3)
	s.settle()

	damaged := s.strand(true)
	s.work(5 * time.Second)
	s.settle()
	if s.leader() == damaged {
		t.Error("the damaged member still leads")
	}
}

// If no other member can help, the damaged one is all that clients have.
func TestDamagedLeaderReturns(t *testing.T) {
	s, damaged := strandedSim(t, 1, false)

	var unserved time.Duration
	for range 6000 {
		s.run(10 * time.Millisecond)
		if s.leader() != damaged {
			unserved += 10 * time.Millisecond
		}
	}
	if unserved > 3*time.Second {
		t.Errorf("clients waited for %v of a minute", unserved)
	}
}

// A damaged leader's log is the only way for a member that is down to catch up.
func TestDamagedLeaderKeepsItsLog(t *testing.T) {
	s := calmWitness(t, 1)
	leader, down := s.leader(), s.follower()
	leader.core.SetLowPriority(true)
	down.crash()
	s.work(silentAfter + time.Second)

	applied := leader.core.applied
	if keep := leader.core.KeepFrom(applied, applied, 0); keep > down.log.LastIndex()+1 {
		t.Errorf("the log is kept from %d, but the member has only %d", keep, down.log.LastIndex())
	}
}
