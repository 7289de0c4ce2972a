package sim

// In some runs nothing happens now and then, for so long that groups become quiet. Faults come back
// before clients do, so that they strike a quiet group.
const (
	lullChance    = 0.2
	lullEvery     = 4 * sec
	lullOfFaults  = 1500 * msec
	lullOfClients = 1800 * msec
)

// lull returns what is left of a lull of that length, 0 if there is none now.
func (w *World) lull(length int64) int64 {
	if !w.lulls || !w.chaos {
		return 0
	}
	return max(length-w.now%lullEvery, 0)
}
