package core

import (
	"go.etcd.io/raft/v3"

	"holdfast/internal/base/invariants"
)

// assertJustified asserts that a replica serves only as Raft's leader, and with the promises of a
// majority (invariants 1 and 4 of lease). It asks Raft and counts the promises, so that it shares
// no mistake with member.state or reachedByQuorum.
func (l *lease) assertJustified() {
	end := l.servingUntil()
	if end == 0 {
		return
	}

	if actual := raftState(l.rawNode); actual.role != raft.StateLeader || actual.term != l.state.term {
		invariants.Failf("lease: member %d serves in term %d, but Raft is in %v in term %d",
			l.cfg.ID, l.state.term, actual.role, actual.term)
	}

	for _, voters := range [...][]uint64{l.conf.Voters, l.conf.VotersOutgoing} {
		promises := 0
		for _, id := range voters {
			peer := l.peers[id]
			promised := peer != nil && peer.boundUntil >= end
			if id == l.cfg.ID || promised {
				promises++
			}
		}

		if len(voters) > 0 && promises <= len(voters)/2 {
			invariants.Failf("lease: member %d serves until %d with the promises of only %d of the voters %v",
				l.cfg.ID, end, promises, voters)
		}
	}
}

// assertMaySupport asserts that a campaign or a vote breaks no promise (invariant 2 of lease).
func (l *lease) assertMaySupport(candidate uint64) {
	if l.forbidsSupporting(candidate) {
		invariants.Failf("lease: member %d supports %d at %d, despite its promise to %d until %d",
			l.cfg.ID, candidate, l.now, l.promisedTo, l.promisedUntil)
	}
}
