package adopt

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"holdfast/internal/volume"
)

// Privileged says what becomes of files that give rights on this machine to whoever uses them:
// programs with setuid or setgid, and devices. The service could have made them up. Unless a person
// has decided, a volume that has some is not released.
type Privileged string

// What a person can decide.
const (
	KeepPrivileged Privileged = "keep"
	DropPrivileged Privileged = "drop" // programs lose those bits, and devices are for root alone
)

// releaser makes a plain folder of a volume, where only we can enter. It does not trust the volume.
type releaser struct {
	c          Copy
	v          *volume.Volume
	top        string
	privileged Privileged
	undecided  findings
	names      map[volume.Ino]string // of folders, and the first of files with several
	files      int
	say        func(string)
}

// releasedFolder gets its attributes when it is filled.
type releasedFolder struct {
	path string
	n    *volume.Inode
}

// entry is a file in a folder, with what the volume keeps of it beside its inode.
type entry struct {
	name    string
	n       *volume.Inode
	xattrs  map[string][]byte
	content []byte // of one in the metadata
}

func (w *releaser) run(ctx context.Context) error {
	top := w.top
	root := entry{n: &volume.Inode{Ino: volume.RootIno}}
	var errno volume.Errno
	w.v.View(func(tx *volume.Tx) { errno = root.read(tx) })
	if errno != volume.OK {
		return fmt.Errorf("read the volume's root: %w", errno)
	}
	if root.n.Type != volume.TypeDir {
		return errors.New("the volume is damaged or forged: its root is no folder")
	}
	all := []releasedFolder{{top, root.n}}
	if err := errors.Join(os.Mkdir(top, 0o700), setXattrs(top, root.xattrs)); err != nil {
		return err
	}
	for i := 0; i < len(all); i++ {
		entries, err := w.read(all[i].n)
		if err != nil {
			return fmt.Errorf("read the folder %s: %w", all[i].path, err)
		}
		for _, e := range entries {
			if !isName(e.name) || e.n.Type == volume.TypeDir && w.names[e.n.Ino] != "" {
				return fmt.Errorf("the volume is damaged or forged: there cannot be %q in %q", e.name, all[i].path)
			}
			path := filepath.Join(all[i].path, e.name)
			if e.n.Type == volume.TypeDir {
				w.names[e.n.Ino] = path
				if err := os.Mkdir(path, 0o700); err != nil {
					return err
				}
				if err := setXattrs(path, e.xattrs); err != nil {
					return err
				}
				all = append(all, releasedFolder{path, e.n})
			} else if err := w.file(path, &e); err != nil {
				return fmt.Errorf("%s: %w", path, err)
			}
		}
		w.say(fmt.Sprintf("making the folder: %d files", w.files))
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}
	for _, d := range slices.Backward(all) {
		if err := setAttributes(d.path, w.allowed(d.path, d.n)); err != nil {
			return err
		}
	}
	if w.undecided.count > 0 {
		w.undecided.text = "they would give rights on this machine, as setuid and setgid programs and devices do. If you trust the service and its clients, add --privileged keep, otherwise --privileged drop"
		return errors.New(texts(&w.undecided)[0])
	}
	return nil
}

// isName reports whether something can be the name of a file in a folder.
func isName(name string) bool {
	return name != "" && name != "." && name != ".." && !strings.Contains(name, "/")
}

// allowed returns the attributes that a file may have on this machine.
func (w *releaser) allowed(path string, n *volume.Inode) *volume.Inode {
	safe := *n
	switch {
	case w.privileged == KeepPrivileged:
		return n
	case n.Type == volume.TypeFile && runsAsOwner(n.Mode):
		safe.Mode &^= setID
	case n.Type == volume.TypeBlock || n.Type == volume.TypeChar:
		safe.UID, safe.Mode = 0, n.Mode&0o700
	case n.Type == volume.TypeDir && (isPrivate(n.UID, n.Mode) || n.UID == sameOwner):
		safe.Mode &^= unix.S_ISVTX // or it could pass for the folder with our records
	default:
		return n
	}
	if w.privileged != DropPrivileged {
		w.undecided.add(quoted(filepath.Join("/", strings.TrimPrefix(path, w.top))))
	}
	return &safe
}

// sameOwner is the user with whom chown leaves a file ours.
const sameOwner = ^uint32(0)

// create makes a new file. It follows no link that has the name already.
func create(path string, content []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	return errors.Join(err, f.Close())
}

// read reads a folder of the volume, and all that is in the metadata of its files.
func (w *releaser) read(dir *volume.Inode) (entries []entry, err error) {
	w.v.View(func(tx *volume.Tx) {
		_, errno := tx.ReadDir(dir, 0, func(e volume.DirEntry) bool {
			entries = append(entries, entry{name: e.Name, n: &volume.Inode{Ino: e.Ino}})
			return true
		})
		for i := range entries {
			if errno != volume.OK {
				break
			}
			errno = entries[i].read(tx)
		}
		if errno != volume.OK {
			err = errno
		}
	})
	return entries, err
}

func (e *entry) read(tx *volume.Tx) (errno volume.Errno) {
	if e.n, errno = tx.Inode(e.n.Ino, 0); errno != volume.OK {
		return errno
	}
	names, errno := tx.Xattrs(nil, e.n)
	for _, name := range names {
		if e.xattrs == nil {
			e.xattrs = map[string][]byte{}
		}
		if e.xattrs[name], errno = tx.Xattr(nil, e.n, name); errno != volume.OK {
			return errno
		}
	}
	if errno == volume.OK && e.n.Type == volume.TypeFile && e.n.Inline {
		e.content = make([]byte, e.n.Size)
		_, _, errno = tx.Read(e.n, 0, e.content)
	}
	return errno
}

// file makes what is no folder.
func (w *releaser) file(path string, e *entry) error {
	n := e.n
	if first := w.names[n.Ino]; first != "" {
		return os.Link(first, path)
	}
	if n.Nlink > 1 {
		w.names[n.Ino] = path
	}
	w.files++
	var err error
	switch n.Type {
	case volume.TypeFile:
		if err = w.content(path, e); err == nil {
			err = setXattrs(path, e.xattrs)
		}
	case volume.TypeSymlink:
		err = os.Symlink(n.Target, path)
	default:
		kinds := map[volume.FileType]uint32{volume.TypeBlock: unix.S_IFBLK, volume.TypeChar: unix.S_IFCHR, volume.TypeFIFO: unix.S_IFIFO, volume.TypeSocket: unix.S_IFSOCK}
		if kinds[n.Type] == 0 {
			return fmt.Errorf("the volume is damaged or forged: there are no files of type %d", n.Type)
		}
		err = unix.Mknod(path, kinds[n.Type]|0o600, int(unix.Mkdev(uint32(n.Rdev>>32), uint32(n.Rdev))))
	}
	if err != nil {
		return err
	}
	return setAttributes(path, w.allowed(path, n))
}

// content makes a regular file: of its object, if it has one.
func (w *releaser) content(path string, e *entry) error {
	if e.n.Inline {
		return create(path, e.content)
	}
	object, whole := w.c.Object(e.n.Ino)
	if !whole {
		return errors.New("the volume keeps this file in several parts")
	}
	err := os.Link(object, path)
	if errors.Is(err, os.ErrNotExist) { // it is one hole
		err = create(path, nil)
	}
	if err != nil {
		return err
	}
	f, err := look(unix.AT_FDCWD, path)
	if err == nil && f.links > 2 {
		return otherNames(object)
	}
	if err == nil && f.size != e.n.Size { // there is a hole at the end
		err = os.Truncate(path, int64(e.n.Size))
	}
	return err
}

// setXattrs gives a file the extended attributes of users that it has in the volume, and takes away
// what its host file has beside them.
func setXattrs(path string, want map[string][]byte) error {
	names, err := sized(func(buf []byte) (int, error) { return unix.Llistxattr(path, buf) })
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
		return &os.PathError{Op: "list attributes of", Path: path, Err: err}
	}
	for _, name := range strings.Split(string(names), "\x00") {
		_, wanted := want[strings.TrimPrefix(name, userPrefix)]
		if isUser := strings.HasPrefix(name, userPrefix); isUser && !wanted || name == aclName {
			if err := unix.Lremovexattr(path, name); err != nil {
				return &os.PathError{Op: "remove " + name + " of", Path: path, Err: err}
			}
		}
	}
	for name, value := range want {
		if err := unix.Lsetxattr(path, userPrefix+name, value, 0); err != nil {
			return &os.PathError{Op: "set " + userPrefix + name + " of", Path: path, Err: err}
		}
	}
	return nil
}

// setAttributes gives a file the owner, the mode and the times that it has in the volume.
func setAttributes(path string, n *volume.Inode) error {
	if err := os.Lchown(path, int(n.UID), int(n.GID)); err != nil {
		return err
	}
	if n.Type != volume.TypeSymlink {
		if err := unix.Chmod(path, n.Mode); err != nil { // after chown, which takes setuid away
			return &os.PathError{Op: "chmod", Path: path, Err: err}
		}
	}
	times := []unix.Timespec{unix.NsecToTimespec(n.Atime), unix.NsecToTimespec(n.Mtime)}
	if err := unix.UtimesNanoAt(unix.AT_FDCWD, path, times, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return &os.PathError{Op: "set the times of", Path: path, Err: err}
	}
	return nil
}
