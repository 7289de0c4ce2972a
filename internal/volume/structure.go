package volume

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/wire/exportfs"
)

// ErrBadStructure is returned by a Restorer whose records do not form a consistent file system.
// Checksums cannot detect this, because they prove only that the records are unchanged since they
// were written.
var ErrBadStructure = errors.New("volume: the records do not form a file system")

func badStructure(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrBadStructure, fmt.Sprintf(format, args...))
}

// maxCounter bounds indexes and inode numbers, so that they cannot overflow.
const maxCounter = 1 << 62

// structureChecker checks the invariants that Apply and the read operations rely on. It uses 16
// bytes of memory for each inode, and more for directories and inodes with extended attributes.
type structureChecker struct {
	store    store.Store
	hash     func(name string) uint64
	state    state
	counters map[counterKey]Usage // of usage
	// blockRecords is the number of records of package content that belong to files.
	blockRecords uint64

	inodes []inodeSummary // sorted by number
	dirs   map[Ino]*dirSummary
	xattrs map[Ino]xattrs // totals recorded in the inodes
}

type inodeSummary struct {
	ino Ino
	// names is the number of directory entries for this inode that have not been seen yet. For an
	// orphan, it counts the orphan record instead.
	names  uint32
	inline uint16 // size of the inline content; reset to 0 once the content has been found
	typ    FileType
	orphan bool
}

type dirSummary struct {
	parent Ino
	// entries and subdirs are the numbers of entries and subdirectories that have not been seen
	// yet.
	entries, subdirs uint64
	reached          bool // there is a path from the root
}

// checkStructure verifies the metadata in s. It recomputes the totals in the state record and the
// counters, because a wrong total is no reason to reject the only backup of a volume.
func checkStructure(s store.Store, hash func(string) uint64) (*structureChecker, error) {
	c := &structureChecker{store: s, hash: hash, counters: map[counterKey]Usage{}, dirs: map[Ino]*dirSummary{}, xattrs: map[Ino]xattrs{}}
	for _, check := range []func() error{c.checkState, c.checkInodes, c.checkContents, c.checkBlocks, c.checkXattrs, c.checkEntries, c.checkOrphans, c.checkLoose, c.checkCounts, c.checkTree, c.checkExports} {
		if err := check(); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// scan calls fn for each record whose key starts with prefix. It fails if a key's length is not
// between shortest and longest.
func (c *structureChecker) scan(prefix byte, shortest, longest int, fn func(key, value []byte) error) error {
	var failed error
	err := c.store.Scan([]byte{prefix}, []byte{prefix + 1}, func(key, value []byte) bool {
		if len(key) < shortest || len(key) > longest {
			failed = badStructure("the key %.32x has %d bytes", key, len(key))
		} else {
			failed = fn(key, value)
		}
		return failed == nil
	})
	return errors.Join(failed, err)
}

func (c *structureChecker) inode(ino Ino) *inodeSummary {
	i, found := slices.BinarySearchFunc(c.inodes, ino, func(n inodeSummary, ino Ino) int { return cmp.Compare(n.ino, ino) })
	if !found {
		return nil
	}
	return &c.inodes[i]
}

func (c *structureChecker) checkState() error {
	b, err := get(c.store, keyState)
	if err != nil {
		return err
	}
	if c.state, err = decodeState(b); err != nil {
		return err
	}
	if s := &c.state; s.applied > maxCounter || s.nextIno > maxCounter || s.nextClient > maxCounter {
		return badStructure("a counter of the state record is out of range")
	}
	if _, err := loadHistory(c.store); err != nil {
		return err
	}
	return c.scan(prefixClient, 9, 9, func(_, _ []byte) error { return nil })
}

func (c *structureChecker) checkInodes() error {
	c.state.inodes, c.state.used = 0, 0
	return c.scan(prefixInode, 9, 9, func(key, value []byte) error {
		n, err := decodeInode(inoOfKey(key), value)
		if err != nil {
			return err
		}
		if n.Ino < RootIno || n.Ino >= c.state.nextIno {
			return badStructure("inode %d has a number that was never allocated", n.Ino)
		}
		if flaw := n.flaw(); flaw != "" {
			return badStructure("inode %d has %s", n.Ino, flaw)
		}
		if f := n.file(); n.hasBlocks() {
			var t content.Txn
			t.Begin(c.store, content.NoPacks{}, c.state.applied, 0)
			records, err := t.Check(&f)
			if errors.Is(err, errCorrupt) {
				return badStructure("%v", err)
			}
			if c.blockRecords += records; err != nil {
				return err
			}
		}
		if c.state.used += n.cost(); n.remnant {
			c.inodes = append(c.inodes, inodeSummary{ino: n.Ino}) // of no type, so nothing can name it
			return nil
		}
		for _, key := range countersOf(n) {
			c.counters[key] = c.counters[key].Plus(n.usage())
		}
		sum := inodeSummary{ino: n.Ino, typ: n.Type, names: max(n.Nlink, 1), orphan: n.Nlink == 0}
		if n.Inline {
			sum.inline = uint16(n.Size)
		}
		if n.Type == TypeDir {
			c.dirs[n.Ino] = &dirSummary{parent: n.Parent, entries: n.Entries, subdirs: uint64(n.Nlink) - 2}
			if sum.names = 1; n.Ino == RootIno {
				sum.names = 0
			}
		}
		if n.xattrs.had {
			c.xattrs[n.Ino] = n.xattrs
		}
		c.inodes = append(c.inodes, sum)
		c.state.inodes++
		return nil
	})
}

// flaw describes what is wrong with an inode, without considering other records. It returns "" if
// the inode is valid.
func (n *Inode) flaw() string {
	switch {
	case n.Type < TypeFile || n.Type > TypeFIFO:
		return "an unknown type"
	case n.Mode&^modeBits != 0:
		return "an invalid mode"
	case n.Size > MaxFileBytes || n.Used > roundUp(MaxFileBytes, blockBytes) || n.Inline && n.Size > InlineBytes:
		return "an impossible size"
	case n.Type == TypeDir && n.Nlink < 2 && !n.remnant:
		return "a link count that is too low"
	case n.Type != TypeFile && n.Inline, !n.hasBlocks() && (n.unwritten != 0 || n.packed || n.mapped), n.hasBlocks() && n.Used%blockBytes != 0, n.Type != TypeDir && n.Entries != 0, n.Type != TypeSymlink && n.Target != "":
		return "fields of another type"
	case n.Type == TypeSymlink && !n.remnant && (n.Target == "" || len(n.Target) > MaxSymlinkBytes || n.Size != uint64(len(n.Target)) || strings.Contains(n.Target, "\x00")):
		return "an invalid link target"
	case n.xattrs.bytes > maxXattrsBytes:
		return "too many extended attributes"
	case !n.validACLs():
		return "an invalid ACL"
	}
	return ""
}

func (c *structureChecker) checkContents() error {
	return c.scan(prefixInline, 9, 9, func(key, value []byte) error {
		n := c.inode(inoOfKey(key))
		if n == nil || n.inline == 0 || int(n.inline) != len(value) {
			return badStructure("content of %d bytes does not match inode %d", len(value), inoOfKey(key))
		}
		n.inline = 0
		return nil
	})
}

// checkBlocks verifies that checkInodes has seen all records of package content.
func (c *structureChecker) checkBlocks() error {
	found := uint64(0)
	for _, prefix := range []byte{content.PrefixChunk, content.PrefixAllocated, content.PrefixPatch} {
		if err := c.scan(prefix, 17, 17, func(_, _ []byte) error { found++; return nil }); err != nil {
			return err
		}
	}
	if found != c.blockRecords {
		return badStructure("%d records of blocks belong to no file", found-c.blockRecords)
	}
	return nil
}

func (c *structureChecker) checkXattrs() error {
	found := map[Ino]xattrs{}
	err := c.scan(prefixXattr, 9, 9+MaxXattrNameBytes, func(key, value []byte) error {
		ino := inoOfKey(key)
		x := found[ino]
		x.add(string(key[9:]), value)
		if found[ino] = x; len(value) > MaxXattrBytes || x.bytes > c.xattrs[ino].bytes {
			return badStructure("inode %d does not account for its extended attribute %q", ino, key[9:])
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, n := range c.inodes {
		if want, got := c.xattrs[n.ino], found[n.ino]; want.bytes != got.bytes || want.list != got.list {
			return badStructure("extended attributes of inode %d are missing", n.ino)
		}
	}
	return nil
}

func (c *structureChecker) checkEntries() error {
	var (
		head  direntID // the last record of ordinal 0
		more  bool     // the more flag of that record
		names []string // names seen since head
	)
	return c.scan(prefixDirent, 17, 17, func(key, value []byte) error {
		d, err := decodeDirent(value)
		if err != nil {
			return err
		}
		in, cookie := inoOfKey(key), cookieOfKey(key)
		first := direntID{in, cookie &^ maxOrdinal}
		if cookie == first.cookie {
			head, more, names = first, d.more, names[:0]
		}
		dir, n := c.dirs[in], c.inode(d.ino)
		switch {
		case dir == nil:
			return badStructure("inode %d has the entry %q, but is not a directory", in, d.name)
		case d.ino == 0 && cookie == first.cookie && d.more: // a tombstone
			return nil
		case checkName(d.name) != OK || isDots(d.name):
			return badStructure("directory %d has the invalid name %.300q", in, d.name)
		case first.cookie != firstCookie(c.hash(d.name)) || cookie != first.cookie && (head != first || !more):
			return badStructure("a lookup would not find %q in directory %d", d.name, in)
		case slices.Contains(names, d.name):
			return badStructure("directory %d has %q twice", in, d.name)
		case n == nil || n.typ != d.typ || n.typ == 0:
			return badStructure("%q in directory %d names inode %d, which is missing or of another type", d.name, in, d.ino)
		case n.orphan || n.names == 0:
			return badStructure("inode %d has more names than its link count, such as %q", d.ino, d.name)
		case n.typ == TypeDir && c.dirs[d.ino].parent != in:
			return badStructure("directory %d is in %d, which is not its parent", d.ino, in)
		}
		names = append(names, d.name)
		n.names--
		dir.entries--
		if n.typ == TypeDir {
			dir.subdirs--
		}
		return nil
	})
}

func (c *structureChecker) checkOrphans() error {
	return c.scan(prefixOrphan, 9, 9, func(key, _ []byte) error {
		n := c.inode(inoOfKey(key))
		if n == nil || !n.orphan {
			return badStructure("inode %d is listed as removed, but is missing or has a name", inoOfKey(key))
		}
		n.names = 0
		return nil
	})
}

// checkLoose accounts for the inodes that a transfer or a deletion has yet to deal with.
func (c *structureChecker) checkLoose() error {
	return c.scan(prefixJob, 26, 26, func(key, _ []byte) error {
		k, _ := decodeJobKey(key)
		switch n, dir := c.inode(k.id), c.dirs[k.id]; {
		case k.kind != queueLoose || n == nil:
		case dir != nil && dir.parent == 0:
			n.names, dir.reached = 0, true
		case n.orphan:
			n.names = 0
		}
		return nil
	})
}

// checkCounts verifies that every inode's content, names and entries were all found.
func (c *structureChecker) checkCounts() error {
	for _, n := range c.inodes {
		switch dir := c.dirs[n.ino]; {
		case n.inline != 0:
			return badStructure("the content of inode %d is missing", n.ino)
		case n.names != 0:
			return badStructure("inode %d has fewer names than its link count, or none", n.ino)
		case dir != nil && (dir.entries != 0 || dir.subdirs != 0):
			return badStructure("directory %d has a wrong entry or link count", n.ino)
		}
	}
	return nil
}

// checkTree verifies that all directories are below the root. Each is already known to be in its
// parent, so an unreachable directory must be in or below a cycle.
func (c *structureChecker) checkTree() error {
	root := c.dirs[RootIno]
	if root == nil || root.parent != RootIno {
		return badStructure("the root directory is missing or has a parent")
	}
	root.reached = true
	for _, n := range c.inodes {
		steps := 0
		for d := c.dirs[n.ino]; d != nil && !d.reached; d = c.dirs[d.parent] {
			if steps++; steps > len(c.dirs) {
				return badStructure("directory %d cannot be reached from the root", n.ino)
			}
		}
		for d := c.dirs[n.ino]; d != nil && !d.reached; d = c.dirs[d.parent] {
			d.reached = true
		}
	}
	return nil
}

func (c *structureChecker) checkExports() error {
	b, err := get(c.store, keyExports)
	if err != nil {
		return err
	}
	table, err := decodeExportTable(b)
	if err != nil {
		return err
	}
	var specs []ExportSpec
	for _, x := range table {
		if n := c.inode(x.Root); x.ID != exportfs.ID(x.Path) || n != nil && n.typ != TypeDir {
			return badStructure("export %.300q has a wrong ID or is not a directory", x.Path)
		}
		specs = append(specs, ExportSpec{Path: x.Path, NFS4Root: x.NFS4Root})
	}
	if err := CheckExports(specs); err != nil {
		return badStructure("%v", err)
	}
	return nil
}
