package adopt

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"

	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// Privileged selects how to treat files that grant privileges on this machine: setuid and setgid
// programs, and devices. The service could have forged them. A volume that contains such files is
// not released until an administrator has chosen.
type Privileged string

// The administrator's choices.
const (
	KeepPrivileged Privileged = "keep"
	DropPrivileged Privileged = "drop" // clear the bits on programs, and restrict devices to root
)

// releaser builds a plain directory from a volume, inside the private work directory. It does not
// trust the volume.
type releaser struct {
	c          Copy
	v          *volume.Volume
	top        string
	privileged Privileged
	lose       func(what error)
	undecided  findings
	names      map[schema.Ino]string          // paths of directories, and the first path of each hard-linked file
	lost       map[schema.Ino][]content.Range // damaged blocks
	files      int
	say        func(string)
}

// releasedDir is a directory whose attributes are set after it has been populated.
type releasedDir struct {
	path string
	n    *schema.Inode
}

// entry is a directory entry with its inode and the other metadata that the volume stores for it.
type entry struct {
	name    string
	n       *schema.Inode
	xattrs  map[string][]byte
	content []byte // for an inline file
	// incomplete is set for the directory of a restore, a clone or a deletion that has not
	// finished.
	incomplete bool
}

func (w *releaser) run(ctx context.Context) error {
	top := w.top
	root := entry{n: &schema.Inode{Ino: schema.RootIno}}
	var errno nfsstatus.Status
	w.v.View(func(tx *volume.Tx) { errno = root.read(tx) })
	if errno != nfsstatus.OK {
		return fmt.Errorf("read the volume's root: %w", errno)
	}
	if root.n.Type != schema.TypeDir {
		return errors.New("the volume is damaged or forged: its root is not a directory")
	}
	all := []releasedDir{{top, root.n}}
	if err := w.dir(top, &root); err != nil {
		return err
	}
	for i := 0; i < len(all); i++ {
		entries, err := w.read(all[i].n)
		if err != nil {
			return fmt.Errorf("read directory %s: %w", all[i].path, err)
		}
		for _, e := range entries {
			if !isName(e.name) || (e.n.Type == schema.TypeDir && w.names[e.n.Ino] != "") {
				return fmt.Errorf("the volume is damaged or forged: invalid entry %q in %q", e.name, all[i].path)
			}
			path := filepath.Join(all[i].path, e.name)
			if e.incomplete {
				if err := w.leaveOutIncomplete(path); err != nil {
					return err
				}
				continue
			}
			if e.n.Type == schema.TypeDir {
				w.names[e.n.Ino] = path
				if err := w.dir(path, &e); err != nil {
					return err
				}
				all = append(all, releasedDir{path, e.n})
			} else if err := w.withShortPath(path, func(short string) error { return w.file(path, short, &e) }); err != nil {
				return fmt.Errorf("%s: %w", path, err)
			}
		}
		w.say(fmt.Sprintf("creating the directory: %d files", w.files))
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}
	for _, d := range slices.Backward(all) {
		if err := w.withShortPath(d.path, func(short string) error { return w.setAttributes(d.path, short, w.safeAttributes(d.path, d.n)) }); err != nil {
			return err
		}
	}
	if w.undecided.count > 0 {
		w.undecided.text = "these files would grant privileges on this machine, as setuid and setgid programs and devices do. If you trust the service and its clients, add --privileged keep; otherwise add --privileged drop"
		return errors.New(texts(&w.undecided)[0])
	}
	return nil
}

// hasDir reports whether run has created a directory for a path within the volume.
func (w *releaser) hasDir(path string) bool {
	at := w.top
	for name := range strings.SplitSeq(strings.Trim(path, "/"), "/") {
		at = filepath.Join(at, name)
		if info, err := os.Lstat(at); err != nil || !isName(name) || !info.IsDir() {
			return false
		}
	}
	return true
}

// inVolume returns the quoted path of a file within the volume, for messages.
func (w *releaser) inVolume(path string) string {
	return quoted(filepath.Join("/", strings.TrimPrefix(path, w.top)))
}

// withShortPath calls do with a path to the same file that is short enough for the kernel.
func (w *releaser) withShortPath(path string, do func(short string) error) (err error) {
	if len(path) < unix.PathMax {
		return do(path)
	}
	above := filepath.Dir(path)
	names := strings.Split(strings.TrimPrefix(above, w.top), "/")
	names[0] = w.top
	d, err := openBelow(unix.AT_FDCWD, names, above)
	if err != nil {
		return err
	}
	defer d.close(&err)
	return do(d.path(filepath.Base(path)))
}

// leaveOut handles an error that means the file system cannot store part of a file. If the
// administrator has accepted such losses, it reports the loss and returns nil. This choice exists
// because the volume has already been deleted, so no client can fix the file.
func (w *releaser) leaveOut(what, path string, err error) error {
	var errno unix.Errno
	limits := []unix.Errno{unix.ENOSPC, unix.E2BIG, unix.ERANGE, unix.EOPNOTSUPP, unix.EFBIG, unix.ENAMETOOLONG}
	if !errors.As(err, &errno) || !slices.Contains(limits, errno) {
		return err
	}
	err = fmt.Errorf("the file system cannot store %s %s: %w", what, w.inVolume(path), errno)
	if w.lose == nil {
		return fmt.Errorf("%w. If the disk is full, free some space. Otherwise add --lossy to omit it", err)
	}
	w.lose(err)
	return nil
}

// leaveOutIncomplete is like leaveOut, for a directory whose files had not all arrived.
func (w *releaser) leaveOutIncomplete(path string) error {
	err := fmt.Errorf("%s was still being restored, cloned or deleted", w.inVolume(path))
	if w.lose == nil {
		return fmt.Errorf("%w. Add --lossy to omit it", err)
	}
	w.lose(err)
	return nil
}

// isName reports whether name is a valid name for a directory entry.
func isName(name string) bool {
	return name != "" && name != "." && name != ".." && !strings.Contains(name, "/")
}

// safeAttributes returns the attributes that a file may safely have on this machine, according to
// the Privileged setting.
func (w *releaser) safeAttributes(path string, n *schema.Inode) *schema.Inode {
	safe := *n
	switch {
	case w.privileged == KeepPrivileged:
		return n
	case n.Type == schema.TypeFile && runsAsOwner(n.Mode):
		safe.Mode &^= setID
	case n.Type == schema.TypeBlock || n.Type == schema.TypeChar:
		safe.UID = 0
		safe.Mode = n.Mode & 0o700
		safe.ACL = ""
	case n.Type == schema.TypeDir && (isPrivate(n.UID, n.Mode) || n.UID == sameOwner):
		safe.Mode &^= unix.S_ISVTX // otherwise it could pass for the private work directory
	default:
		return n
	}
	if w.privileged != DropPrivileged {
		w.undecided.add(w.inVolume(path))
	}
	return &safe
}

// sameOwner is the UID that makes chown leave the owner unchanged.
const sameOwner = ^uint32(0)

// create creates a new file. It does not follow an existing symlink at path.
func create(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}

// read reads a directory of the volume, including all metadata of its entries.
func (w *releaser) read(dir *schema.Inode) (entries []entry, err error) {
	w.v.View(func(tx *volume.Tx) {
		_, errno := tx.Tree.ReadDir(dir, 0, func(e schema.DirEntry) bool {
			entries = append(entries, entry{name: e.Name, n: &schema.Inode{Ino: e.Ino}})
			return true
		})
		for i := range entries {
			if errno != nfsstatus.OK {
				break
			}
			errno = entries[i].read(tx)
		}
		if errno != nfsstatus.OK {
			err = errno
		}
	})
	return entries, err
}

func (e *entry) read(tx *volume.Tx) (errno nfsstatus.Status) {
	if e.n, errno = tx.Inode(e.n.Ino, 0); errno != nfsstatus.OK {
		return errno
	}
	names, errno := tx.Tree.Xattrs(nil, e.n)
	e.incomplete = errno == nfsstatus.ErrDelay || errno == nfsstatus.ErrAccess
	if e.incomplete {
		return nfsstatus.OK
	}
	for _, name := range names {
		if e.xattrs == nil {
			e.xattrs = map[string][]byte{}
		}
		if e.xattrs[name], errno = tx.Tree.Xattr(nil, e.n, name); errno != nfsstatus.OK {
			return errno
		}
	}
	if errno == nfsstatus.OK && e.n.Type == schema.TypeFile && e.n.Inline {
		e.content = make([]byte, e.n.Size)
		_, _, errno = tx.Files.Read(e.n, 0, e.content)
	}
	return errno
}

func (w *releaser) dir(path string, e *entry) error {
	return w.withShortPath(path, func(short string) error {
		if err := os.Mkdir(short, 0o700); err != nil {
			return err
		}
		return w.setXattrs(path, short, e.xattrs)
	})
}

// file creates anything other than a directory.
func (w *releaser) file(path, short string, e *entry) error {
	n := e.n
	if first := w.names[n.Ino]; first != "" {
		return w.withShortPath(first, func(first string) error { return os.Link(first, short) })
	}
	if n.Nlink > 1 {
		w.names[n.Ino] = path
	}
	w.files++
	var err error
	switch n.Type {
	case schema.TypeFile:
		if err = w.content(path, short, e); err == nil {
			err = w.setXattrs(path, short, e.xattrs)
		}
	case schema.TypeSymlink:
		if err = os.Symlink(n.Target, short); errors.Is(err, unix.ENAMETOOLONG) {
			delete(w.names, n.Ino)
			return w.leaveOut("the symbolic link", path, err)
		}
	default:
		kinds := map[schema.FileType]uint32{schema.TypeBlock: unix.S_IFBLK, schema.TypeChar: unix.S_IFCHR, schema.TypeFIFO: unix.S_IFIFO, schema.TypeSocket: unix.S_IFSOCK}
		if kinds[n.Type] == 0 {
			return fmt.Errorf("the volume is damaged or forged: there are no files of type %d", n.Type)
		}
		err = unix.Mknod(short, kinds[n.Type]|0o600, int(unix.Mkdev(uint32(n.Rdev>>32), uint32(n.Rdev))))
	}
	if err != nil {
		return err
	}
	return w.setAttributes(path, short, w.safeAttributes(path, n))
}

// content creates a regular file. If the file has an object in the store, content hard-links that
// object.
func (w *releaser) content(path, short string, e *entry) error {
	if e.n.Inline {
		return create(short, e.content)
	}
	if !e.n.Plain() {
		return w.copy(path, short, e.n)
	}
	object, whole := w.c.Object(e.n.Ino)
	if !whole {
		return errors.New("the volume stores this file in several parts")
	}
	err := os.Link(object, short)
	if errors.Is(err, os.ErrNotExist) { // the whole file is a hole
		err = create(short, nil)
	}
	if err != nil {
		return err
	}
	f, err := statAt(unix.AT_FDCWD, short)
	if err == nil && f.links > 2 {
		return errOtherLinks(object)
	}
	if err == nil && f.size != e.n.Size { // there is a hole or padding at the end
		err = w.leaveOut("the hole at the end of", path, os.Truncate(short, int64(e.n.Size)))
	}
	if lost := w.lost[e.n.Ino]; err == nil && len(lost) > 0 {
		err = w.zeroLost(path, short, e.n, lost)
	}
	return err
}

// copy creates a regular file whose blocks may be shared with others.
func (w *releaser) copy(path, short string, n *schema.Inode) (err error) {
	f, err := os.OpenFile(short, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	var lost []content.Range
	buf := make([]byte, min(n.Size, 1<<20))
	for off := uint64(0); off < n.Size; {
		var count int
		var errno nfsstatus.Status
		w.v.View(func(tx *volume.Tx) {
			if off, _, errno = tx.Files.Seek(n, off, false); errno == nfsstatus.OK {
				count, _, errno = tx.Files.Read(n, off, buf)
			}
		})
		if block := off / content.BlockBytes; errno != nfsstatus.OK {
			lost = append(lost, content.Range{First: block, End: block + 1})
			off = (block + 1) * content.BlockBytes
		} else if _, err := f.WriteAt(buf[:count], int64(off)); err != nil {
			return fmt.Errorf("copy a file that shares data with a snapshot or a clone: %w", err)
		}
		off += uint64(count)
	}
	if err := w.leaveOut("the hole at the end of", path, f.Truncate(int64(n.Size))); err != nil || len(lost) == 0 {
		return err
	}
	return w.zeroLost(path, short, n, lost)
}

// zeroLost overwrites the damaged blocks of a file with zeros, if the administrator has accepted
// losses.
func (w *releaser) zeroLost(path, short string, n *schema.Inode, lost []content.Range) (err error) {
	damage := fmt.Errorf("%s of %s is damaged, from offset %d", humanize.IBytes(content.Bytes(lost)), w.inVolume(path), lost[0].First*content.BlockBytes)
	if w.lose == nil {
		return fmt.Errorf("%w. Add --lossy to replace the damaged blocks with zeros", damage)
	}
	w.lose(damage)
	f, err := os.OpenFile(short, os.O_WRONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	for _, r := range lost {
		off := r.First * content.BlockBytes
		if _, err := f.WriteAt(make([]byte, min(r.Blocks()*content.BlockBytes, n.Size-off)), int64(off)); err != nil {
			return err
		}
	}
	return nil
}

// setXattrs sets the user extended attributes that the file has in the volume, and removes any
// other user attributes and the ACLs from the host file.
func (w *releaser) setXattrs(path, short string, want map[string][]byte) error {
	names, err := readGrowing(func(buf []byte) (int, error) { return unix.Llistxattr(short, buf) })
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
		return &os.PathError{Op: "list attributes of", Path: path, Err: err}
	}
	for _, name := range strings.Split(string(names), "\x00") {
		_, wanted := want[strings.TrimPrefix(name, userPrefix)]
		if isUser := strings.HasPrefix(name, userPrefix); (isUser && !wanted) || name == aclName || name == defaultACLName {
			if err := unix.Lremovexattr(short, name); err != nil {
				return &os.PathError{Op: "remove " + name + " of", Path: path, Err: err}
			}
		}
	}
	for name, value := range want {
		err := unix.Lsetxattr(short, userPrefix+name, value, 0)
		if err == nil {
			continue
		}
		_ = unix.Lremovexattr(short, userPrefix+name) // an adopted file may still have an older value
		err = &os.PathError{Op: "set " + userPrefix + name + " of", Path: path, Err: err}
		if err := w.leaveOut("the attribute "+quoted(userPrefix+name)+" of", path, err); err != nil {
			return err
		}
	}
	return nil
}

// setAttributes sets the owner, ACLs, mode and times that the file has in the volume.
func (w *releaser) setAttributes(path, short string, n *schema.Inode) error {
	if err := os.Lchown(short, int(n.UID), int(n.GID)); err != nil {
		return err
	}
	if n.Type != schema.TypeSymlink {
		mode, err := w.setACLs(path, short, n)
		if err != nil {
			return err
		}
		if err := unix.Chmod(short, mode); err != nil { // after chown, which clears setuid
			return &os.PathError{Op: "chmod", Path: path, Err: err}
		}
	}
	times := []unix.Timespec{unix.NsecToTimespec(n.Atime), unix.NsecToTimespec(n.Mtime)}
	if err := unix.UtimesNanoAt(unix.AT_FDCWD, short, times, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return &os.PathError{Op: "set the times of", Path: path, Err: err}
	}
	return nil
}
