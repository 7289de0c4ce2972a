package nfsclient

import "holdfast/internal/wire/nfsstatus"

// isLostState reports whether the status means that the server has lost state, assuming that the
// client has kept renewing its lease.
func isLostState(s nfsstatus.Status) bool {
	switch s {
	case nfsstatus.ErrStale, nfsstatus.ErrExpired, nfsstatus.ErrStaleClientID, nfsstatus.ErrStaleStateID,
		nfsstatus.ErrBadStateID, nfsstatus.ErrAdminRevoked, nfsstatus.ErrBadSession, nfsstatus.ErrDeadSession,
		nfsstatus.ErrSeqMisordered, nfsstatus.ErrSeqFalseRetry, nfsstatus.ErrReclaimBad:
		return true
	}
	return false
}

// Error is a status other than OK, together with the operation that returned it.
type Error struct {
	Op     string // the operation or procedure that failed, as the RFC names it
	Status nfsstatus.Status

	index int // position of the operation in its compound
}

// Error names the operation and the status.
func (e *Error) Error() string { return "nfsclient: " + e.Op + ": NFS status " + e.Status.String() }

// Unwrap returns the status, for errors.Is.
func (e *Error) Unwrap() error { return e.Status }
