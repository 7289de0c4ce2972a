package volume

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// The configuration and the volume have these types in common.
type (
	// Rule is one client's access to one export.
	Rule = exportfs.Rule
	// Usage is an amount of space, or a limit on it.
	Usage = exportfs.Usage
	// Quota holds the limits of an export.
	Quota = exportfs.Quota
)

// The types of package schema that the users of a volume need.
type (
	Cred         = schema.Cred
	DirEntry     = schema.DirEntry
	ExportSpec   = schema.ExportSpec
	Export       = schema.Export
	Secret       = schema.Secret
	Handles      = schema.Handles
	Handle       = schema.Handle
	Ino          = schema.Ino
	FileType     = schema.FileType
	Inode        = schema.Inode
	FileID       = schema.FileID
	OwnerUsage   = schema.OwnerUsage
	SnapshotSpec = schema.SnapshotSpec
	Xattr        = schema.Xattr
)

// The constants of package schema that the users of a volume need.
const (
	TransferRollback = schema.TransferRollback
	TransferReceive  = schema.TransferReceive
	HandleBytes      = schema.HandleBytes
	RootIno          = schema.RootIno
	TypeFile         = schema.TypeFile
	TypeDir          = schema.TypeDir
	TypeBlock        = schema.TypeBlock
	TypeChar         = schema.TypeChar
	TypeSymlink      = schema.TypeSymlink
	TypeSocket       = schema.TypeSocket
	TypeFIFO         = schema.TypeFIFO
	MaxNameBytes     = schema.MaxNameBytes
	MaxSymlinkBytes  = schema.MaxSymlinkBytes
	MaxFileBytes     = schema.MaxFileBytes
	MaxLinks         = schema.MaxLinks
	InlineBytes      = schema.InlineBytes
	RootID           = schema.RootID
	User             = schema.User
	Group            = schema.Group
	MirrorOwner      = schema.MirrorOwner
	ScheduleOwner    = schema.ScheduleOwner
	SnapshotDir      = schema.SnapshotDir
	MaxXattrBytes    = schema.MaxXattrBytes
)

// The errors of package schema that the users of a volume need.
const (
	ErrBadCommand = schema.ErrBadCommand
	ErrNotFound   = schema.ErrNotFound
	ErrConflict   = schema.ErrConflict
	ErrBusy       = schema.ErrBusy
	ErrFull       = schema.ErrFull
)
