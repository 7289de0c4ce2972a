package nfs4

import (
	"sync"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
)

const (
	// maxOpenHistory limits the number of opens in each of the two generations of the history.
	maxOpenHistory = 1 << 15
	// openHistoryTTL is the minimum time for which an open stays in the history, in nanoseconds,
	// unless a generation fills up.
	openHistoryTTL = 60e9
)

// openHistory is the leader's record of which clients recently opened which files for reading. A
// delegation costs a log entry when it is returned and saves two requests for each further open, so
// it pays for files that are reopened.
type openHistory struct {
	mu            sync.Mutex
	rotatedAt     int64 // when recent was last emptied
	recent, older map[uint64]struct{}
}

// record adds a successful OPEN, logged or not, to the history, both by handle and by name, because
// the client may use either next time.
func (o *openHistory) record(client locks.ClientID, open *opener) {
	o.mu.Lock()
	defer o.mu.Unlock()

	if o.recent == nil || len(o.recent) >= maxOpenHistory {
		o.rotate()
	}

	byHandle := openHistoryKey{client: client, ino: open.inode.Ino}
	o.recent[byHandle.digest()] = struct{}{}
	if open.dir != nil {
		byName := openHistoryKey{client: client, ino: open.dir.Ino, name: open.name}
		o.recent[byName.digest()] = struct{}{}
	}
}

func (o *openHistory) has(digest uint64) bool {
	_, recent := o.recent[digest]
	_, older := o.older[digest]
	return recent || older
}

// rotate forgets the older generation of the history and starts a new one.
func (o *openHistory) rotate() {
	o.older = o.recent
	o.recent = make(map[uint64]struct{})
}

// seenRecently reports whether the client in key has recently opened the file in key for reading.
// It also ages the history, once per openHistoryTTL.
func (o *openHistory) seenRecently(key *openHistoryKey, nowNS int64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()

	if nowNS-o.rotatedAt > openHistoryTTL {
		o.rotate()
		o.rotatedAt = nowNS
	}
	return o.has(key.digest())
}

// MayDelegate reports whether a request is an OPEN that may get a delegation. The caller stores the
// result in Notes.Offer. MayDelegate sets Notes.OnlyOld and the notes that are not logged.
func (f *Leader) MayDelegate(sum *Summary, nowNS int64) bool {
	if !sum.opensToRead || nowNS < f.noDelegationsUntil.Load() {
		return false
	}

	// If the compound may reach other exports than its target's, all must have delegations.
	export := sum.Target.Export
	var targetOnly volume.Scope
	added := targetOnly.Add(export)
	staysInExport := sum.Scoped && added && targetOnly == sum.Scope
	if !staysInExport {
		export = 0 // Config.Delegates takes this for all exports.
	}
	coverage := f.program.coverage(export, f.vol.Version())
	sum.Notes.OnlyOld = coverage == locks.OldFiles
	sum.Notes.unreachable = sum.Notes.OnlyOld && f.program.cfg.HoldsRenewals && !f.renewals.reachable(sum.client())
	sum.Notes.couldDelegateOld = sum.renewal.promptable && f.program.couldDelegateOld(export, f.vol.Version())
	return coverage != locks.NoFiles
}

// couldDelegateOld is Config.CouldDelegateOld under a cluster version.
func (p *Program) couldDelegateOld(export, version uint32) bool {
	could := p.cfg.CouldDelegateOld
	return could != nil && version >= clusterversion.OldFileDelegations && could(export)
}

// coverage returns which files of an export are delegated under a cluster version.
func (p *Program) coverage(export, version uint32) locks.Coverage {
	cfg := &p.cfg
	switch {
	case cfg.Delegates == nil || cfg.Delegates(export):
		return locks.AllFiles
	case cfg.DelegatesOld != nil && cfg.DelegatesOld(export) && version >= clusterversion.OldFileDelegations:
		return locks.OldFiles
	}
	return locks.NoFiles
}

// ShouldDelegate reports whether a request is an OPEN whose file is worth a delegation by itself.
// That is the case if the client asks for one, or has recently opened the file for reading. The
// caller stores the result in Notes.Delegate.
func (f *Leader) ShouldDelegate(sum *Summary, nowNS int64) bool {
	if may := f.MayDelegate(sum, nowNS); !may || sum.Notes.unreachable {
		return false
	}
	return sum.wantsDelegation || f.openHistory.seenRecently(&sum.open, nowNS)
}
