package nfs4

import "holdfast/internal/nfs"

// status is the same type as the filesystem's errors, which need no translation.
type status = nfs.Status

// The statuses that operations return, beside those of the filesystem.
const (
	statusOK             = nfs.OK
	errInval             = nfs.ErrInval
	errNotSupp           = nfs.ErrNotSupp
	errStale             = nfs.ErrStale
	errDelay             = nfs.ErrDelay
	errTooSmall          = nfs.ErrTooSmall
	errSame              = nfs.ErrSame
	errConnNotBound      = nfs.ErrConnNotBound
	errDenied            = nfs.ErrDenied
	errShareDenied       = nfs.ErrShareDenied
	errNoFileHandle      = nfs.ErrNoFileHandle
	errMinorVersMismatch = nfs.ErrMinorVersMismatch
	errOldStateid        = nfs.ErrOldStateID
	errBadStateid        = nfs.ErrBadStateID
	errNotSame           = nfs.ErrNotSame
	errRestoreFH         = nfs.ErrRestoreFH
	errAttrNotSupp       = nfs.ErrAttrNotSupp
	errNoGrace           = nfs.ErrNoGrace
	errBadXDR            = nfs.ErrBadXDR
	errOpenMode          = nfs.ErrOpenMode
	errBadOwner          = nfs.ErrBadOwner
	errBadChar           = nfs.ErrBadChar
	errBadName           = nfs.ErrBadName
	errOpIllegal         = nfs.ErrOpIllegal
	errBadSession        = nfs.ErrBadSession
	errBadSlot           = nfs.ErrBadSlot
	errLayoutUnavailable = nfs.ErrLayoutUnavailable
	errSequencePos       = nfs.ErrSequencePos
	errReqTooBig         = nfs.ErrReqTooBig
	errRepTooBig         = nfs.ErrRepTooBig
	errRepTooBigToCache  = nfs.ErrRepTooBigToCache
	errRetryUncachedRep  = nfs.ErrRetryUncachedRep
	errTooManyOps        = nfs.ErrTooManyOps
	errOpNotInSession    = nfs.ErrOpNotInSession
	errClientIDBusy      = nfs.ErrClientIDBusy
	errEncrAlgUnsupp     = nfs.ErrEncrAlgUnsupp
	errNotOnlyOp         = nfs.ErrNotOnlyOp
	errWrongType         = nfs.ErrWrongType
	errUnionNotSupp      = nfs.ErrUnionNotSupp
	errSeqMisordered     = nfs.ErrSeqMisordered
	errSeqFalseRetry     = nfs.ErrSeqFalseRetry
)
