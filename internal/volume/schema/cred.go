package schema

import (
	"slices"

	"holdfast/internal/volume/acl"
)

// Permission bits of a mode.
const (
	modeSetUID = 0o4000
	ModeSetGID = 0o2000
	ModeSticky = 0o1000
	modeGroupX = 0o010
	ModeBits   = 0o7777
	ModeGroup  = 0o070
	modePerms  = 0o777

	PermRead  = acl.Read
	PermWrite = acl.Write
	PermExec  = acl.Execute
)

// WithoutPrivileges returns the mode after a user other than the superuser has changed the content.
// Like Linux, it clears setuid, and clears setgid if the file is group-executable or the user is
// not in the file's group, which is gid.
func WithoutPrivileges(cred *Cred, mode, gid uint32) uint32 {
	mode &^= modeSetUID

	groupExecutable := mode&modeGroupX != 0
	outsideGroup := cred != nil && cred.UID != 0 && !cred.InGroup(gid)
	if groupExecutable || outsideGroup {
		mode &^= ModeSetGID
	}
	return mode
}

// Cred is the identity that an operation runs as, after squashing.
type Cred struct {
	UID, GID uint32
	Groups   []uint32

	// Export and NoSnapshotDir are those of the caller's Rule.
	Export        uint32
	NoSnapshotDir bool
}

// InGroup reports whether the caller belongs to gid.
func (c *Cred) InGroup(gid uint32) bool {
	if c.GID == gid {
		return true
	}
	return slices.Contains(c.Groups, gid)
}
