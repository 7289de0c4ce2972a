package replica

import (
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
)

// The types in the interface of a Replica. Package core documents them.
type (
	MemberID   = core.MemberID
	Message    = core.Message
	Timing     = core.Timing
	Status     = core.Status
	PeerStatus = core.PeerStatus
	Role       = core.Role
	Event      = core.Event
	EventKind  = core.EventKind
	PairState  = core.PairState
	PairStatus = core.PairStatus
	Succession = core.Succession
	Voucher    = core.Voucher
)

// The values of Role, EventKind and PairState.
const (
	RoleBlank     = core.RoleBlank
	RoleFollower  = core.RoleFollower
	RoleCandidate = core.RoleCandidate
	RoleLeader    = core.RoleLeader

	LeaderReady    = core.LeaderReady
	LeaderLost     = core.LeaderLost
	LeaseLapsed    = core.LeaseLapsed
	LeaseRegained  = core.LeaseRegained
	LeaderChanged  = core.LeaderChanged
	WasRolledBack  = core.WasRolledBack
	Diverged       = core.Diverged
	NoNewerReplica = core.NoNewerReplica
	LostPower      = core.LostPower
	MayHaveLost    = core.MayHaveLost

	PairBehind = core.PairBehind
	PairReady  = core.PairReady
	PairSingle = core.PairSingle
	PairAlone  = core.PairAlone
	PairWaits  = core.PairWaits
)

// The errors of package core that a Replica returns.
var (
	ErrNotLeader    = core.ErrNotLeader
	ErrTransferring = core.ErrTransferring
	ErrNoSuccessor  = core.ErrNoSuccessor
	ErrNotTakenOver = core.ErrNotTakenOver
)

// MaxNoteBytes is the maximum size of the note of a leadership transfer.
const MaxNoteBytes = core.MaxNoteBytes

// WitnessBit is set in the IDs of witnesses.
const WitnessBit = durable.WitnessBit

// IsWitness reports whether id is the ID of a witness.
func IsWitness(id uint64) bool { return durable.IsWitness(id) }
