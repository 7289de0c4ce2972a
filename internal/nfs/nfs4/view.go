package nfs4

import (
	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
)

// Clients lists the volume's clients by ID, for status displays.
func (p *Program) Clients(v *volume.Volume) (out []state.ClientView) {
	v.View(func(*volume.Tx) { out = p.sessions.Clients() })
	return out
}

// ClientCount returns the number of Clients, without listing them.
func (p *Program) ClientCount(v *volume.Volume) (count int) {
	v.View(func(*volume.Tx) { count = p.table.ClientCount() })
	return count
}

// Budget returns the volume's memory budget for client state, in bytes.
func (p *Program) Budget(v *volume.Volume) (limit uint64) {
	v.View(func(*volume.Tx) { limit, _ = p.table.Budget.Usage() })
	return limit
}

// maxListedLocks limits the result of Locks. Clients can hold a hundred times as many.
const maxListedLocks = 10_000

// Locks lists the share reservations and delegations, then the byte-range locks with their waiters.
// See locks.Table.Overview for what a long list omits.
func (p *Program) Locks(v *volume.Volume) (out []locks.LockView) {
	v.View(func(*volume.Tx) { out = p.table.Overview(maxListedLocks) })
	return out
}
