package adopt

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/maphash"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
)

// builder builds a volume's metadata from a directory walk and hard-links the files into the
// volume's store.
type builder struct {
	o          *Options
	st         *diskstore.Disk
	b          *volume.Builder
	multiLinks map[uint64]*multiLink // by inode number
	sum        fingerprint
	files      int
}

// multiLink is a file with several hard links. Its inode is stored after the walk, when all links
// have been counted.
type multiLink struct {
	inode *schema.Inode
	found *found
}

// found holds the data ranges and extended attributes of an inode.
type found struct {
	data   []volume.DataRange
	xattrs map[string][]byte
}

// build fills the store, placing the source directory at path o.At in the volume.
func (o *Options) build(ctx context.Context, top *dir, st *diskstore.Disk, b *volume.Builder) (fingerprint, error) {
	w := &builder{o: o, st: st, b: b, multiLinks: map[uint64]*multiLink{}, sum: fingerprint{seed: maphash.MakeSeed()}}
	root, parent, err := w.createParents()
	if err != nil {
		return w.sum, err
	}
	err = walk(top, o.stays, func(dir *file, entries []*file) error {
		if dir.ino == 0 {
			dir.ino = root
			dir.parent = parent
		}
		o.say(fmt.Sprintf("adopting %s: %d files", o.Dir, w.files))
		return errors.Join(w.dir(dir, entries), ctx.Err())
	})
	if err != nil {
		return w.sum, err
	}
	for _, s := range w.multiLinks {
		if err := b.Put(s.inode, s.found.data, s.found.xattrs); err != nil {
			return w.sum, err
		}
	}
	if o.Predecessor != nil {
		return w.sum, b.Inherit(o.Predecessor.Inherited())
	}
	return w.sum, nil
}

// inherit gives n the identity that a file had as the entry name of dir.
func (w *builder) inherit(n *schema.Inode, dir *dir, name string, f *file) error {
	if w.o.Predecessor == nil {
		return nil
	}
	return w.o.inherit(&n.Former, filepath.Join(dir.name, name), dir.path()+name, f.hostIno)
}

// attributes reads the extended attributes of a file.
func (w *builder) attributes(path string) (attributes, error) {
	a, err := readAttributes(path)
	if w.o.Strict && len(a.other) > 0 {
		return a, fmt.Errorf("%s has attributes that a volume does not preserve (%s): remove them, or add --lossy", path, strings.Join(a.other, ", "))
	}
	return a, err
}

// createParents creates the ancestors of the adopted directory, and returns the inode numbers of
// that directory and its parent.
func (w *builder) createParents() (ino, parent schema.Ino, err error) {
	ino, parent = schema.RootIno, schema.RootIno
	above := "/"
	for _, name := range strings.Split(strings.Trim(w.o.At, "/"), "/") {
		if name == "" {
			break
		}
		now := w.o.Epoch.Now
		n := &schema.Inode{Ino: ino, Parent: parent, Type: schema.TypeDir, Mode: 0o755, Nlink: 3, Entries: 1, Atime: now, Mtime: now, Ctime: now, Btime: now}
		n.UID, n.GID = uint32(os.Geteuid()), uint32(os.Getegid()) // so that the user who adopts the directory can also release it
		if w.o.Predecessor != nil {                               // which may have exported it
			host, err := statAt(unix.AT_FDCWD, above)
			if err == nil {
				err = w.o.inherit(&n.Former, above, above, host.hostIno)
			}
			if err != nil {
				return 0, 0, err
			}
		}
		if err := w.b.Put(n, nil, nil); err != nil {
			return 0, 0, err
		}
		above = filepath.Join(above, name)
		parent, ino = ino, w.b.Next()
		if err := w.b.PutNames(parent, []schema.DirEntry{{Name: name, Ino: ino, Type: schema.TypeDir}}); err != nil {
			return 0, 0, err
		}
	}
	return ino, parent, nil
}

// dir adopts a directory and its entries. Subdirectories only get their inode numbers here and are
// visited later.
func (w *builder) dir(dir *file, entries []*file) error {
	names := make([]schema.DirEntry, 0, len(entries))
	dirs := uint32(0)
	for _, f := range entries {
		w.sum.add(dir, f)
		if f.isDir() {
			dirs++
			f.ino, f.parent = w.b.Next(), dir.ino
		} else if err := w.file(dir.open, f); err != nil {
			return err
		}
		names = append(names, schema.DirEntry{Name: f.name, Ino: f.ino, Type: f.kind()})
	}
	if err := w.b.PutNames(dir.ino, names); err != nil {
		return fmt.Errorf("%s: %w", dir.open.name, err)
	}
	a, err := w.attributes(dir.open.path("."))
	if err != nil {
		return err
	}
	n := dir.inode(&a)
	n.Parent = dir.parent
	n.Entries = uint64(len(entries))
	n.Nlink = 2 + dirs
	if err := cmp.Or(w.inherit(n, dir.open, ".", dir), w.b.Put(n, nil, a.user)); err != nil {
		return fmt.Errorf("%s: %w", dir.open.name, err)
	}
	return nil
}

// file adopts anything other than a directory.
func (w *builder) file(dir *dir, f *file) error {
	path := dir.path(f.name)
	if s := w.multiLinks[f.hostIno]; s != nil {
		s.inode.Nlink++
		f.ino = s.inode.Ino
		return w.inherit(s.inode, dir, f.name, f)
	}
	w.files++
	f.ino = w.b.Next()
	a, err := w.attributes(path)
	if err != nil {
		return err
	}
	n := f.inode(&a)
	more := found{xattrs: a.user}
	n.Nlink = 1
	if err := w.inherit(n, dir, f.name, f); err != nil {
		return err
	}
	switch n.Type {
	case schema.TypeSymlink:
		if n.Target, err = os.Readlink(path); err != nil {
			return err
		}
	case schema.TypeFile:
		if n.Size == 0 {
			break
		}
		if more.data, err = f.data(path); err != nil {
			return err
		}
		if err := w.link(path, f); err != nil {
			return err
		}
	}
	if f.links > 1 {
		w.multiLinks[f.hostIno] = &multiLink{n, &more}
		return nil
	}
	if err := w.b.Put(n, more.data, more.xattrs); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// link hard-links a file into the store as an object. It checks the result, because the path may by
// now refer to another file, which must not be handed to the service.
func (w *builder) link(path string, f *file) error {
	object, err := w.st.LinkObject(uint64(f.ino), path)
	if err != nil {
		return err
	}
	got, err := statAt(unix.AT_FDCWD, object)
	if err == nil && (got.hostIno != f.hostIno || !got.isRegular()) {
		return w.o.errChanged()
	}
	return err
}

// kind returns the type of the file.
func (f *file) kind() schema.FileType {
	switch f.mode & unix.S_IFMT {
	case unix.S_IFDIR:
		return schema.TypeDir
	case unix.S_IFBLK:
		return schema.TypeBlock
	case unix.S_IFCHR:
		return schema.TypeChar
	case unix.S_IFLNK:
		return schema.TypeSymlink
	case unix.S_IFSOCK:
		return schema.TypeSocket
	case unix.S_IFIFO:
		return schema.TypeFIFO
	}
	return schema.TypeFile
}

// inode converts the host's attributes of the file to a volume inode.
func (f *file) inode(a *attributes) *schema.Inode {
	n := &schema.Inode{
		Ino: f.ino, Type: f.kind(), UID: f.uid, GID: f.gid,
		Atime: f.atime, Mtime: f.mtime, Ctime: f.ctime, Btime: f.btime,
	}
	n.Mode, n.ACL = f.permissions(a)
	switch n.Type {
	case schema.TypeDir:
		n.DefaultACL = a.defaultACL
	case schema.TypeFile:
		n.Size = f.size
	case schema.TypeBlock, schema.TypeChar:
		n.Rdev = f.rdev
	}
	return n
}

// fingerprint detects changes to files between two walks, regardless of the order in which the
// files are visited.
type fingerprint struct {
	seed maphash.Seed
	sum  uint64
}

func (p *fingerprint) add(dir, f *file) {
	above := dir.hostIno
	if dir.top {
		above = 0 // ignore the parent of top-level entries, which are moved between the two walks
	}
	b := binary.BigEndian.AppendUint64(nil, above)
	b = binary.BigEndian.AppendUint64(b, f.hostIno)
	b = binary.BigEndian.AppendUint16(b, f.mode&unix.S_IFMT)
	if f.isRegular() {
		b = binary.BigEndian.AppendUint64(b, f.size)
		b = binary.BigEndian.AppendUint64(b, uint64(f.mtime))
	}
	p.sum += maphash.Bytes(p.seed, append(b, f.name...))
}
