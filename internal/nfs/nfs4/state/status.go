package state

import "holdfast/internal/wire/nfsstatus"

// Status is an alias of the file system's error type, so that operations handle only one kind of
// error.
type Status = nfsstatus.Status

// The statuses that this package returns.
const (
	OK                  = nfsstatus.OK
	ErrPerm             = nfsstatus.ErrPerm
	ErrNoEnt            = nfsstatus.ErrNoEnt
	ErrInval            = nfsstatus.ErrInval
	ErrNoSpace          = nfsstatus.ErrNoSpace
	ErrDelay            = nfsstatus.ErrDelay
	ErrTooSmall         = nfsstatus.ErrTooSmall
	ErrClientInUse      = nfsstatus.ErrClientInUse
	ErrStaleClientID    = nfsstatus.ErrStaleClientID
	ErrNotSame          = nfsstatus.ErrNotSame
	ErrBadSession       = nfsstatus.ErrBadSession
	ErrBadSlot          = nfsstatus.ErrBadSlot
	ErrCompleteAlready  = nfsstatus.ErrCompleteAlready
	ErrSeqMisordered    = nfsstatus.ErrSeqMisordered
	ErrRetryUncachedRep = nfsstatus.ErrRetryUncachedRep
	ErrClientIDBusy     = nfsstatus.ErrClientIDBusy
	ErrSeqFalseRetry    = nfsstatus.ErrSeqFalseRetry
	ErrBadHighSlot      = nfsstatus.ErrBadHighSlot
)
