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
	open       *dir // set for a directory while it is being visited
	name       string
	hostIno    uint64 // inode number
	mode       uint16
	links      uint32
	uid, gid   uint32
	size       uint64
	blocks     uint64 // in units of 512 bytes
	rdev       uint64 // encoded as in volume.Inode
	atime      int64
	mtime      int64
	ctime      int64
	btime      int64
	device     [2]uint32
	attributes uint64

	mayVanish bool // set by a visitor that does not mind if this directory is removed before its visit
	top       bool // the root of the walk
	mounted   bool // a mount point of another file system, or a bind mount
	// ino is the inode number in the volume. For a directory, parent is the inode number of its
	// parent.
	ino, parent schema.Ino
}

func (f *file) isDir() bool     { return f.mode&unix.S_IFMT == unix.S_IFDIR }
func (f *file) isRegular() bool { return f.mode&unix.S_IFMT == unix.S_IFREG }

// statAt returns the attributes of name relative to dir, which is an open directory or
// unix.AT_FDCWD. An empty name refers to dir itself.
func statAt(dir int, name string) (*file, error) {
	var st unix.Statx_t
	if err := unix.Statx(dir, name, unix.AT_SYMLINK_NOFOLLOW|unix.AT_EMPTY_PATH, unix.STATX_BASIC_STATS|unix.STATX_BTIME, &st); err != nil {
		return nil, err
	}
	at := func(t unix.StatxTimestamp) int64 { return t.Sec*1e9 + int64(t.Nsec) }
	return &file{
		name: name, hostIno: st.Ino, mode: st.Mode, links: st.Nlink, uid: st.Uid, gid: st.Gid, size: st.Size, blocks: st.Blocks,
		rdev:  uint64(st.Rdev_major)<<32 | uint64(st.Rdev_minor),
		atime: at(st.Atime), mtime: at(st.Mtime), ctime: at(st.Ctime), btime: at(st.Btime),
		device: [2]uint32{st.Dev_major, st.Dev_minor}, attributes: st.Attributes,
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
	first.top = true
	return walkBelow(top, first, skip, visit)
}

var errVanished = errors.New("the directory was removed")

func skipNothing(string) bool { return false }

func walkBelow(above *dir, dir *file, skip func(name string) bool, visit func(dir *file, entries []*file) error) (err error) {
	if dir.open, err = above.open(dir.name); err != nil {
		if dir.mayVanish && errors.Is(err, os.ErrNotExist) {
			return errVanished
		}
		return err
	}
	defer dir.open.close(&err)
	entries, err := dir.open.entries(skip)
	if err != nil {
		return err
	}
	for _, e := range entries {
		e.mounted = e.device != dir.device || e.attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
	}
	if err := visit(dir, entries); err != nil {
		return err
	}
	for _, e := range slices.DeleteFunc(entries, func(e *file) bool { return !e.isDir() || e.mounted }) {
		if err := walkBelow(dir.open, e, skipNothing, visit); err != nil && !errors.Is(err, errVanished) {
			return err
		}
	}
	return nil
}

// entries reads a directory that is open for reading. It omits entries that disappear in the
// meantime.
func (d *dir) entries(skip func(name string) bool) (entries []*file, err error) {
	for {
		names, err := d.f.Readdirnames(4096)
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
			f, err := statAt(d.fd(), name)
			if errors.Is(err, os.ErrNotExist) {
				continue
			}
			if err != nil {
				return nil, &os.PathError{Op: "stat", Path: filepath.Join(d.name, name), Err: err}
			}
			entries = append(entries, f)
		}
	}
}

// data returns the data ranges of a sparse file, or nil if the file has no holes.
func (f *file) data(path string) ([]volume.DataRange, error) {
	if f.blocks*512 >= f.size {
		return nil, nil
	}
	in, err := openNoAtime(unix.AT_FDCWD, path, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(in)
	ranges := []volume.DataRange{}
	for at := int64(0); ; {
		from, err := unix.Seek(in, at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return ranges, nil
		}
		if err == nil {
			at, err = unix.Seek(in, from, unix.SEEK_HOLE)
		}
		if err != nil {
			return nil, &os.PathError{Op: "find holes in", Path: path, Err: err}
		}
		ranges = append(ranges, volume.DataRange{From: uint64(from), To: uint64(at)})
	}
}

// Names of extended attributes.
const (
	userPrefix     = "user."
	aclName        = "system.posix_acl_access"
	defaultACLName = "system.posix_acl_default"
	labelName      = "security.selinux"
)

// attributes are the extended attributes of a file.
type attributes struct {
	user            map[string][]byte // without their prefix
	acl, defaultACL acl.ACL
	other           []string // names of attributes that a volume does not preserve
}

// readAttributes reads the extended attributes of a file.
func readAttributes(path string) (a attributes, err error) {
	names, err := readGrowing(func(buf []byte) (int, error) { return unix.Llistxattr(path, buf) })
	if errors.Is(err, unix.EOPNOTSUPP) || (len(names) == 0 && err == nil) {
		return a, nil
	}
	if err != nil {
		return a, &os.PathError{Op: "list attributes of", Path: path, Err: err}
	}
	for _, name := range strings.Split(strings.TrimSuffix(string(names), "\x00"), "\x00") {
		user := strings.HasPrefix(name, userPrefix)
		switch {
		case user, name == aclName, name == defaultACLName:
		case name != labelName:
			a.other = append(a.other, name)
			continue
		default:
			continue
		}
		value, err := readGrowing(func(buf []byte) (int, error) { return unix.Lgetxattr(path, name, buf) })
		if err != nil {
			return a, &os.PathError{Op: "read " + name + " of", Path: path, Err: err}
		}
		if !user {
			switch list, err := decodeACL(value); {
			case err != nil: // XFS allows more entries than NFS does
				a.other = append(a.other, name)
			case name == aclName:
				a.acl = list
			default:
				a.defaultACL = list
			}
			continue
		}
		if a.user == nil {
			a.user = map[string][]byte{}
		}
		a.user[strings.TrimPrefix(name, userPrefix)] = value
	}
	return a, nil
}

// readGrowing calls fn, growing the buffer until it is large enough. When called with nil, fn must
// return the required size.
func readGrowing(fn func(buf []byte) (int, error)) ([]byte, error) {
	buf := make([]byte, 256)
	for {
		n, err := fn(buf)
		if errors.Is(err, unix.ERANGE) {
			if n, err = fn(nil); err == nil {
				buf = make([]byte, n+256)
				continue
			}
		}
		if err != nil {
			return nil, err
		}
		return slices.Clip(buf[:n]), nil
	}
}
