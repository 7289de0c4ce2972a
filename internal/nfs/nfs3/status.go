package nfs3

import "holdfast/internal/wire/nfsstatus"

// status is nfsstat3 (RFC 1813 section 2.6).
type status uint32

// The values of nfsstat3 that this server returns.
const (
	stOK          = status(nfsstatus.OK)
	stPerm        = status(nfsstatus.ErrPerm)
	stNoEnt       = status(nfsstatus.ErrNoEnt)
	stIO          = status(nfsstatus.ErrIO)
	stNXIO        = status(nfsstatus.ErrNXIO)
	stAccess      = status(nfsstatus.ErrAccess)
	stExist       = status(nfsstatus.ErrExist)
	stXDev        = status(nfsstatus.ErrXDev)
	stNotDir      = status(nfsstatus.ErrNotDir)
	stIsDir       = status(nfsstatus.ErrIsDir)
	stInval       = status(nfsstatus.ErrInval)
	stFBig        = status(nfsstatus.ErrFBig)
	stNoSpace     = status(nfsstatus.ErrNoSpace)
	stROFS        = status(nfsstatus.ErrROFS)
	stMLink       = status(nfsstatus.ErrMLink)
	stNameTooLong = status(nfsstatus.ErrNameTooLong)
	stNotEmpty    = status(nfsstatus.ErrNotEmpty)
	stDQuot       = status(nfsstatus.ErrDQuot)
	stStale       = status(nfsstatus.ErrStale)
	stBadHandle   = status(nfsstatus.ErrBadHandle)
	stNotSync     = status(nfsstatus.ErrNotSync)
	stBadCookie   = status(nfsstatus.ErrBadCookie)
	stNotSupp     = status(nfsstatus.ErrNotSupp)
	stTooSmall    = status(nfsstatus.ErrTooSmall)
	stServerFault = status(nfsstatus.ErrServerFault)
	stBadType     = status(nfsstatus.ErrBadType)
	stJukebox     = status(nfsstatus.ErrDelay)
)

// statusOf converts a volume error to a version 3 status. Errors that exist only in version 4 map
// to the closest status that a version 3 client understands.
func statusOf(errno nfsstatus.Status) status {
	switch st := status(errno); st {
	case stOK, stPerm, stNoEnt, stIO, stNXIO, stAccess, stExist, stXDev, stNotDir, stIsDir, stInval,
		stFBig, stNoSpace, stROFS, stMLink, stNameTooLong, stNotEmpty, stDQuot, stStale, stBadHandle,
		stBadCookie, stNotSupp, stServerFault, stBadType, stJukebox:
		return st
	}

	switch errno {
	case nfsstatus.ErrSymlink:
		return stInval
	case nfsstatus.ErrFileOpen:
		return stAccess
	}
	return stServerFault
}
