package locks

import "holdfast/internal/wire/nfsstatus"

// Status is the same type as the filesystem's errors, so that operations handle one kind.
type Status = nfsstatus.Status

// The statuses that protocol state returns.
const (
	OK               = nfsstatus.OK
	ErrInval         = nfsstatus.ErrInval
	ErrNoSpace       = nfsstatus.ErrNoSpace
	ErrDelay         = nfsstatus.ErrDelay
	ErrDenied        = nfsstatus.ErrDenied
	ErrExpired       = nfsstatus.ErrExpired
	ErrLocked        = nfsstatus.ErrLocked
	ErrGrace         = nfsstatus.ErrGrace
	ErrShareDenied   = nfsstatus.ErrShareDenied
	ErrStaleClientID = nfsstatus.ErrStaleClientID
	ErrOldStateID    = nfsstatus.ErrOldStateID
	ErrBadStateID    = nfsstatus.ErrBadStateID
	ErrNoGrace       = nfsstatus.ErrNoGrace
	ErrLocksHeld     = nfsstatus.ErrLocksHeld
	ErrOpenMode      = nfsstatus.ErrOpenMode
	ErrDeadlock      = nfsstatus.ErrDeadlock
	ErrDelegRevoked  = nfsstatus.ErrDelegRevoked
)
