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

// Budget returns the volume's memory budget for client state, in bytes.
func (p *Program) Budget(v *volume.Volume) (limit uint64) {
	v.View(func(*volume.Tx) { limit, _ = p.table.Budget.Usage() })
	return limit
}

// Locks lists all share reservations and delegations, then all byte-range locks with their waiters.
func (p *Program) Locks(v *volume.Volume) (out []locks.LockView) {
	v.View(func(*volume.Tx) { out = append(p.table.Reservations(), p.table.Locks()...) })
	return out
}
