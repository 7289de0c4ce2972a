package state

import "holdfast/internal/wire/nfsstatus"

// Status is the same type as the filesystem's errors, so that operations handle one kind.
type Status = nfsstatus.Status

// The statuses that protocol state returns.
const (
	OK                  = nfsstatus.OK
	ErrPerm             = nfsstatus.ErrPerm
	ErrNoEnt            = nfsstatus.ErrNoEnt
	ErrInval            = nfsstatus.ErrInval
	ErrNoSpace          = nfsstatus.ErrNoSpace
	ErrDelay            = nfsstatus.ErrDelay
	ErrTooSmall         = nfsstatus.ErrTooSmall
	ErrDenied           = nfsstatus.ErrDenied
	ErrExpired          = nfsstatus.ErrExpired
	ErrLocked           = nfsstatus.ErrLocked
	ErrGrace            = nfsstatus.ErrGrace
	ErrShareDenied      = nfsstatus.ErrShareDenied
	ErrClientInUse      = nfsstatus.ErrClientInUse
	ErrStaleClientID    = nfsstatus.ErrStaleClientID
	ErrOldStateID       = nfsstatus.ErrOldStateID
	ErrBadStateID       = nfsstatus.ErrBadStateID
	ErrNotSame          = nfsstatus.ErrNotSame
	ErrNoGrace          = nfsstatus.ErrNoGrace
	ErrLocksHeld        = nfsstatus.ErrLocksHeld
	ErrOpenMode         = nfsstatus.ErrOpenMode
	ErrDeadlock         = nfsstatus.ErrDeadlock
	ErrBadSession       = nfsstatus.ErrBadSession
	ErrBadSlot          = nfsstatus.ErrBadSlot
	ErrCompleteAlready  = nfsstatus.ErrCompleteAlready
	ErrSeqMisordered    = nfsstatus.ErrSeqMisordered
	ErrRetryUncachedRep = nfsstatus.ErrRetryUncachedRep
	ErrClientIDBusy     = nfsstatus.ErrClientIDBusy
	ErrSeqFalseRetry    = nfsstatus.ErrSeqFalseRetry
	ErrBadHighSlot      = nfsstatus.ErrBadHighSlot
	ErrDelegRevoked     = nfsstatus.ErrDelegRevoked
)
