// Package nfsstatus defines the status codes that the server and the client share.
package nfsstatus

import "strconv"

// Status is the outcome of an operation, an nfsstat4 (RFC 8881 section 15.1, RFC 7862 section 11.1,
// RFC 8276 section 8.3). The statuses that also exist in nfsstat3 (RFC 1813 section 2.6) have the
// same values there.
type Status uint32

// The statuses.
const (
	OK                   Status = 0
	ErrPerm              Status = 1
	ErrNoEnt             Status = 2
	ErrIO                Status = 5
	ErrNXIO              Status = 6
	ErrAccess            Status = 13
	ErrExist             Status = 17
	ErrXDev              Status = 18
	ErrNotDir            Status = 20
	ErrIsDir             Status = 21
	ErrInval             Status = 22
	ErrFBig              Status = 27
	ErrNoSpace           Status = 28
	ErrROFS              Status = 30
	ErrMLink             Status = 31
	ErrNameTooLong       Status = 63
	ErrNotEmpty          Status = 66
	ErrDQuot             Status = 69
	ErrStale             Status = 70
	ErrBadHandle         Status = 10001
	ErrNotSync           Status = 10002
	ErrBadCookie         Status = 10003
	ErrNotSupp           Status = 10004
	ErrTooSmall          Status = 10005
	ErrServerFault       Status = 10006
	ErrBadType           Status = 10007
	ErrDelay             Status = 10008
	ErrSame              Status = 10009
	ErrDenied            Status = 10010
	ErrExpired           Status = 10011
	ErrLocked            Status = 10012
	ErrGrace             Status = 10013
	ErrFHExpired         Status = 10014
	ErrShareDenied       Status = 10015
	ErrWrongSec          Status = 10016
	ErrClientInUse       Status = 10017
	ErrResource          Status = 10018
	ErrMoved             Status = 10019
	ErrNoFileHandle      Status = 10020
	ErrMinorVersMismatch Status = 10021
	ErrStaleClientID     Status = 10022
	ErrStaleStateID      Status = 10023
	ErrOldStateID        Status = 10024
	ErrBadStateID        Status = 10025
	ErrBadSeqID          Status = 10026
	ErrNotSame           Status = 10027
	ErrLockRange         Status = 10028
	ErrSymlink           Status = 10029
	ErrRestoreFH         Status = 10030
	ErrAttrNotSupp       Status = 10032
	ErrNoGrace           Status = 10033
	ErrReclaimBad        Status = 10034
	ErrBadXDR            Status = 10036
	ErrLocksHeld         Status = 10037
	ErrOpenMode          Status = 10038
	ErrBadOwner          Status = 10039
	ErrBadChar           Status = 10040
	ErrBadName           Status = 10041
	ErrBadRange          Status = 10042
	ErrOpIllegal         Status = 10044
	ErrDeadlock          Status = 10045
	ErrFileOpen          Status = 10046
	ErrAdminRevoked      Status = 10047
	ErrBadSession        Status = 10052
	ErrBadSlot           Status = 10053
	ErrCompleteAlready   Status = 10054
	ErrConnNotBound      Status = 10055
	ErrLayoutUnavailable Status = 10059
	ErrSeqMisordered     Status = 10063
	ErrSequencePos       Status = 10064
	ErrReqTooBig         Status = 10065
	ErrRepTooBig         Status = 10066
	ErrRepTooBigToCache  Status = 10067
	ErrRetryUncachedRep  Status = 10068
	ErrTooManyOps        Status = 10070
	ErrOpNotInSession    Status = 10071
	ErrClientIDBusy      Status = 10074
	ErrSeqFalseRetry     Status = 10076
	ErrBadHighSlot       Status = 10077
	ErrDeadSession       Status = 10078
	ErrEncrAlgUnsupp     Status = 10079
	ErrNotOnlyOp         Status = 10081
	ErrWrongCred         Status = 10082
	ErrWrongType         Status = 10083
	ErrDelegRevoked      Status = 10087
	ErrUnionNotSupp      Status = 10090
	ErrOffloadDenied     Status = 10091
	ErrNoXattr           Status = 10095
	ErrXattrTooBig       Status = 10096
)

// names holds the RFC names without the NFS4ERR_ prefix.
var names = map[Status]string{
	OK:                   "OK",
	ErrPerm:              "PERM",
	ErrNoEnt:             "NOENT",
	ErrIO:                "IO",
	ErrNXIO:              "NXIO",
	ErrAccess:            "ACCESS",
	ErrExist:             "EXIST",
	ErrXDev:              "XDEV",
	ErrNotDir:            "NOTDIR",
	ErrIsDir:             "ISDIR",
	ErrInval:             "INVAL",
	ErrFBig:              "FBIG",
	ErrNoSpace:           "NOSPC",
	ErrROFS:              "ROFS",
	ErrMLink:             "MLINK",
	ErrNameTooLong:       "NAMETOOLONG",
	ErrNotEmpty:          "NOTEMPTY",
	ErrDQuot:             "DQUOT",
	ErrStale:             "STALE",
	ErrBadHandle:         "BADHANDLE",
	ErrNotSync:           "NOT_SYNC",
	ErrBadCookie:         "BAD_COOKIE",
	ErrNotSupp:           "NOTSUPP",
	ErrTooSmall:          "TOOSMALL",
	ErrServerFault:       "SERVERFAULT",
	ErrBadType:           "BADTYPE",
	ErrDelay:             "DELAY",
	ErrSame:              "SAME",
	ErrDenied:            "DENIED",
	ErrExpired:           "EXPIRED",
	ErrLocked:            "LOCKED",
	ErrGrace:             "GRACE",
	ErrFHExpired:         "FHEXPIRED",
	ErrShareDenied:       "SHARE_DENIED",
	ErrWrongSec:          "WRONGSEC",
	ErrClientInUse:       "CLID_INUSE",
	ErrResource:          "RESOURCE",
	ErrMoved:             "MOVED",
	ErrNoFileHandle:      "NOFILEHANDLE",
	ErrMinorVersMismatch: "MINOR_VERS_MISMATCH",
	ErrStaleClientID:     "STALE_CLIENTID",
	ErrStaleStateID:      "STALE_STATEID",
	ErrOldStateID:        "OLD_STATEID",
	ErrBadStateID:        "BAD_STATEID",
	ErrBadSeqID:          "BAD_SEQID",
	ErrNotSame:           "NOT_SAME",
	ErrLockRange:         "LOCK_RANGE",
	ErrSymlink:           "SYMLINK",
	ErrRestoreFH:         "RESTOREFH",
	ErrAttrNotSupp:       "ATTRNOTSUPP",
	ErrNoGrace:           "NO_GRACE",
	ErrReclaimBad:        "RECLAIM_BAD",
	ErrBadXDR:            "BADXDR",
	ErrLocksHeld:         "LOCKS_HELD",
	ErrOpenMode:          "OPENMODE",
	ErrBadOwner:          "BADOWNER",
	ErrBadChar:           "BADCHAR",
	ErrBadName:           "BADNAME",
	ErrBadRange:          "BAD_RANGE",
	ErrOpIllegal:         "OP_ILLEGAL",
	ErrDeadlock:          "DEADLOCK",
	ErrFileOpen:          "FILE_OPEN",
	ErrAdminRevoked:      "ADMIN_REVOKED",
	ErrBadSession:        "BADSESSION",
	ErrBadSlot:           "BADSLOT",
	ErrCompleteAlready:   "COMPLETE_ALREADY",
	ErrConnNotBound:      "CONN_NOT_BOUND_TO_SESSION",
	ErrLayoutUnavailable: "LAYOUTUNAVAILABLE",
	ErrSeqMisordered:     "SEQ_MISORDERED",
	ErrSequencePos:       "SEQUENCE_POS",
	ErrReqTooBig:         "REQ_TOO_BIG",
	ErrRepTooBig:         "REP_TOO_BIG",
	ErrRepTooBigToCache:  "REP_TOO_BIG_TO_CACHE",
	ErrRetryUncachedRep:  "RETRY_UNCACHED_REP",
	ErrTooManyOps:        "TOO_MANY_OPS",
	ErrOpNotInSession:    "OP_NOT_IN_SESSION",
	ErrClientIDBusy:      "CLIENTID_BUSY",
	ErrSeqFalseRetry:     "SEQ_FALSE_RETRY",
	ErrBadHighSlot:       "BAD_HIGH_SLOT",
	ErrDeadSession:       "DEADSESSION",
	ErrEncrAlgUnsupp:     "ENCR_ALG_UNSUPP",
	ErrNotOnlyOp:         "NOT_ONLY_OP",
	ErrWrongCred:         "WRONG_CRED",
	ErrWrongType:         "WRONG_TYPE",
	ErrDelegRevoked:      "DELEG_REVOKED",
	ErrUnionNotSupp:      "UNION_NOTSUPP",
	ErrOffloadDenied:     "OFFLOAD_DENIED",
	ErrNoXattr:           "NOXATTR",
	ErrXattrTooBig:       "XATTR2BIG",
}

// String returns the RFC name of the status without the common prefix.
func (s Status) String() string {
	if name, ok := names[s]; ok {
		return name
	}
	return strconv.FormatUint(uint64(s), 10)
}

func (s Status) Error() string { return "nfs status " + s.String() }
