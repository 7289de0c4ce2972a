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
				group := calm(t, seed, 3)
				if victim == "one of two" || victim == "witness" {
					group = calmWitness(t, seed)
				}
				node := group.follower()
				if victim == "witness" {
					node = group.nodes[2]
				}

				image := node.copyFiles()
				group.work(time.Second)
				if victim == "blank" {
					node.wipe()
				} else {
					node.rollBack(image)
				}
				node.start()

				for range 3 {
					image = node.imageWhileRecovering()
					group.work(2 * time.Second)
					group.settle()

					node.rollBack(image)
					node.start()
					group.until(time.Second, func() bool { return node.core.recoverTerm > image.meta.Recover })
					if victim == "blank" && (image.meta.RolledBack || node.core.memory.rolledBack) {
						t.Fatal("a member that has lost its disk may vote before it has recovered")
					}
				}
				group.work(2 * time.Second)
				group.settle()

				group.work(2 * time.Second)
				group.leader().crash()
				if !group.until(5*time.Second, group.hasLeader) {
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
			group := calm(t, seed, 3)
			node := group.follower()
			images := []files{node.copyFiles()}

			for range 20 {
				group.work(time.Duration(group.rng.Int64N(600 * simMS)))
				group.nodes[group.rng.IntN(3)].checkpoint()
				if image := node.copyFiles(); image.meta != nil {
					images = append(images, image)
				}

				// The others learn of acknowledgements only after a tenth of a second.
				group.run(150 * time.Millisecond)
				if len(images) == 0 || group.rng.IntN(4) == 0 {
					node.wipe()
				} else if group.rng.IntN(2) == 0 {
					i := group.rng.IntN(len(images))
					node.rollBack(images[i])
					images = slices.Delete(images, i, i+1)
				}
				node.start()
			}
			group.work(time.Second)
			group.settle()
		})
	}
}

// TestRollbackToBeforeJoining restores a member to a time when it did not know its group.
func TestRollbackToBeforeJoining(t *testing.T) {
	group := calm(t, 1, 3)
	node := group.joiner()
	node.start()
	image := node.copyFiles()
	group.changeTo(1, 2, 3, node.id)
	group.work(time.Second)
	group.settle()

	node.rollBack(image)
	group.settle()
}

// TestRollbackToLongerLog restores a former leader whose log ends in entries that were never
// committed. The length of that log hides the rollback.
func TestRollbackToLongerLog(t *testing.T) {
	for seed := range seeds(30) {
		group := calm(t, seed, 3)
		node := group.leader()
		group.cutOff(node.id)
		for range 10 {
			group.propose()
		}
		group.run(2 * time.Second)
		image := node.copyFiles()
		group.settle()

		node.rollBack(image)
		node.start()
		group.run(time.Second)
		group.work(time.Second)
		group.settle()
	}
}

// strandedSim returns a group whose leader cannot read its state. One follower has the whole log
// but no valid state, and the other has a valid state from before the start of the leader's log.
// If reaches is not set, the first follower's log does not go back to that state either.
func strandedSim(t *testing.T, seed uint64, reaches bool) (group *sim, damaged *simNode) {
	group = calm(t, seed, 3)
	damaged = group.strand(reaches)
	return group, damaged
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
		s.t.Fatal("the leader's log still reaches the member that is behind, want a gap")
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
			group, damaged := strandedSim(t, seed, true /* reaches */)
			group.work(5 * time.Second)
			group.settle()
			if group.leader() == damaged {
				t.Error("the damaged member still leads")
			}
		})
	}
}

// The member with the log reports no applied index, however long ago it learned of the change.
func TestDamagedLeaderAfterMembershipChange(t *testing.T) {
	group := calm(t, 1, 3)
	for group.leader().core.lastIndex <= maxCatchUpLag {
		group.work(time.Second)
	}
	group.changeTo(1, 2, 3, group.joiner().id)
	group.changeTo(1, 2, 3)
	group.settle()

	damaged := group.strand(true /* reaches */)
	group.work(5 * time.Second)
	group.settle()
	if group.leader() == damaged {
		t.Error("the damaged member still leads")
	}
}

// If no other member can help, the damaged one is all that clients have.
func TestDamagedLeaderReturns(t *testing.T) {
	group, damaged := strandedSim(t, 1, false /* reaches */)

	var unserved time.Duration
	for range 6000 {
		group.run(10 * time.Millisecond)
		if group.leader() != damaged {
			unserved += 10 * time.Millisecond
		}
	}
	if unserved > 3*time.Second {
		t.Errorf("clients waited for %v of a minute, want at most 3s", unserved)
	}
}

// A damaged leader's log is the only way for a member that is down to catch up.
func TestDamagedLeaderKeepsItsLog(t *testing.T) {
	group := calmWitness(t, 1)
	leader := group.leader()
	down := group.follower()
	leader.core.SetLowPriority(true)
	down.crash()
	group.work(silentAfter + time.Second)

	applied := leader.core.applied
	if keep := leader.core.KeepFrom(applied, applied, 0); keep > down.log.LastIndex()+1 {
		t.Errorf("the log is kept from %d, but the member has only %d", keep, down.log.LastIndex())
	}
}
