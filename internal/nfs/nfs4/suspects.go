package nfs4

import (
	"slices"
	"time"

	"holdfast/internal/volume/schema"
)

// A request such as GETATTR presents no stateid, so the leader cannot adopt the open behind it. A
// file that a client has used in this way soon after a failover is a suspect: when it is removed,
// it stays until it has been unused for a lease period.

const (
	maxSuspects = 1 << 16
	// suspectInterval is how often the removed suspects are checked.
	suspectInterval = int64(time.Second)
)

// noteSuspect makes the file of a request a suspect: one that the client may have open under an
// earlier leader. A suspect that has been removed is kept longer. noteSuspect is called for each
// request in a session.
func (f *Leader) noteSuspect(sum *Summary, nowNS int64) {
	unlogged := f.opens
	ino := sum.Target.Ino
	presentsOpen := len(sum.stateUses) > 0 || sum.Operation == opnumClose
	if !unlogged.suspecting.Load() || ino == 0 || presentsOpen {
		return
	}

	unlogged.mu.Lock()
	defer unlogged.mu.Unlock()
	if _, removed := unlogged.removedSuspects[ino]; removed {
		unlogged.removedSuspects[ino] = nowNS
		return
	}

	mayHaveInheritedOpens := !unlogged.knowsAllOpens(ino)
	if mayHaveInheritedOpens && len(unlogged.suspects) < maxSuspects {
		unlogged.suspects[ino] = true
	}
}

// keepIfSuspect reports whether a removed file must not be freed yet, because it is a suspect. The
// first call starts the time after which releaseSuspects lets it go.
func (u *unloggedOpens) keepIfSuspect(ino schema.Ino, nowNS int64) bool {
	if _, ok := u.removedSuspects[ino]; !ok && u.suspects[ino] {
		u.removedSuspects[ino] = nowNS
		u.suspecting.Store(true)
	}
	return u.suspects[ino]
}

// releaseSuspects returns to the list of orphans the removed suspects that were unused for a lease
// period.
func (u *unloggedOpens) releaseSuspects(nowNS, lease int64) {
	if !u.suspecting.Load() || nowNS < u.nextSuspectCheck {
		return
	}
	u.nextSuspectCheck = nowNS + min(suspectInterval, lease/8)

	firstNew := len(u.orphans)
	for ino, lastUse := range u.removedSuspects {
		if nowNS-lastUse >= lease {
			delete(u.removedSuspects, ino)
			delete(u.suspects, ino)
			u.orphans = append(u.orphans, ino)
		}
	}
	slices.Sort(u.orphans[firstNew:]) // The order of the map is random.

	u.suspecting.Store(u.mayHaveInherited || len(u.removedSuspects) > 0)
}
