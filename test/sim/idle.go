package sim

// Some runs have occasional idle periods that are long enough for Raft groups to quiesce. Faults
// resume before clients do, so that they hit a quiescent group.
const (
	idleChance  = 0.2
	idleEvery   = 4 * sec
	idleFaults  = 1500 * msec
	idleClients = 1800 * msec
)

// idleRemaining returns the time left in an idle period of the given length, or 0 outside an idle
// period.
func (w *World) idleRemaining(length int64) int64 {
	if !w.idlePeriods || !w.chaos {
		return 0
	}
	return max(length-w.now%idleEvery, 0)
}
