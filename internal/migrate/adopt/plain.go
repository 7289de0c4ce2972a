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
	// KeepPrivileged releases such files as they are.
	KeepPrivileged Privileged = "keep"
	// DropPrivileged clears the bits on programs, and restricts devices to root.
	DropPrivileged Privileged = "drop"
)

// releaser builds a plain directory from a volume, inside the private work directory. It does not
// trust the volume.
//
// Many methods take two paths to one file: path is for messages, and short is for the kernel (see
// withShortPath).
type releaser struct {
	replica        Copy
	volume         *volume.Volume
	top            string
	privileged     Privileged
	reportLoss     func(what error)               // see Release.Lose
	undecidedFiles findings                       // files that need a choice of Privileged
	pathByIno      map[schema.Ino]string          // paths of directories, and the first path of each hard-linked file
	lostBlocks     map[schema.Ino][]content.Range // damaged blocks
	fileCount      int
	say            func(string)
}

// releasedDir is a directory whose attributes are set after it has been populated.
type releasedDir struct {
	path  string
	inode *schema.Inode
}

// entry is a directory entry with its inode and the other metadata that the volume stores for it.
type entry struct {
	name    string
	inode   *schema.Inode
	xattrs  map[string][]byte
	content []byte // for an inline file
	// incomplete is set for the directory of a restore, a clone or a deletion that has not
	// finished.
	incomplete bool
}

// run creates the whole tree at w.top.
func (w *releaser) run(ctx context.Context) error {
	root := entry{inode: &schema.Inode{Ino: schema.RootIno}}
	var status nfsstatus.Status
	w.volume.View(func(tx *volume.Tx) { status = root.read(tx) })
	if status != nfsstatus.OK {
		return fmt.Errorf("read the volume's root: %w", status)
	}
	if root.inode.Type != schema.TypeDir {
		return errors.New("the volume is damaged or forged: its root is not a directory")
	}
	if err := w.createDir(w.top, &root); err != nil {
		return err
	}

	// The list grows during the loop, which visits the tree breadth first.
	dirs := []releasedDir{{path: w.top, inode: root.inode}}
	for i := 0; i < len(dirs); i++ {
		subdirs, err := w.populate(dirs[i])
		if err != nil {
			return err
		}
		dirs = append(dirs, subdirs...)

		w.say(fmt.Sprintf("creating the directory: %d files", w.fileCount))
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}

	// Children come before their parents, whose final modes may deny access to them.
	for _, dir := range slices.Backward(dirs) {
		err := w.withShortPath(dir.path, func(short string) error {
			safe := w.safeAttributes(dir.path, dir.inode)
			return w.setAttributes(dir.path, short, safe)
		})
		if err != nil {
			return err
		}
	}

	if w.undecidedFiles.count > 0 {
		w.undecidedFiles.text = "these files would grant privileges on this machine, " +
			"as setuid and setgid programs and " +
			"devices do. If you trust the service and its clients, add --privileged keep; " +
			"otherwise add --privileged drop"
		return errors.New(texts(&w.undecidedFiles)[0])
	}
	return nil
}

// acceptsLosses reports whether what cannot be released is left out, instead of being an error.
func (w *releaser) acceptsLosses() bool { return w.reportLoss != nil }

// populate creates the entries of a directory, and returns its subdirectories, which are still
// empty.
func (w *releaser) populate(dir releasedDir) ([]releasedDir, error) {
	entries, err := w.readDir(dir.inode)
	if err != nil {
		return nil, fmt.Errorf("read directory %s: %w", dir.path, err)
	}

	var subdirs []releasedDir
	for _, entry := range entries {
		// A forged name could lead out of the tree, and a repeated directory could form a cycle.
		isDir := entry.inode.Type == schema.TypeDir
		repeatedDir := isDir && w.pathByIno[entry.inode.Ino] != ""
		if !isName(entry.name) || repeatedDir {
			return nil, fmt.Errorf("the volume is damaged or forged: invalid entry %q in %q", entry.name, dir.path)
		}

		path := filepath.Join(dir.path, entry.name)
		switch {
		case entry.incomplete:
			if err := w.leaveOutIncomplete(path); err != nil {
				return nil, err
			}
		case isDir:
			w.pathByIno[entry.inode.Ino] = path
			if err := w.createDir(path, &entry); err != nil {
				return nil, err
			}
			subdirs = append(subdirs, releasedDir{path: path, inode: entry.inode})
		default:
			err := w.withShortPath(path, func(short string) error { return w.createFile(path, short, &entry) })
			if err != nil {
				return nil, fmt.Errorf("%s: %w", path, err)
			}
		}
	}
	return subdirs, nil
}

// hasDir reports whether run has created a directory for a path within the volume. It checks each
// component, so that a symlink from the volume is never followed.
func (w *releaser) hasDir(path string) bool {
	hostPath := w.top
	for name := range strings.SplitSeq(strings.Trim(path, "/"), "/") {
		hostPath = filepath.Join(hostPath, name)
		if info, err := os.Lstat(hostPath); err != nil || !isName(name) || !info.IsDir() {
			return false
		}
	}
	return true
}

// inVolume returns the quoted path of a file within the volume, for messages.
func (w *releaser) inVolume(path string) string {
	return quoted(filepath.Join("/", strings.TrimPrefix(path, w.top)))
}

// withShortPath calls use with a path to the same file that is short enough for the kernel.
func (w *releaser) withShortPath(path string, use func(short string) error) (err error) {
	if len(path) < unix.PathMax {
		return use(path)
	}

	// The parent is opened one component at a time, and then reached through its descriptor.
	above := filepath.Dir(path)
	names := strings.Split(strings.TrimPrefix(above, w.top), "/")
	names[0] = w.top // in place of the empty name before the first slash
	parent, err := openBelow(unix.AT_FDCWD, names, above)
	if err != nil {
		return err
	}
	defer parent.close(&err)

	return use(parent.path(filepath.Base(path)))
}

// leaveOut handles an error that means the file system cannot store part of a file, and returns any
// other err, including nil, unchanged. what names that part, as in "the ACL of". If the
// administrator has accepted such losses, leaveOut reports the loss and returns nil. This choice
// exists because the volume has already been deleted, so no client can fix the file.
func (w *releaser) leaveOut(what, path string, err error) error {
	var errno unix.Errno
	limits := []unix.Errno{unix.ENOSPC, unix.E2BIG, unix.ERANGE, unix.EOPNOTSUPP, unix.EFBIG, unix.ENAMETOOLONG}
	if !errors.As(err, &errno) || !slices.Contains(limits, errno) {
		return err
	}

	err = fmt.Errorf("the file system cannot store %s %s: %w", what, w.inVolume(path), errno)
	if !w.acceptsLosses() {
		return fmt.Errorf("%w. If the disk is full, free some space. Otherwise add --lossy to omit it", err)
	}
	w.reportLoss(err)
	return nil
}

// leaveOutIncomplete is like leaveOut, for a directory whose files had not all arrived.
func (w *releaser) leaveOutIncomplete(path string) error {
	err := fmt.Errorf("%s was still being restored, cloned or deleted", w.inVolume(path))
	if !w.acceptsLosses() {
		return fmt.Errorf("%w. Add --lossy to omit it", err)
	}
	w.reportLoss(err)
	return nil
}

// isName reports whether name is a valid name for a directory entry.
func isName(name string) bool {
	isDots := name == "." || name == ".."
	return name != "" && !isDots && !strings.Contains(name, "/")
}

// safeAttributes returns the attributes that a file may safely have on this machine, according to
// the Privileged setting. If they differ from its own and no choice was made, it notes the file as
// undecided.
func (w *releaser) safeAttributes(path string, inode *schema.Inode) *schema.Inode {
	safe := *inode
	mayLookPrivate := isPrivate(inode.UID, inode.Mode) || inode.UID == sameOwner
	switch {
	case w.privileged == KeepPrivileged:
		return inode
	case inode.Type == schema.TypeFile && runsAsOwner(inode.Mode):
		safe.Mode &^= setIDBits
	case inode.Type == schema.TypeBlock || inode.Type == schema.TypeChar:
		safe.UID = 0
		safe.Mode = inode.Mode & 0o700
		safe.ACL = ""
	case inode.Type == schema.TypeDir && mayLookPrivate:
		safe.Mode &^= unix.S_ISVTX // otherwise it could pass for the private work directory
	default:
		return inode
	}

	if w.privileged != DropPrivileged {
		w.undecidedFiles.add(w.inVolume(path))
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

// readDir reads a directory of the volume, including all metadata of its entries.
func (w *releaser) readDir(dir *schema.Inode) (entries []entry, err error) {
	w.volume.View(func(tx *volume.Tx) {
		_, status := tx.Tree.ReadDir(dir, 0 /* cookie */, func(e schema.DirEntry) bool {
			entries = append(entries, entry{name: e.Name, inode: &schema.Inode{Ino: e.Ino}})
			return true
		})
		if status != nfsstatus.OK {
			err = status
			return
		}

		for i := range entries {
			if status := entries[i].read(tx); status != nfsstatus.OK {
				err = status
				return
			}
		}
	})
	return entries, err
}

// read fills in an entry whose inode has only its number so far.
func (e *entry) read(tx *volume.Tx) (status nfsstatus.Status) {
	if e.inode, status = tx.Inode(e.inode.Ino, 0 /* any generation */); status != nfsstatus.OK {
		return status
	}

	// No permissions are checked without credentials. A refusal therefore means that the directory
	// is closed for a restore, a clone or a deletion.
	names, status := tx.Tree.Xattrs(nil /* cred */, e.inode)
	e.incomplete = status == nfsstatus.ErrDelay || status == nfsstatus.ErrAccess
	if e.incomplete {
		return nfsstatus.OK
	}
	for _, name := range names {
		if e.xattrs == nil {
			e.xattrs = map[string][]byte{}
		}
		if e.xattrs[name], status = tx.Tree.Xattr(nil /* cred */, e.inode, name); status != nfsstatus.OK {
			return status
		}
	}

	if status != nfsstatus.OK {
		return status
	}

	// An inline file has its data in the metadata, and no object that could be linked.
	if e.inode.Type == schema.TypeFile && e.inode.Inline {
		e.content = make([]byte, e.inode.Size)
		_, _, status = tx.Files.Read(e.inode, 0, e.content)
	}
	return status
}

// createDir creates an empty directory with its extended attributes.
func (w *releaser) createDir(path string, e *entry) error {
	return w.withShortPath(path, func(short string) error {
		if err := os.Mkdir(short, 0o700); err != nil {
			return err
		}
		return w.setXattrs(path, short, e.xattrs)
	})
}

// createFile creates anything other than a directory. path names the file in messages, and short is
// its path for system calls.
func (w *releaser) createFile(path, short string, entry *entry) error {
	inode := entry.inode
	if first := w.pathByIno[inode.Ino]; first != "" {
		// This is a further name of a file that has been created already.
		return w.withShortPath(first, func(shortFirst string) error { return os.Link(shortFirst, short) })
	}
	if inode.Nlink > 1 {
		w.pathByIno[inode.Ino] = path
	}
	w.fileCount++

	switch inode.Type {
	case schema.TypeFile:
		if err := w.createRegular(path, short, entry); err != nil {
			return err
		}
		if err := w.setXattrs(path, short, entry.xattrs); err != nil {
			return err
		}
	case schema.TypeSymlink:
		err := os.Symlink(inode.Target, short)
		if errors.Is(err, unix.ENAMETOOLONG) {
			delete(w.pathByIno, inode.Ino) // further names have nothing to link to
			return w.leaveOut("the symbolic link", path, err)
		}
		if err != nil {
			return err
		}
	default:
		if err := createSpecial(short, inode); err != nil {
			return err
		}
	}

	safe := w.safeAttributes(path, inode)
	return w.setAttributes(path, short, safe)
}

// createSpecial creates a device, a FIFO or a socket.
func createSpecial(path string, inode *schema.Inode) error {
	var kind uint32
	switch inode.Type {
	case schema.TypeBlock:
		kind = unix.S_IFBLK
	case schema.TypeChar:
		kind = unix.S_IFCHR
	case schema.TypeFIFO:
		kind = unix.S_IFIFO
	case schema.TypeSocket:
		kind = unix.S_IFSOCK
	default:
		return fmt.Errorf("the volume is damaged or forged: there are no files of type %d", inode.Type)
	}

	major := uint32(inode.Rdev >> 32)
	minor := uint32(inode.Rdev)
	return unix.Mknod(path, kind|0o600, int(unix.Mkdev(major, minor)))
}

// createRegular creates a regular file. If the file has an object in the store, it hard-links that
// object. path names the file in messages, and short is its path for system calls.
func (w *releaser) createRegular(path, short string, entry *entry) error {
	if entry.inode.Inline {
		return create(short, entry.content)
	}
	if !entry.inode.Plain() {
		// The file shares blocks, or once did, so its object is not a copy of it.
		return w.copyShared(path, short, entry.inode)
	}

	object, whole := w.replica.Object(entry.inode.Ino)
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

	host, err := statAt(unix.AT_FDCWD, short)
	if err != nil {
		return err
	}
	if host.links > 2 { // more than the object and its new name
		return errOtherLinks(object)
	}

	// The sizes differ if the file ends in a hole, or the object in padding.
	if host.size != entry.inode.Size {
		err := os.Truncate(short, int64(entry.inode.Size))
		if err := w.leaveOut("the hole at the end of", path, err); err != nil {
			return err
		}
	}

	if lost := w.lostBlocks[entry.inode.Ino]; len(lost) > 0 {
		return w.zeroLost(path, short, entry.inode, lost)
	}
	return nil
}

// copyShared creates a regular file by copying its data out of the volume, because its blocks may
// be shared with a snapshot or a clone. path names the file in messages, and short is its path for
// system calls.
func (w *releaser) copyShared(path, short string, inode *schema.Inode) (err error) {
	out, err := os.OpenFile(short, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()

	const bufferBytes = 1 << 20
	buf := make([]byte, min(inode.Size, bufferBytes))
	var lost []content.Range
	for off := uint64(0); off < inode.Size; {
		var count int
		var status nfsstatus.Status
		w.volume.View(func(tx *volume.Tx) {
			// Seeking the next data keeps the file's holes.
			off, _, status = tx.Files.Seek(inode, off, false /* hole */)
			if status == nfsstatus.OK {
				count, _, status = tx.Files.Read(inode, off, buf)
			}
		})

		if status != nfsstatus.OK {
			// Read fails only if its first block is damaged, so the copy continues with the next.
			block := off / content.BlockBytes
			lost = append(lost, content.Range{First: block, End: block + 1})
			off = (block + 1) * content.BlockBytes
		} else if _, err := out.WriteAt(buf[:count], int64(off)); err != nil {
			return fmt.Errorf("copy a file that shares data with a snapshot or a clone: %w", err)
		}
		off += uint64(count)
	}

	err = out.Truncate(int64(inode.Size))
	if err := w.leaveOut("the hole at the end of", path, err); err != nil {
		return err
	}
	if len(lost) > 0 {
		return w.zeroLost(path, short, inode, lost)
	}
	return nil
}

// zeroLost overwrites the damaged blocks of a file with zeros, if the administrator has accepted
// losses. Otherwise it returns the damage as an error. lost has ranges of block numbers, and must
// not be empty.
func (w *releaser) zeroLost(path, short string, inode *schema.Inode, lost []content.Range) (err error) {
	damage := fmt.Errorf("%s of %s is damaged, from offset %d",
		humanize.IBytes(content.Bytes(lost)), w.inVolume(path), lost[0].First*content.BlockBytes)
	if !w.acceptsLosses() {
		return fmt.Errorf("%w. Add --lossy to replace the damaged blocks with zeros", damage)
	}
	w.reportLoss(damage)

	out, err := os.OpenFile(short, os.O_WRONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()

	for _, span := range lost {
		off := span.First * content.BlockBytes
		zeros := make([]byte, min(span.Blocks()*content.BlockBytes, inode.Size-off))
		if _, err := out.WriteAt(zeros, int64(off)); err != nil {
			return err
		}
	}
	return nil
}

// setXattrs sets the user extended attributes that the file has in the volume, and removes any
// other user attributes and the ACLs from the host file. The keys of want lack the prefix "user.".
func (w *releaser) setXattrs(path, short string, want map[string][]byte) error {
	names, err := readGrowing(func(buf []byte) (int, error) { return unix.Llistxattr(short, buf) })
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
		return &os.PathError{Op: "list attributes of", Path: path, Err: err}
	}

	for _, name := range strings.Split(string(names), "\x00") {
		_, wanted := want[strings.TrimPrefix(name, userPrefix)]
		obsolete := strings.HasPrefix(name, userPrefix) && !wanted
		if obsolete || isPOSIXACL(name) {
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
func (w *releaser) setAttributes(path, short string, inode *schema.Inode) error {
	if err := os.Lchown(short, int(inode.UID), int(inode.GID)); err != nil {
		return err
	}

	if inode.Type != schema.TypeSymlink {
		mode, err := w.setACLs(path, short, inode)
		if err != nil {
			return err
		}
		// The mode comes after the owner, because chown clears the setuid bit.
		if err := unix.Chmod(short, mode); err != nil {
			return &os.PathError{Op: "chmod", Path: path, Err: err}
		}
	}

	times := []unix.Timespec{unix.NsecToTimespec(inode.Atime), unix.NsecToTimespec(inode.Mtime)}
	if err := unix.UtimesNanoAt(unix.AT_FDCWD, short, times, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return &os.PathError{Op: "set the times of", Path: path, Err: err}
	}
	return nil
}
