package adopt

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/datafolder"
	"holdfast/internal/vfs"
	"holdfast/internal/volume"
)

// Release is a volume's copy becoming a plain folder: the way back. It outlives the process.
//
// A note of it is put beside the only copy that there is. Then who calls has the cluster delete the
// volume, and the node keeps the copy for the sake of the note. Out of that a folder is made, with
// links to the content of the files, which gets its name when it is whole. At last the copy is
// removed.
type Release struct {
	Volume string `json:"volume"`
	Handle uint32 `json:"handle"` // the number in its file handles
	To     string `json:"to"`     // the folder that is made
	// Exports are lines for exports(5).
	Exports []string `json:"exports,omitempty"`
	// Built: the folder is whole, and only its name may be missing.
	Built bool `json:"built,omitempty"`

	dir  string                  // of the copy
	step func(name string) error // tests end there
}

func (r *Release) did(step string) error {
	if r.step == nil {
		return nil
	}
	return r.step(step)
}

// Copy is what is released; *volumeserver.StoredCopy.
type Copy interface {
	// Read calls use with the state, complete until then.
	Read(ctx context.Context, use func(ctx context.Context, v *volume.Volume, until time.Time) error) error
	// Object returns the host file with the content of a file that is not in the metadata. whole
	// says that all of it is there.
	Object(ino volume.Ino) (path string, whole bool)
}

// CheckRelease reports why a folder could not be made of a copy. It looks at what later would be
// too late: the volume is served still.
func CheckRelease(data, dir, to string) error {
	above := Options{Data: data, Folder: filepath.Dir(to)}
	if err := above.sameMount(); err != nil {
		return err
	}
	if below, err := filepath.Rel(data, to); err == nil && (below == "." || isOwn(below)) {
		return fmt.Errorf("%s is the node's own: name another folder", to)
	}
	if left, err := os.ReadDir(to); err == nil && len(left) > 0 {
		return fmt.Errorf("%s is not empty: name a new folder", to)
	} else if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if parts, err := filepath.Glob(filepath.Join(dir, "store/objects/*/*.d")); err != nil || len(parts) > 0 {
		return errors.Join(err, errors.New("a file is so large that the volume keeps it in several parts: copy that through a client, and remove it"))
	}
	return refuseLinks(dir, allLevels)
}

// Note writes down, beside a copy, that it is to be released. The node keeps a copy with such a
// note when its volume is deleted.
func (r *Release) Note(dir string) error {
	r.dir = dir
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return vfs.WriteFile(vfs.OS(), filepath.Join(dir, datafolder.ReleaseFile), text)
}

// Withdraw removes the note.
func (r *Release) Withdraw() error { return os.Remove(filepath.Join(r.dir, datafolder.ReleaseFile)) }

// FindRelease returns the release of a volume whose copy the node has put aside; nil if there is
// none.
func FindRelease(data, volume string) (*Release, error) {
	notes, err := filepath.Glob(filepath.Join(data, datafolder.Released, "*", datafolder.ReleaseFile))
	if err != nil {
		return nil, err
	}
	for _, note := range notes {
		text, err := os.ReadFile(note)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		r := &Release{dir: filepath.Dir(note)}
		if err == nil {
			err = json.Unmarshal(text, r)
		}
		if err != nil {
			return nil, fmt.Errorf("read what was begun: %w", err)
		}
		if r.Volume == volume {
			return r, nil
		}
	}
	return nil, nil
}

// staging is the folder while it is being made.
func (r *Release) staging() string {
	return filepath.Join(filepath.Dir(r.To), ".holdfast-"+filepath.Base(r.dir))
}

// Finish makes the folder, and removes the copy, which open opens. It is repeated after an error or
// a crash.
func (r *Release) Finish(ctx context.Context, open func(dir string) Copy, say func(string)) error {
	if err := refuseLinks(r.dir, allLevels); err != nil {
		return err
	}
	if !r.Built {
		if err := os.RemoveAll(r.staging()); err != nil {
			return err
		}
		c := open(r.dir)
		err := c.Read(ctx, func(ctx context.Context, v *volume.Volume, _ time.Time) error {
			w := &releaser{c: c, v: v, names: map[volume.Ino]string{}, say: say}
			if err := w.run(ctx, r.staging()); err != nil {
				return err
			}
			return r.did("links")
		})
		if err != nil {
			return err
		}
		if err := syncAll(r.dir); err != nil {
			return err
		}
		r.Built = true
		if err := r.Note(r.dir); err != nil {
			return err
		}
		if err := r.did("built"); err != nil {
			return err
		}
	}
	err := os.Rename(r.staging(), r.To)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%w. What is to be there is in %s", err, r.staging())
	}
	if err := vfs.OS().SyncDir(filepath.Dir(r.To)); err != nil {
		return err
	}
	if err := r.did("named"); err != nil {
		return err
	}
	// The note goes last, and with it the folder.
	entries, err := os.ReadDir(r.dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if e.Name() != datafolder.ReleaseFile {
			if err := os.RemoveAll(filepath.Join(r.dir, e.Name())); err != nil {
				return err
			}
		}
	}
	return os.RemoveAll(r.dir)
}

// releaser makes a plain folder of a volume.
type releaser struct {
	c     Copy
	v     *volume.Volume
	names map[volume.Ino]string // of files with several names, the first
	files int
	say   func(string)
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

func (w *releaser) run(ctx context.Context, top string) error {
	root := entry{n: &volume.Inode{Ino: volume.RootIno}}
	var errno volume.Errno
	w.v.View(func(tx *volume.Tx) { errno = root.read(tx) })
	if errno != volume.OK {
		return fmt.Errorf("read the volume's root: %w", errno)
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
			path := filepath.Join(all[i].path, e.name)
			if e.n.Type == volume.TypeDir {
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
		if err := setAttributes(d.path, d.n); err != nil {
			return err
		}
	}
	return nil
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
		err = unix.Mknod(path, kinds[n.Type]|0o600, int(unix.Mkdev(uint32(n.Rdev>>32), uint32(n.Rdev))))
	}
	if err != nil {
		return err
	}
	return setAttributes(path, n)
}

// content makes a regular file: of its object, if it has one.
func (w *releaser) content(path string, e *entry) error {
	if e.n.Inline {
		return os.WriteFile(path, e.content, 0o600)
	}
	object, whole := w.c.Object(e.n.Ino)
	if !whole {
		return errors.New("the volume keeps this file in several parts")
	}
	err := os.Link(object, path)
	if errors.Is(err, os.ErrNotExist) { // it is one hole
		err = os.WriteFile(path, nil, 0o600)
	}
	if err != nil {
		return err
	}
	info, err := os.Lstat(path)
	if err == nil && uint64(info.Size()) != e.n.Size { // there is a hole at the end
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
