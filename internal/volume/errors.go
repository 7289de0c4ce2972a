package volume

import "holdfast/internal/wire/nfsstatus"

// Errno is the outcome of a filesystem operation.
type Errno = nfsstatus.Status

// The errors that the filesystem returns.
const (
	OK             = nfsstatus.OK
	ErrPerm        = nfsstatus.ErrPerm
	ErrNoEnt       = nfsstatus.ErrNoEnt
	ErrIO          = nfsstatus.ErrIO
	ErrNXIO        = nfsstatus.ErrNXIO
	ErrAccess      = nfsstatus.ErrAccess
	ErrExist       = nfsstatus.ErrExist
	ErrXDev        = nfsstatus.ErrXDev
	ErrNotDir      = nfsstatus.ErrNotDir
	ErrIsDir       = nfsstatus.ErrIsDir
	ErrInval       = nfsstatus.ErrInval
	ErrFBig        = nfsstatus.ErrFBig
	ErrNoSpace     = nfsstatus.ErrNoSpace
	ErrROFS        = nfsstatus.ErrROFS
	ErrMLink       = nfsstatus.ErrMLink
	ErrNameTooLong = nfsstatus.ErrNameTooLong
	ErrNotEmpty    = nfsstatus.ErrNotEmpty
	ErrDQuot       = nfsstatus.ErrDQuot
	ErrStale       = nfsstatus.ErrStale
	ErrBadHandle   = nfsstatus.ErrBadHandle
	ErrBadCookie   = nfsstatus.ErrBadCookie
	ErrNotSupp     = nfsstatus.ErrNotSupp
	ErrServerFault = nfsstatus.ErrServerFault
	ErrBadType     = nfsstatus.ErrBadType
	ErrDelay       = nfsstatus.ErrDelay
	ErrSymlink     = nfsstatus.ErrSymlink
	ErrFileOpen    = nfsstatus.ErrFileOpen
	ErrNoXattr     = nfsstatus.ErrNoXattr
	ErrXattrTooBig = nfsstatus.ErrXattrTooBig
)
