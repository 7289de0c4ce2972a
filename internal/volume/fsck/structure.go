package fsck

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// ErrBadStructure means that records do not form a consistent file system.
// Checksums cannot detect this, because they prove only that the records are unchanged since they
// were written.
var ErrBadStructure = errors.New("volume: the records do not form a file system")

// BadStructure returns an error that wraps ErrBadStructure.
func BadStructure(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrBadStructure, fmt.Sprintf(format, args...))
}

// maxCounter bounds indexes and inode numbers, so that they cannot overflow.
const maxCounter = 1 << 62

// Checker checks the invariants that Apply and the read operations rely on. It uses 16
// bytes of memory for each inode, and more for directories and inodes with extended attributes.
type Checker struct {
	store    store.Store
	hash     func(name string) uint64
	State    schema.State
	Counters map[schema.CounterKey]exportfs.Usage // of usage
	// blockRecords is the number of records of package content that belong to files.
	blockRecords uint64

	inodes []inodeSummary // sorted by number
	dirs   map[schema.Ino]*dirSummary
	xattrs map[schema.Ino]schema.XattrSummary // totals recorded in the inodes
}

type inodeSummary struct {
	ino schema.Ino
	// names is the number of directory entries for this inode that have not been seen yet. For an
	// orphan, it counts the orphan record instead.
	names  uint32
	inline uint16 // size of the inline content; reset to 0 once the content has been found
	typ    schema.FileType
	orphan bool
}

type dirSummary struct {
	parent schema.Ino
	// entries and subdirs are the numbers of entries and subdirectories that have not been seen
	// yet.
	entries, subdirs uint64
	reached          bool // there is a path from the root
}

// Structure verifies the metadata in s. It recomputes the totals in the state record and the
// counters.
func Structure(s store.Store, hash func(string) uint64) (*Checker, error) {
	c := &Checker{store: s, hash: hash, Counters: map[schema.CounterKey]exportfs.Usage{}, dirs: map[schema.Ino]*dirSummary{}, xattrs: map[schema.Ino]schema.XattrSummary{}}
	for _, check := range []func() error{c.checkState, c.checkInodes, c.checkContents, c.checkBlocks, c.checkXattrs, c.checkEntries, c.checkOrphans, c.checkLoose, c.checkCounts, c.checkTree, c.checkExports} {
		if err := check(); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// scan calls fn for each record whose key starts with prefix. It fails if a key's length is not
// between shortest and longest.
func (c *Checker) scan(prefix byte, shortest, longest int, fn func(key, value []byte) error) error {
	var failed error
	err := c.store.Scan([]byte{prefix}, []byte{prefix + 1}, func(key, value []byte) bool {
		if len(key) < shortest || len(key) > longest {
			failed = BadStructure("the key %.32x has %d bytes", key, len(key))
		} else {
			failed = fn(key, value)
		}
		return failed == nil
	})
	return errors.Join(failed, err)
}

func (c *Checker) inode(ino schema.Ino) *inodeSummary {
	i, found := slices.BinarySearchFunc(c.inodes, ino, func(n inodeSummary, ino schema.Ino) int { return cmp.Compare(n.ino, ino) })
	if !found {
		return nil
	}
	return &c.inodes[i]
}

func (c *Checker) checkState() error {
	b, err := schema.Get(c.store, schema.KeyState)
	if err != nil {
		return err
	}
	if c.State, err = schema.DecodeState(b); err != nil {
		return err
	}
	if s := &c.State; s.Applied > maxCounter || s.NextIno > maxCounter || s.NextClient > maxCounter {
		return BadStructure("a counter of the state record is out of range")
	}
	if _, err := schema.LoadHistory(c.store); err != nil {
		return err
	}
	return c.scan(schema.PrefixClient, 9, 9, func(_, _ []byte) error { return nil })
}

func (c *Checker) checkInodes() error {
	c.State.Inodes = 0
	c.State.Used = 0
	c.State.Inherited = 0
	return c.scan(schema.PrefixInode, 9, 9, func(key, value []byte) error {
		n, err := schema.DecodeInode(schema.InoOfKey(key), value)
		if err != nil {
			return err
		}
		if n.Ino < schema.RootIno || n.Ino >= c.State.NextIno {
			return BadStructure("inode %d has a number that was never allocated", n.Ino)
		}
		if flaw := n.Flaw(); flaw != "" {
			return BadStructure("inode %d has %s", n.Ino, flaw)
		}
		if f := n.File(); n.HasBlocks() {
			var t content.Txn
			t.Begin(c.store, content.NoPacks{}, c.State.Applied, 0)
			records, err := t.Check(&f)
			if errors.Is(err, content.ErrCorrupt) {
				return BadStructure("%v", err)
			}
			c.blockRecords += records
			if err != nil {
				return err
			}
		}
		c.State.Inherited += n.Inherits()
		c.State.Used += n.Cost()
		if n.Remnant {
			c.inodes = append(c.inodes, inodeSummary{ino: n.Ino}) // of no type, so nothing can name it
			return nil
		}
		for _, key := range schema.CountersOf(n) {
			c.Counters[key] = c.Counters[key].Plus(n.Usage())
		}
		sum := inodeSummary{ino: n.Ino, typ: n.Type, names: max(n.Nlink, 1), orphan: n.Nlink == 0}
		if n.Inline {
			sum.inline = uint16(n.Size)
		}
		if n.Type == schema.TypeDir {
			c.dirs[n.Ino] = &dirSummary{parent: n.Parent, entries: n.Entries, subdirs: uint64(n.Nlink) - 2}
			sum.names = 1
			if n.Ino == schema.RootIno {
				sum.names = 0
			}
		}
		if n.Xattrs.Had {
			c.xattrs[n.Ino] = n.Xattrs
		}
		c.inodes = append(c.inodes, sum)
		c.State.Inodes++
		return nil
	})
}

func (c *Checker) checkContents() error {
	return c.scan(schema.PrefixInline, 9, 9, func(key, value []byte) error {
		n := c.inode(schema.InoOfKey(key))
		if n == nil || n.inline == 0 || int(n.inline) != len(value) {
			return BadStructure("content of %d bytes does not match inode %d", len(value), schema.InoOfKey(key))
		}
		n.inline = 0
		return nil
	})
}

// checkBlocks verifies that checkInodes has seen all records of package content.
func (c *Checker) checkBlocks() error {
	found := uint64(0)
	for _, prefix := range []byte{content.PrefixChunk, content.PrefixAllocated, content.PrefixPatch} {
		if err := c.scan(prefix, 17, 17, func(_, _ []byte) error { found++; return nil }); err != nil {
			return err
		}
	}
	if found != c.blockRecords {
		return BadStructure("%d records of blocks belong to no file", found-c.blockRecords)
	}
	return nil
}

func (c *Checker) checkXattrs() error {
	found := map[schema.Ino]schema.XattrSummary{}
	err := c.scan(schema.PrefixXattr, 9, 9+schema.MaxXattrNameBytes, func(key, value []byte) error {
		ino := schema.InoOfKey(key)
		x := found[ino]
		x.Add(string(key[9:]), value)
		found[ino] = x
		if len(value) > schema.MaxXattrBytes || x.Bytes > c.xattrs[ino].Bytes {
			return BadStructure("inode %d does not account for its extended attribute %q", ino, key[9:])
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, n := range c.inodes {
		if want, got := c.xattrs[n.ino], found[n.ino]; want.Bytes != got.Bytes || want.List != got.List {
			return BadStructure("extended attributes of inode %d are missing", n.ino)
		}
	}
	return nil
}

func (c *Checker) checkEntries() error {
	var (
		head  schema.DirentID // the last record of ordinal 0
		more  bool            // the more flag of that record
		names []string        // names seen since head
	)
	return c.scan(schema.PrefixDirent, 17, 17, func(key, value []byte) error {
		d, err := schema.DecodeDirent(value)
		if err != nil {
			return err
		}
		in := schema.InoOfKey(key)
		cookie := schema.CookieOfKey(key)
		first := schema.DirentID{Dir: in, Cookie: cookie &^ schema.MaxOrdinal}
		if cookie == first.Cookie {
			head, more, names = first, d.More, names[:0]
		}
		dir, n := c.dirs[in], c.inode(d.Ino)
		switch {
		case dir == nil:
			return BadStructure("inode %d has the entry %q, but is not a directory", in, d.Name)
		case d.Ino == 0 && cookie == first.Cookie && d.More: // a tombstone
			return nil
		case schema.CheckName(d.Name) != nfsstatus.OK || schema.IsDots(d.Name):
			return BadStructure("directory %d has the invalid name %.300q", in, d.Name)
		case first.Cookie != schema.CookieOfHash(c.hash(d.Name)) || (cookie != first.Cookie && (head != first || !more)):
			return BadStructure("a lookup would not find %q in directory %d", d.Name, in)
		case slices.Contains(names, d.Name):
			return BadStructure("directory %d has %q twice", in, d.Name)
		case n == nil || n.typ != d.Typ || n.typ == 0:
			return BadStructure("%q in directory %d names inode %d, which is missing or of another type", d.Name, in, d.Ino)
		case n.orphan || n.names == 0:
			return BadStructure("inode %d has more names than its link count, such as %q", d.Ino, d.Name)
		case n.typ == schema.TypeDir && c.dirs[d.Ino].parent != in:
			return BadStructure("directory %d is in %d, which is not its parent", d.Ino, in)
		}
		names = append(names, d.Name)
		n.names--
		dir.entries--
		if n.typ == schema.TypeDir {
			dir.subdirs--
		}
		return nil
	})
}

func (c *Checker) checkOrphans() error {
	return c.scan(schema.PrefixOrphan, 9, 9, func(key, _ []byte) error {
		n := c.inode(schema.InoOfKey(key))
		if n == nil || !n.orphan {
			return BadStructure("inode %d is listed as removed, but is missing or has a name", schema.InoOfKey(key))
		}
		n.names = 0
		return nil
	})
}

// checkLoose accounts for the inodes that a transfer or a deletion has yet to deal with.
func (c *Checker) checkLoose() error {
	return c.scan(schema.PrefixJob, 26, 26, func(key, _ []byte) error {
		k, _ := schema.DecodeJobKey(key)
		switch n, dir := c.inode(k.ID), c.dirs[k.ID]; {
		case k.Kind != schema.QueueLoose || n == nil:
		case dir != nil && dir.parent == 0:
			n.names = 0
			dir.reached = true
		case n.orphan:
			n.names = 0
		}
		return nil
	})
}

// checkCounts verifies that every inode's content, names and entries were all found.
func (c *Checker) checkCounts() error {
	for _, n := range c.inodes {
		switch dir := c.dirs[n.ino]; {
		case n.inline != 0:
			return BadStructure("the content of inode %d is missing", n.ino)
		case n.names != 0:
			return BadStructure("inode %d has fewer names than its link count, or none", n.ino)
		case dir != nil && (dir.entries != 0 || dir.subdirs != 0):
			return BadStructure("directory %d has a wrong entry or link count", n.ino)
		}
	}
	return nil
}

// checkTree verifies that all directories are below the root. Each is already known to be in its
// parent, so an unreachable directory must be in or below a cycle.
func (c *Checker) checkTree() error {
	root := c.dirs[schema.RootIno]
	if root == nil || root.parent != schema.RootIno {
		return BadStructure("the root directory is missing or has a parent")
	}
	root.reached = true
	for _, n := range c.inodes {
		steps := 0
		for d := c.dirs[n.ino]; d != nil && !d.reached; d = c.dirs[d.parent] {
			steps++
			if steps > len(c.dirs) {
				return BadStructure("directory %d cannot be reached from the root", n.ino)
			}
		}
		for d := c.dirs[n.ino]; d != nil && !d.reached; d = c.dirs[d.parent] {
			d.reached = true
		}
	}
	return nil
}

func (c *Checker) checkExports() error {
	b, err := schema.Get(c.store, schema.KeyExports)
	if err != nil {
		return err
	}
	table, err := schema.DecodeExportTable(b)
	if err != nil {
		return err
	}
	var specs []schema.ExportSpec
	for _, x := range table {
		if n := c.inode(x.Root); x.ID != exportfs.ID(x.Path) || (n != nil && n.typ != schema.TypeDir) {
			return BadStructure("export %.300q has a wrong ID or is not a directory", x.Path)
		}
		specs = append(specs, schema.ExportSpec{Path: x.Path, NFS4Root: x.NFS4Root})
	}
	if err := schema.CheckExports(specs); err != nil {
		return BadStructure("%v", err)
	}
	return nil
}
