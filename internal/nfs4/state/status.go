package state

import "holdfast/internal/nfs"

// Status is the same type as the filesystem's errors, so that operations handle one kind.
type Status = nfs.Status

// The statuses that protocol state returns.
const (
	OK                  = nfs.OK
	ErrPerm             = nfs.ErrPerm
	ErrNoEnt            = nfs.ErrNoEnt
	ErrInval            = nfs.ErrInval
	ErrNoSpace          = nfs.ErrNoSpace
	ErrDelay            = nfs.ErrDelay
	ErrTooSmall         = nfs.ErrTooSmall
	ErrDenied           = nfs.ErrDenied
	ErrExpired          = nfs.ErrExpired
	ErrLocked           = nfs.ErrLocked
	ErrGrace            = nfs.ErrGrace
	ErrShareDenied      = nfs.ErrShareDenied
	ErrClientInUse      = nfs.ErrClientInUse
	ErrStaleClientID    = nfs.ErrStaleClientID
	ErrOldStateID       = nfs.ErrOldStateID
	ErrBadStateID       = nfs.ErrBadStateID
	ErrNotSame          = nfs.ErrNotSame
	ErrNoGrace          = nfs.ErrNoGrace
	ErrLocksHeld        = nfs.ErrLocksHeld
	ErrOpenMode         = nfs.ErrOpenMode
	ErrDeadlock         = nfs.ErrDeadlock
	ErrBadSession       = nfs.ErrBadSession
	ErrBadSlot          = nfs.ErrBadSlot
	ErrCompleteAlready  = nfs.ErrCompleteAlready
	ErrSeqMisordered    = nfs.ErrSeqMisordered
	ErrRetryUncachedRep = nfs.ErrRetryUncachedRep
	ErrClientIDBusy     = nfs.ErrClientIDBusy
	ErrSeqFalseRetry    = nfs.ErrSeqFalseRetry
	ErrBadHighSlot      = nfs.ErrBadHighSlot
	ErrDelegRevoked     = nfs.ErrDelegRevoked
)
