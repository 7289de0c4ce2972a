package locks

import "holdfast/internal/wire/nfsstatus"

// Status is an alias of the file system's error type, so that operations handle only one kind of
// error.
type Status = nfsstatus.Status

// The statuses that this package returns.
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
