package adopt

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"holdfast/internal/volume"
	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/schema"
)

// file holds the host's attributes of a file.
type file struct {
	openDir    *dir // set for a directory while it is being visited
	name       string
	hostIno    uint64 // inode number
	mode       uint16
	links      uint32
	uid, gid   uint32
	size       uint64
	blocks     uint64 // in units of 512 bytes
	rdev       uint64 // encoded as in schema.Inode
	atime      int64
	mtime      int64
	ctime      int64
	btime      int64
	device     [2]uint32 // major and minor number of its file system
	statxFlags uint64    // STATX_ATTR flags

	mayVanish    bool // set by a visitor that does not mind if this directory is removed before its visit
	isTop        bool // the root of the walk
	isMountPoint bool // a mount point of another file system, or a bind mount
	// ino is the inode number in the volume. For a directory, parentIno is the inode number of its
	// parent.
	ino, parentIno schema.Ino
}

func (f *file) isDir() bool     { return f.mode&unix.S_IFMT == unix.S_IFDIR }
func (f *file) isRegular() bool { return f.mode&unix.S_IFMT == unix.S_IFREG }

// hasObject reports whether an adoption links the file into the store.
func (f *file) hasObject() bool { return f.isRegular() && f.size > 0 }

// modeBits returns the mode without the type of the file.
func (f *file) modeBits() uint32 { return uint32(f.mode) & 0o7777 }

// allocatedBytes returns the space that the file takes on its disk.
func (f *file) allocatedBytes() uint64 { return f.blocks * 512 }

// statAt returns the attributes of name relative to dir, which is an open directory or
// unix.AT_FDCWD. An empty name refers to dir itself.
func statAt(dir int, name string) (*file, error) {
	const flags = unix.AT_SYMLINK_NOFOLLOW | unix.AT_EMPTY_PATH
	var stat unix.Statx_t
	if err := unix.Statx(dir, name, flags, unix.STATX_BASIC_STATS|unix.STATX_BTIME, &stat); err != nil {
		return nil, err
	}

	nanos := func(t unix.StatxTimestamp) int64 { return t.Sec*1e9 + int64(t.Nsec) }
	return &file{
		name:       name,
		hostIno:    stat.Ino,
		mode:       stat.Mode,
		links:      stat.Nlink,
		uid:        stat.Uid,
		gid:        stat.Gid,
		size:       stat.Size,
		blocks:     stat.Blocks,
		rdev:       uint64(stat.Rdev_major)<<32 | uint64(stat.Rdev_minor),
		atime:      nanos(stat.Atime),
		mtime:      nanos(stat.Mtime),
		ctime:      nanos(stat.Ctime),
		btime:      nanos(stat.Btime),
		device:     [2]uint32{stat.Dev_major, stat.Dev_minor},
		statxFlags: stat.Attributes,
	}, nil
}

// walk calls visit for top and each directory below it, along with the directory's entries. skip
// selects the entries of top to leave out.
func walk(top *dir, skip func(name string) bool, visit func(dir *file, entries []*file) error) error {
	first, err := top.stat()
	if err != nil {
		return &os.PathError{Op: "stat", Path: top.name, Err: err}
	}
	first.name = "."
	first.isTop = true
	return walkBelow(top, first, skip, visit)
}

var errVanished = errors.New("the directory was removed")

func skipNothing(string) bool { return false }

// walkBelow visits dir, which is an entry of above, and then its subdirectories. It does not enter
// mount points.
func walkBelow(
	above *dir, dir *file, skip func(name string) bool, visit func(dir *file, entries []*file) error,
) (err error) {
	if dir.openDir, err = above.open(dir.name); err != nil {
		if dir.mayVanish && errors.Is(err, os.ErrNotExist) {
			return errVanished
		}
		return err
	}
	defer dir.openDir.close(&err)

	entries, err := dir.openDir.entries(skip)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		entry.isMountPoint = entry.device != dir.device || entry.statxFlags&unix.STATX_ATTR_MOUNT_ROOT != 0
	}
	if err := visit(dir, entries); err != nil {
		return err
	}

	subdirs := slices.DeleteFunc(entries, func(entry *file) bool { return !entry.isDir() || entry.isMountPoint })
	for _, subdir := range subdirs {
		if err := walkBelow(dir.openDir, subdir, skipNothing, visit); err != nil && !errors.Is(err, errVanished) {
			return err
		}
	}
	return nil
}

// entries reads a directory that is open for reading. It omits entries that disappear in the
// meantime.
func (d *dir) entries(skip func(name string) bool) (entries []*file, err error) {
	const namesPerRead = 4096
	for {
		names, err := d.file.Readdirnames(namesPerRead)
		if errors.Is(err, io.EOF) {
			return entries, nil
		}
		if err != nil {
			return nil, err
		}

		for _, name := range names {
			if skip(name) {
				continue
			}
			entry, err := statAt(d.fd(), name)
			if errors.Is(err, os.ErrNotExist) {
				continue
			}
			if err != nil {
				return nil, &os.PathError{Op: "stat", Path: filepath.Join(d.name, name), Err: err}
			}
			entries = append(entries, entry)
		}
	}
}

// dataRanges returns the data ranges of a sparse file, or nil if the file has no holes.
func (f *file) dataRanges(path string) ([]volume.DataRange, error) {
	if f.allocatedBytes() >= f.size {
		return nil, nil
	}

	input, err := openNoAtime(unix.AT_FDCWD, path, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(input)

	ranges := []volume.DataRange{} // not nil, even if the whole file is a hole
	var hole int64
	for {
		from, err := unix.Seek(input, hole, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) { // no more data
			return ranges, nil
		}
		if err != nil {
			return nil, &os.PathError{Op: "find holes in", Path: path, Err: err}
		}

		hole, err = unix.Seek(input, from, unix.SEEK_HOLE)
		if err != nil {
			return nil, &os.PathError{Op: "find holes in", Path: path, Err: err}
		}
		ranges = append(ranges, volume.DataRange{From: uint64(from), To: uint64(hole)})
	}
}

// Names of extended attributes.
const (
	userPrefix     = "user."
	aclName        = "system.posix_acl_access"
	defaultACLName = "system.posix_acl_default"
	labelName      = "security.selinux"
)

// isPOSIXACL reports whether an extended attribute is the access ACL or the default ACL.
func isPOSIXACL(name string) bool { return name == aclName || name == defaultACLName }

// attributes are the extended attributes of a file.
type attributes struct {
	user            map[string][]byte // without their prefix
	acl, defaultACL acl.ACL
	lostNames       []string // names of attributes that a volume does not preserve
}

// readAttributes reads the extended attributes of a file, except for its SELinux label.
func readAttributes(path string) (attributes, error) {
	var attrs attributes
	names, err := readGrowing(func(buf []byte) (int, error) { return unix.Llistxattr(path, buf) })
	if errors.Is(err, unix.EOPNOTSUPP) {
		return attrs, nil
	}
	if err != nil {
		return attrs, &os.PathError{Op: "list attributes of", Path: path, Err: err}
	}
	if len(names) == 0 {
		return attrs, nil
	}

	for _, name := range strings.Split(strings.TrimSuffix(string(names), "\x00"), "\x00") {
		if name == labelName {
			continue
		}
		if !strings.HasPrefix(name, userPrefix) && !isPOSIXACL(name) {
			attrs.lostNames = append(attrs.lostNames, name)
			continue
		}

		value, err := readGrowing(func(buf []byte) (int, error) { return unix.Lgetxattr(path, name, buf) })
		if err != nil {
			return attrs, &os.PathError{Op: "read " + name + " of", Path: path, Err: err}
		}
		attrs.add(name, value)
	}
	return attrs, nil
}

// add adds a user attribute or a POSIX ACL.
func (a *attributes) add(name string, value []byte) {
	if key, isUser := strings.CutPrefix(name, userPrefix); isUser {
		if a.user == nil {
			a.user = map[string][]byte{}
		}
		a.user[key] = value
		return
	}

	list, err := decodeACL(value)
	switch {
	case err != nil: // XFS allows more entries than NFS does
		a.lostNames = append(a.lostNames, name)
	case name == aclName:
		a.acl = list
	default:
		a.defaultACL = list
	}
}

// readGrowing calls read, growing the buffer until it is large enough. When called with nil, read
// must return the required size.
func readGrowing(read func(buf []byte) (int, error)) ([]byte, error) {
	const spareBytes = 256
	buf := make([]byte, spareBytes)
	for {
		size, err := read(buf)
		if err == nil {
			return slices.Clip(buf[:size]), nil
		}
		if !errors.Is(err, unix.ERANGE) {
			return nil, err
		}

		size, err = read(nil)
		if err != nil {
			return nil, err
		}
		buf = make([]byte, size+spareBytes)
	}
}
