package nfs4

import "holdfast/internal/wire/nfsstatus"

// status is an alias of the file system's error type, so that its errors need no translation.
type status = nfsstatus.Status

// The statuses that operations return in addition to the file system's errors.
const (
	statusOK             = nfsstatus.OK
	errInval             = nfsstatus.ErrInval
	errDelay             = nfsstatus.ErrDelay
	errTooSmall          = nfsstatus.ErrTooSmall
	errSame              = nfsstatus.ErrSame
	errWrongSec          = nfsstatus.ErrWrongSec
	errWrongCred         = nfsstatus.ErrWrongCred
	errConnNotBound      = nfsstatus.ErrConnNotBound
	errDenied            = nfsstatus.ErrDenied
	errShareDenied       = nfsstatus.ErrShareDenied
	errMoved             = nfsstatus.ErrMoved
	errNoFileHandle      = nfsstatus.ErrNoFileHandle
	errMinorVersMismatch = nfsstatus.ErrMinorVersMismatch
	errBadStateid        = nfsstatus.ErrBadStateID
	errNotSame           = nfsstatus.ErrNotSame
	errRestoreFH         = nfsstatus.ErrRestoreFH
	errAttrNotSupp       = nfsstatus.ErrAttrNotSupp
	errBadXDR            = nfsstatus.ErrBadXDR
	errOpenMode          = nfsstatus.ErrOpenMode
	errBadOwner          = nfsstatus.ErrBadOwner
	errBadChar           = nfsstatus.ErrBadChar
	errBadName           = nfsstatus.ErrBadName
	errOpIllegal         = nfsstatus.ErrOpIllegal
	errBadSlot           = nfsstatus.ErrBadSlot
	errLayoutUnavailable = nfsstatus.ErrLayoutUnavailable
	errSequencePos       = nfsstatus.ErrSequencePos
	errReqTooBig         = nfsstatus.ErrReqTooBig
	errRepTooBig         = nfsstatus.ErrRepTooBig
	errRepTooBigToCache  = nfsstatus.ErrRepTooBigToCache
	errRetryUncachedRep  = nfsstatus.ErrRetryUncachedRep
	errTooManyOps        = nfsstatus.ErrTooManyOps
	errOpNotInSession    = nfsstatus.ErrOpNotInSession
	errClientIDBusy      = nfsstatus.ErrClientIDBusy
	errEncrAlgUnsupp     = nfsstatus.ErrEncrAlgUnsupp
	errNotOnlyOp         = nfsstatus.ErrNotOnlyOp
	errWrongType         = nfsstatus.ErrWrongType
	errUnionNotSupp      = nfsstatus.ErrUnionNotSupp
	errOffloadDenied     = nfsstatus.ErrOffloadDenied
	errSeqMisordered     = nfsstatus.ErrSeqMisordered
	errResource          = nfsstatus.ErrResource
	errExpired           = nfsstatus.ErrExpired
	errBadSeqid          = nfsstatus.ErrBadSeqID
	errStaleClientID     = nfsstatus.ErrStaleClientID
	errStaleStateid      = nfsstatus.ErrStaleStateID
	errClientInUse       = nfsstatus.ErrClientInUse
	errSeqFalseRetry     = nfsstatus.ErrSeqFalseRetry
)
