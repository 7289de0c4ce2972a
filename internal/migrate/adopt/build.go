package adopt

import (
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
	options    *Options
	store      *diskstore.Disk
	volume     *volume.Builder
	multiLinks map[uint64]*multiLink // by inode number
	sum        fingerprint
	fileCount  int
}

// multiLink is a file with several hard links. Its inode is stored after the walk, when all links
// have been counted.
type multiLink struct {
	inode    *schema.Inode
	contents *contents
}

// contents holds the data ranges and extended attributes of an inode.
type contents struct {
	data   []volume.DataRange
	xattrs map[string][]byte
}

// build fills the store, placing the source directory at path o.At in the volume. It returns the
// fingerprint of the files that it has seen.
func (o *Options) build(
	ctx context.Context, top *dir, store *diskstore.Disk, target *volume.Builder,
) (fingerprint, error) {
	builder := &builder{
		options:    o,
		store:      store,
		volume:     target,
		multiLinks: map[uint64]*multiLink{},
		sum:        fingerprint{seed: maphash.MakeSeed()},
	}
	root, parent, err := builder.createParents()
	if err != nil {
		return builder.sum, err
	}

	err = walk(top, o.staysInPlace, func(dir *file, entries []*file) error {
		// Every directory but the top has been numbered during the visit of its parent.
		const unnumbered = 0
		if dir.ino == unnumbered {
			dir.ino = root
			dir.parentIno = parent
		}
		o.say(fmt.Sprintf("adopting %s: %d files", o.Dir, builder.fileCount))
		err := builder.addDir(dir, entries)
		return errors.Join(err, ctx.Err())
	})
	if err != nil {
		return builder.sum, err
	}

	for _, linked := range builder.multiLinks {
		if err := target.Put(linked.inode, linked.contents.data, linked.contents.xattrs); err != nil {
			return builder.sum, err
		}
	}

	if o.Predecessor != nil {
		err = target.Inherit(o.Predecessor.Inherited())
	}
	return builder.sum, err
}

// inherit gives inode the handles and the inode number by which the predecessor, if there is one,
// knew the entry name of dir.
func (w *builder) inherit(inode *schema.Inode, dir *dir, name string, host *file) error {
	if w.options.Predecessor == nil {
		return nil
	}
	return w.options.inherit(&inode.Former, filepath.Join(dir.name, name), dir.path()+name, host.hostIno)
}

// attributes reads the extended attributes of a file. With Options.Strict, it fails if a volume
// cannot preserve one of them.
func (w *builder) attributes(path string) (attributes, error) {
	attrs, err := readAttributes(path)
	if w.options.Strict && len(attrs.lostNames) > 0 {
		return attrs, fmt.Errorf("%s has attributes that a volume does not preserve (%s): remove them, or add --lossy",
			path, strings.Join(attrs.lostNames, ", "))
	}
	return attrs, err
}

// createParents creates the ancestors of the adopted directory, and returns the inode numbers of
// that directory and its parent.
func (w *builder) createParents() (ino, parent schema.Ino, err error) {
	ino = schema.RootIno
	parent = schema.RootIno
	path := "/"

	for _, name := range strings.Split(strings.Trim(w.options.At, "/"), "/") {
		if name == "" {
			break // the adopted directory is the root, and has no ancestors
		}
		if err := w.putAncestor(path, ino, parent); err != nil {
			return 0, 0, err
		}

		path = filepath.Join(path, name)
		parent = ino
		ino = w.volume.AllocateIno()
		child := schema.DirEntry{Name: name, Ino: ino, Type: schema.TypeDir}
		if err := w.volume.PutNames(parent, []schema.DirEntry{child}); err != nil {
			return 0, 0, err
		}
	}
	return ino, parent, nil
}

// putAncestor stores the inode of an ancestor of the adopted directory. Its only entry is the next
// directory on the way.
func (w *builder) putAncestor(path string, ino, parent schema.Ino) error {
	now := w.options.Epoch.Now
	inode := &schema.Inode{
		Ino:     ino,
		Parent:  parent,
		Type:    schema.TypeDir,
		Mode:    0o755,
		Nlink:   3, // its name, its ".", and the ".." of its subdirectory
		Entries: 1,
		Atime:   now,
		Mtime:   now,
		Ctime:   now,
		Btime:   now,
	}

	// The user that adopts the directory must also be able to release it.
	inode.UID = uint32(os.Geteuid())
	inode.GID = uint32(os.Getegid())

	// The predecessor may have exported the ancestor.
	if w.options.Predecessor != nil {
		host, err := statAt(unix.AT_FDCWD, path)
		if err != nil {
			return err
		}
		if err := w.options.inherit(&inode.Former, path, path, host.hostIno); err != nil {
			return err
		}
	}

	return w.volume.Put(inode, nil /* data */, nil /* xattrs */)
}

// addDir adopts a directory and its entries. Subdirectories only get their inode numbers here and
// are visited later.
func (w *builder) addDir(dir *file, entries []*file) error {
	names := make([]schema.DirEntry, 0, len(entries))
	subdirs := uint32(0)
	for _, entry := range entries {
		w.sum.add(dir, entry)
		if entry.isDir() {
			subdirs++
			entry.ino = w.volume.AllocateIno()
			entry.parentIno = dir.ino
		} else if err := w.addFile(dir.openDir, entry); err != nil {
			return err
		}
		names = append(names, schema.DirEntry{Name: entry.name, Ino: entry.ino, Type: entry.kind()})
	}
	if err := w.volume.PutNames(dir.ino, names); err != nil {
		return fmt.Errorf("%s: %w", dir.openDir.name, err)
	}

	attrs, err := w.attributes(dir.openDir.path("."))
	if err != nil {
		return err
	}
	inode := dir.inode(&attrs)
	inode.Parent = dir.parentIno
	inode.Entries = uint64(len(entries))
	inode.Nlink = 2 + subdirs // its name, its ".", and the ".." of each subdirectory

	inheritErr := w.inherit(inode, dir.openDir, ".", dir)
	putErr := w.volume.Put(inode, nil /* data */, attrs.user)
	if err := firstError(inheritErr, putErr); err != nil {
		return fmt.Errorf("%s: %w", dir.openDir.name, err)
	}
	return nil
}

// addFile adopts anything other than a directory. It sets host.ino to the file's inode number in
// the volume.
func (w *builder) addFile(dir *dir, host *file) error {
	path := dir.path(host.name)
	if linked := w.multiLinks[host.hostIno]; linked != nil {
		// This is a further name of a file that has been adopted already.
		linked.inode.Nlink++
		host.ino = linked.inode.Ino
		return w.inherit(linked.inode, dir, host.name, host)
	}

	w.fileCount++
	host.ino = w.volume.AllocateIno()
	attrs, err := w.attributes(path)
	if err != nil {
		return err
	}
	inode := host.inode(&attrs)
	inode.Nlink = 1
	if err := w.inherit(inode, dir, host.name, host); err != nil {
		return err
	}

	body := contents{xattrs: attrs.user}
	switch inode.Type {
	case schema.TypeSymlink:
		if inode.Target, err = os.Readlink(path); err != nil {
			return err
		}
	case schema.TypeFile:
		if inode.Size == 0 {
			break // an empty file needs no object in the store
		}
		if body.data, err = host.dataRanges(path); err != nil {
			return err
		}
		if err := w.link(path, host); err != nil {
			return err
		}
	}

	// A file with several names is stored after the walk, when all of them have been counted.
	if host.links > 1 {
		w.multiLinks[host.hostIno] = &multiLink{inode: inode, contents: &body}
		return nil
	}
	if err := w.volume.Put(inode, body.data, body.xattrs); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// link hard-links a file into the store as an object. It checks the result, because the path may by
// now refer to another file, which must not be handed to the service.
func (w *builder) link(path string, host *file) error {
	object, err := w.store.LinkObject(uint64(host.ino), path)
	if err != nil {
		return err
	}

	linked, err := statAt(unix.AT_FDCWD, object)
	if err != nil {
		return err
	}
	if linked.hostIno != host.hostIno || !linked.isRegular() {
		return w.options.errChanged()
	}
	return nil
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
func (f *file) inode(attrs *attributes) *schema.Inode {
	inode := &schema.Inode{
		Ino: f.ino, Type: f.kind(), UID: f.uid, GID: f.gid,
		Atime: f.atime, Mtime: f.mtime, Ctime: f.ctime, Btime: f.btime,
	}
	inode.Mode, inode.ACL = f.permissions(attrs)

	switch inode.Type {
	case schema.TypeDir:
		inode.DefaultACL = attrs.defaultACL
	case schema.TypeFile:
		inode.Size = f.size
	case schema.TypeBlock, schema.TypeChar:
		inode.Rdev = f.rdev
	}
	return inode
}

// fingerprint detects changes to files between two walks, regardless of the order in which the
// files are visited.
type fingerprint struct {
	seed maphash.Seed
	sum  uint64
}

// add adds an entry of a directory.
func (p *fingerprint) add(dir, entry *file) {
	parent := dir.hostIno
	if dir.isTop {
		// The entries of the top directory get another parent between the two walks.
		parent = 0
	}

	record := binary.BigEndian.AppendUint64(nil, parent)
	record = binary.BigEndian.AppendUint64(record, entry.hostIno)
	record = binary.BigEndian.AppendUint16(record, entry.mode&unix.S_IFMT)
	if entry.isRegular() {
		record = binary.BigEndian.AppendUint64(record, entry.size)
		record = binary.BigEndian.AppendUint64(record, uint64(entry.mtime))
	}
	record = append(record, entry.name...)

	// A sum does not depend on the order of the entries.
	p.sum += maphash.Bytes(p.seed, record)
}
