package nfs4

import (
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// Operation numbers that the code refers to by name (RFC 8881 section 16.2.1, RFC 7862 section 15,
// RFC 8276 section 8.4).
const (
	opnumAccess          = 3
	opnumClose           = 4
	opnumCommit          = 5
	opnumCreate          = 6
	opnumDelegReturn     = 8
	opnumGetAttr         = 9
	opnumGetFH           = 10
	opnumLink            = 11
	opnumLock            = 12
	opnumLockT           = 13
	opnumLockU           = 14
	opnumLookup          = 15
	opnumLookupP         = 16
	opnumNverify         = 17
	opnumOpen            = 18
	opnumOpenConfirm     = 20
	opnumOpenDowngrade   = 21
	opnumPutFH           = 22
	opnumPutPubFH        = 23
	opnumPutRootFH       = 24
	opnumRead            = 25
	opnumReaddir         = 26
	opnumRemove          = 28
	opnumRename          = 29
	opnumRenew           = 30
	opnumRestoreFH       = 31
	opnumSaveFH          = 32
	opnumSecinfo         = 33
	opnumSetattr         = 34
	opnumSetClientID     = 35
	opnumConfirmClientID = 36
	opnumVerify          = 37
	opnumWrite           = 38
	opnumReleaseOwner    = 39
	opnumBindConn        = 41
	opnumExchangeID      = 42
	opnumCreateSession   = 43
	opnumDestroySession  = 44
	opnumFreeStateid     = 45
	opnumSecinfoNoName   = 52
	opnumSequence        = 53
	opnumTestStateid     = 55
	opnumDestroyClientID = 57
	opnumAllocate        = 59
	opnumCopy            = 60
	opnumDeallocate      = 62
	opnumReadPlus        = 68
	opnumClone           = 71
	opnumGetXattr        = 72 // the first of RFC 8276
	opnumSetXattr        = 73
	opnumListXattrs      = 74
	opnumRemoveXattr     = 75
	opnumIllegal         = 10044

	firstOpnum = 3
	lastOpnum  = 75
)

// opFlags describe where an operation may appear in a compound and what it may do.
type opFlags uint32

const (
	// opMutates marks an operation that may change the file system or the protocol state, so its
	// compound must be logged. Summary.Unlogged has the exception.
	opMutates opFlags = 1 << iota
	// opAlone marks an operation that may be sent without SEQUENCE, in which case it must be the
	// only operation (RFC 8881 section 2.4).
	opAlone
	// opNeverWithSequence marks an operation that must always be the only one in its compound.
	opNeverWithSequence
	// opRefused marks an operation that always fails and so ends its compound. Its arguments are
	// not decoded.
	opRefused
	// opReleases marks an operation that releases a client's state on a file, or accompanies such
	// an operation; see resolveHeld.
	opReleases
	// opLeavesExport marks an operation that may lead from the current export into the pseudo file
	// system or a nested export.
	opLeavesExport
	// opStatusOnly marks an operation whose result is only a status, which always fits in the
	// reply.
	opStatusOnly
	// opChecksState marks an operation that only checks whether its stateids permit it, and
	// opUsesState one that needs the state itself.
	opChecksState
	opUsesState
	// opNavigates marks an operation that only sets the current or the saved filehandle.
	opNavigates
	// opReports marks an operation with a short result that describes the current file.
	opReports
	// opV40 marks the operations of NFSv4.0, which need no session. Of these, opNamesClient marks
	// one whose arguments have a client ID, and opNamesState one whose arguments have a stateid.
	opV40
	opNamesClient
	opNamesState
)

// opInfo describes one operation.
type opInfo struct {
	name   string
	minor  uint32 // the first minor version that has it in this form
	flags  opFlags
	decode func(*opArgs, *xdr.Decoder)
	run    func(*compound) nfsstatus.Status
}

func refuse(status nfsstatus.Status) func(*compound) nfsstatus.Status {
	return func(*compound) nfsstatus.Status { return status }
}

// refused describes an operation that always fails with the given status.
func refused(name string, minor uint32, status nfsstatus.Status) opInfo {
	return opInfo{name: name, minor: minor, flags: opRefused, decode: decodeNothing, run: refuse(status)}
}

var opTable [lastOpnum + 1]opInfo

// The table is filled here rather than in its declaration because the run functions refer to it.
func init() {
	const none opFlags = 0
	notSupp := func(name string, minor uint32) opInfo { return refused(name, minor, nfsstatus.ErrNotSupp) }

	// The columns are the name, the first minor version, the flags, decode and run.
	opTable = [lastOpnum + 1]opInfo{
		3:  {"ACCESS", 1, opReports, decodeCountOnly, opAccess},
		4:  {"CLOSE", 1, opMutates | opReleases | opUsesState, decodeClose, opClose},
		5:  {"COMMIT", 1, none, decodeCommit, opCommit},
		6:  {"CREATE", 1, opMutates, decodeCreate, opCreate},
		7:  notSupp("DELEGPURGE", 1),
		8:  {"DELEGRETURN", 1, opMutates | opReleases | opStatusOnly, decodeStateidOnly, opDelegReturn},
		9:  {"GETATTR", 1, opReleases | opReports, decodeBitsOnly, opGetattr},
		10: {"GETFH", 1, opReports, decodeNothing, opGetFH},
		11: {"LINK", 1, opMutates, decodeName, opLink},
		12: {"LOCK", 1, opMutates | opUsesState, decodeLock, opLock},
		13: {"LOCKT", 1, none, decodeLockt, opLockT},
		14: {"LOCKU", 1, opMutates | opReleases, decodeLocku, opLockU},
		15: {"LOOKUP", 1, opLeavesExport | opNavigates, decodeName, opLookup},
		16: {"LOOKUPP", 1, opLeavesExport | opNavigates, decodeNothing, opLookupP},
		17: {"NVERIFY", 1, none, decodeAttrsOnly, opNverify},
		18: {"OPEN", 1, opMutates, decodeOpen, opOpen},
		19: notSupp("OPENATTR", 1),
		20: notSupp("OPEN_CONFIRM", 1),
		21: {"OPEN_DOWNGRADE", 1, opMutates | opReleases | opUsesState, decodeOpenDowngrade, opOpenDowngrade},
		22: {"PUTFH", 1, opNavigates, decodePutFH, opPutFH},
		23: {"PUTPUBFH", 1, opLeavesExport | opNavigates, decodeNothing, opPutRootFH},
		24: {"PUTROOTFH", 1, opLeavesExport | opNavigates, decodeNothing, opPutRootFH},
		25: {"READ", 1, opChecksState, decodeRead, opRead},
		26: {"READDIR", 1, opLeavesExport, decodeReaddir, opReaddir},
		27: {"READLINK", 1, none, decodeNothing, opReadlink},
		28: {"REMOVE", 1, opMutates, decodeName, opRemove},
		29: {"RENAME", 1, opMutates, decodeRename, opRename},
		30: notSupp("RENEW", 1),
		31: {"RESTOREFH", 1, opNavigates, decodeNothing, opRestoreFH},
		32: {"SAVEFH", 1, opNavigates, decodeNothing, opSaveFH},
		33: {"SECINFO", 1, opLeavesExport, decodeName, opSecinfo},
		34: {"SETATTR", 1, opMutates | opChecksState, decodeSetattr, opSetattr},
		35: notSupp("SETCLIENTID", 1),
		36: notSupp("SETCLIENTID_CONFIRM", 1),
		37: {"VERIFY", 1, none, decodeAttrsOnly, opVerify},
		38: {"WRITE", 1, opMutates | opChecksState, decodeWrite, opWrite},
		39: notSupp("RELEASE_LOCKOWNER", 1),
		40: {"BACKCHANNEL_CTL", 1, opMutates, decodeBackchannelCtl, opBackchannelCtl},
		41: {"BIND_CONN_TO_SESSION", 1, opAlone | opNeverWithSequence, decodeBindConn, opBindConn},
		42: {"EXCHANGE_ID", 1, opMutates | opAlone, decodeExchangeID, opExchangeID},
		43: {"CREATE_SESSION", 1, opMutates | opAlone, decodeCreateSession, opCreateSession},
		44: {"DESTROY_SESSION", 1, opMutates | opAlone, decodeSessionOnly, opDestroySession},
		45: {"FREE_STATEID", 1, opMutates | opUsesState, decodeStateidOnly, opFreeStateid},
		46: {"GET_DIR_DELEGATION", 1, none, decodeGetDirDelegation, opGetDirDelegation},
		47: notSupp("GETDEVICEINFO", 1),
		48: notSupp("GETDEVICELIST", 1),
		49: notSupp("LAYOUTCOMMIT", 1),
		50: refused("LAYOUTGET", 1, nfsstatus.ErrLayoutUnavailable),
		51: notSupp("LAYOUTRETURN", 1),
		52: {"SECINFO_NO_NAME", 1, opLeavesExport, decodeSecinfoNoName, opSecinfoNoName},
		53: {"SEQUENCE", 1, none, decodeSequence, opSequence},
		54: notSupp("SET_SSV", 1),
		55: {"TEST_STATEID", 1, none, decodeTestStateid, opTestStateid},
		56: notSupp("WANT_DELEGATION", 1),
		57: {"DESTROY_CLIENTID", 1, opMutates | opAlone, decodeClientIDOnly, opDestroyClientID},
		58: {"RECLAIM_COMPLETE", 1, opMutates, decodeFlagOnly, opReclaimComplete},
		59: {"ALLOCATE", 2, opMutates | opChecksState, decodeIO, opAllocate},
		60: {"COPY", 2, opMutates | opChecksState, decodeCopy, opCopy},
		61: notSupp("COPY_NOTIFY", 2),
		62: {"DEALLOCATE", 2, opMutates | opChecksState, decodeIO, opDeallocate},
		63: {"IO_ADVISE", 2, none, decodeIOAdvise, opIOAdvise},
		64: notSupp("LAYOUTERROR", 2),
		65: notSupp("LAYOUTSTATS", 2),
		66: notSupp("OFFLOAD_CANCEL", 2),
		67: notSupp("OFFLOAD_STATUS", 2),
		68: {"READ_PLUS", 2, opChecksState, decodeRead, opReadPlus},
		69: {"SEEK", 2, opChecksState, decodeSeek, opSeek},
		70: notSupp("WRITE_SAME", 2),
		71: {"CLONE", 2, opMutates | opChecksState, decodeClone, opClone},
		72: {"GETXATTR", 2, none, decodeName, opGetXattr},
		73: {"SETXATTR", 2, opMutates, decodeSetXattr, opSetXattr},
		74: {"LISTXATTRS", 2, none, decodeListXattrs, opListXattrs},
		75: {"REMOVEXATTR", 2, opMutates, decodeName, opRemoveXattr},
	}

	initOpTable40()
}

var illegalOp = refused("ILLEGAL", 0, nfsstatus.ErrOpIllegal)

// opOf returns the description of op in a minor version, or illegalOp if op is not defined there.
func opOf(op, minor uint32) *opInfo {
	switch {
	case op < firstOpnum || op > lastOpnum:
		return &illegalOp
	case opTable[op].minor <= minor:
		// The entries of opTable start at minor version 1, so NFSv4.0 never gets here.
		return &opTable[op]
	case minor == 0 && op <= lastOpnum40:
		return &opTable40[op]
	}
	return &illegalOp
}

// checkPosition checks whether an operation may appear at position i in a compound of count
// operations (RFC 8881 section 2.10.6.1 and the descriptions of the individual operations).
func checkPosition(info *opInfo, op uint32, i, count uint32) nfsstatus.Status {
	// An illegal operation gets NFS4ERR_OP_ILLEGAL when it runs, rather than an error for its
	// position.
	first := i == 0
	mayLead := op == opnumSequence || info == &illegalOp
	if first && mayLead {
		return nfsstatus.OK
	}

	// NFSv4.0 has no sessions, and limits only the number of operations.
	if info.flags&opV40 != 0 {
		if count > maxOps40 {
			return nfsstatus.ErrResource
		}
		return nfsstatus.OK
	}

	if first {
		// The compound has no SEQUENCE.
		if info.flags&opAlone == 0 {
			return nfsstatus.ErrOpNotInSession
		}
		if count != 1 {
			return nfsstatus.ErrNotOnlyOp
		}
		return nfsstatus.OK
	}

	if info.flags&opNeverWithSequence != 0 {
		return nfsstatus.ErrNotOnlyOp
	}
	if op == opnumSequence {
		return nfsstatus.ErrSequencePos
	}
	return nfsstatus.OK
}
