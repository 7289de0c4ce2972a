package fsck

import (
	"cmp"
	"context"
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

// The lengths of keys, which start with a prefix byte.
const (
	oneNumberKeyBytes = 1 + 8
	twoNumberKeyBytes = 1 + 2*8
	jobKeyBytes       = 1 + 1 + 3*8 // a kind and three numbers
)

// Checker checks the invariants that Apply and the read operations rely on. It uses 16
// bytes of memory for each inode, and more for directories and inodes with extended attributes.
type Checker struct {
	store    store.Store
	ahead    *store.ReadAhead // of store, for the records of one file after another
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
	// unseenNames is the number of directory entries for this inode that have not been seen yet.
	// For an orphan, it counts the orphan record instead.
	unseenNames       uint32
	unseenInlineBytes uint16 // size of the inline content; reset to 0 once the content has been found
	typ               schema.FileType
	orphan            bool
}

type dirSummary struct {
	parent schema.Ino
	// unseenEntries and unseenSubdirs are the numbers of entries and subdirectories that have not
	// been seen yet.
	unseenEntries, unseenSubdirs uint64
	reachable                    bool // there is a path from the root
}

func (d *dirSummary) allEntriesSeen() bool { return d.unseenEntries == 0 && d.unseenSubdirs == 0 }

// Structure verifies the metadata in s. It recomputes the totals in the state record and the
// counters. They are in the result's State and Counters. hash is the volume's hash function for
// names.
func Structure(s store.Store, hash func(string) uint64) (*Checker, error) {
	checker := &Checker{
		store:    s,
		ahead:    store.NewReadAhead(context.Background(), s, nil /* disk */, store.DefaultWindowBytes),
		hash:     hash,
		Counters: map[schema.CounterKey]exportfs.Usage{},
		dirs:     map[schema.Ino]*dirSummary{},
		xattrs:   map[schema.Ino]schema.XattrSummary{},
	}

	// The order matters, because later checks use what earlier ones have collected.
	checks := []func() error{
		checker.checkState,
		checker.checkInodes,
		checker.checkContents,
		checker.checkBlocks,
		checker.checkXattrs,
		checker.checkEntries,
		checker.checkOrphans,
		checker.checkLoose,
		checker.checkCounts,
		checker.checkTree,
		checker.checkExports,
	}
	for _, check := range checks {
		if err := check(); err != nil {
			return nil, err
		}
	}
	return checker, nil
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

// inode returns the summary of an inode, or nil if it has no record.
func (c *Checker) inode(ino schema.Ino) *inodeSummary {
	i, found := slices.BinarySearchFunc(c.inodes, ino, func(inode inodeSummary, ino schema.Ino) int {
		return cmp.Compare(inode.ino, ino)
	})
	if !found {
		return nil
	}
	return &c.inodes[i]
}

// checkState loads the state record, and verifies it, the history and the keys of the clients.
func (c *Checker) checkState() error {
	record, err := schema.Get(c.store, schema.KeyState)
	if err != nil {
		return err
	}
	if c.State, err = schema.DecodeState(record); err != nil {
		return err
	}
	if c.State.Applied > maxCounter || c.State.NextIno > maxCounter || c.State.NextClient > maxCounter {
		return BadStructure("a counter of the state record is out of range")
	}

	if _, err := schema.LoadHistory(c.store); err != nil {
		return err
	}

	// scan itself checks the length of the keys, and the values are not examined.
	return c.scan(schema.PrefixClient, oneNumberKeyBytes, oneNumberKeyBytes, func(_, _ []byte) error { return nil })
}

// checkInodes verifies each inode by itself, and recomputes the totals.
func (c *Checker) checkInodes() error {
	c.State.Inodes = 0
	c.State.Used = 0
	c.State.Inherited = 0

	return c.scan(schema.PrefixInode, oneNumberKeyBytes, oneNumberKeyBytes, func(key, value []byte) error {
		inode, err := schema.DecodeInode(schema.InoOfKey(key), value)
		if err != nil {
			return err
		}
		if inode.Ino < schema.RootIno || inode.Ino >= c.State.NextIno {
			return BadStructure("inode %d has a number that was never allocated", inode.Ino)
		}
		if flaw := inode.Flaw(); flaw != "" {
			return BadStructure("inode %d has %s", inode.Ino, flaw)
		}
		if inode.HasBlocks() {
			if err := c.checkFileBlocks(inode); err != nil {
				return err
			}
		}

		c.addInode(inode)
		return nil
	})
}

// checkFileBlocks verifies and counts the records that package content has for a file.
func (c *Checker) checkFileBlocks(inode *schema.Inode) error {
	var blocks content.Txn
	blocks.Begin(c.ahead, content.NoPacks{}, c.State.Applied, 0 /* missing */)

	file := inode.File()
	records, err := blocks.Check(&file)
	if errors.Is(err, content.ErrCorrupt) {
		return BadStructure("%v", err)
	}
	c.blockRecords += records
	return err
}

// addInode adds an inode to the totals, and notes what the later checks must find for it.
func (c *Checker) addInode(inode *schema.Inode) {
	c.State.Inherited += inode.InheritedCount()
	c.State.Used += inode.Cost()
	if inode.Remnant {
		// The record of a removed file gets a summary without a type, so no entry can name it.
		c.inodes = append(c.inodes, inodeSummary{ino: inode.Ino})
		return
	}

	c.State.Inodes++
	for _, key := range schema.CountersOf(inode) {
		c.Counters[key] = c.Counters[key].Plus(inode.Usage())
	}

	// An orphan has no links, but its record in the list of orphans must be found like a name.
	summary := inodeSummary{ino: inode.Ino, typ: inode.Type, unseenNames: max(inode.Nlink, 1), orphan: inode.Nlink == 0}
	if inode.Inline {
		summary.unseenInlineBytes = uint16(inode.Size)
	}
	if inode.Type == schema.TypeDir {
		// A directory has two links, and one more for each subdirectory.
		c.dirs[inode.Ino] = &dirSummary{
			parent:        inode.Parent,
			unseenEntries: inode.Entries,
			unseenSubdirs: uint64(inode.Nlink) - 2,
		}
		summary.unseenNames = 1
		if inode.Ino == schema.RootIno {
			summary.unseenNames = 0
		}
	}
	if inode.Xattrs.Had {
		c.xattrs[inode.Ino] = inode.Xattrs
	}
	c.inodes = append(c.inodes, summary)
}

// checkContents verifies that each record of inline content belongs to a file of that size.
func (c *Checker) checkContents() error {
	const minKeyBytes, maxKeyBytes = oneNumberKeyBytes, oneNumberKeyBytes
	return c.scan(schema.PrefixInline, minKeyBytes, maxKeyBytes, func(key, value []byte) error {
		ino := schema.InoOfKey(key)
		inode := c.inode(ino)
		expectsContent := inode != nil && inode.unseenInlineBytes != 0
		if !expectsContent || int(inode.unseenInlineBytes) != len(value) {
			return BadStructure("content of %d bytes does not match inode %d", len(value), ino)
		}

		// This marks the content as found, for checkCounts.
		inode.unseenInlineBytes = 0
		return nil
	})
}

// checkBlocks verifies that checkInodes has seen all records of package content.
func (c *Checker) checkBlocks() error {
	var found uint64
	count := func(_, _ []byte) error {
		found++
		return nil
	}
	for _, prefix := range []byte{content.PrefixChunk, content.PrefixAllocated, content.PrefixPatch} {
		if err := c.scan(prefix, twoNumberKeyBytes, twoNumberKeyBytes, count); err != nil {
			return err
		}
	}

	if found != c.blockRecords {
		return BadStructure("%d records of blocks belong to no file", found-c.blockRecords)
	}
	return nil
}

// checkXattrs verifies that the extended attributes add up to the totals in their inodes.
func (c *Checker) checkXattrs() error {
	found := map[schema.Ino]schema.XattrSummary{}
	add := func(key, value []byte) error {
		ino := schema.InoOfKey(key)
		name := key[oneNumberKeyBytes:]
		total := found[ino]
		total.Add(string(name), value)
		found[ino] = total

		if len(value) > schema.MaxXattrBytes || total.Bytes > c.xattrs[ino].Bytes {
			return BadStructure("inode %d does not account for its extended attribute %q", ino, name)
		}
		return nil
	}
	err := c.scan(schema.PrefixXattr, oneNumberKeyBytes, oneNumberKeyBytes+schema.MaxXattrNameBytes, add)
	if err != nil {
		return err
	}

	for _, inode := range c.inodes {
		want := c.xattrs[inode.ino]
		got := found[inode.ino]
		if want.Bytes != got.Bytes || want.List != got.List {
			return BadStructure("extended attributes of inode %d are missing", inode.ino)
		}
	}
	return nil
}

// checkEntries verifies the directory entries, and counts each off its directory and its inode.
func (c *Checker) checkEntries() error {
	var (
		head  schema.DirentID // the last record of ordinal 0
		more  bool            // the more flag of that record
		names []string        // names seen since head
	)
	return c.scan(schema.PrefixDirent, twoNumberKeyBytes, twoNumberKeyBytes, func(key, value []byte) error {
		entry, err := schema.DecodeDirent(value)
		if err != nil {
			return err
		}

		// Names with the same hash have consecutive cookies. A lookup reads the first of them, and
		// goes on only if that record says that there are more.
		dirIno := schema.InoOfKey(key)
		cookie := schema.CookieOfKey(key)
		first := schema.DirentID{Dir: dirIno, Cookie: cookie &^ schema.MaxOrdinal}
		isHead := cookie == first.Cookie
		if isHead {
			head = first
			more = entry.More
			names = names[:0]
		}
		followsHead := head == first && more
		reachable := isHead || followsHead

		dir := c.dirs[dirIno]
		inode := c.inode(entry.Ino)
		tombstone := entry.Ino == 0 && isHead && entry.More
		switch {
		case dir == nil:
			return BadStructure("inode %d has the entry %q, but is not a directory", dirIno, entry.Name)
		case tombstone:
			return nil
		case schema.CheckName(entry.Name) != nfsstatus.OK || schema.IsDots(entry.Name):
			return BadStructure("directory %d has the invalid name %.300q", dirIno, entry.Name)
		case first.Cookie != schema.CookieOfHash(c.hash(entry.Name)) || !reachable:
			return BadStructure("a lookup would not find %q in directory %d", entry.Name, dirIno)
		case slices.Contains(names, entry.Name):
			return BadStructure("directory %d has %q twice", dirIno, entry.Name)
		case inode == nil || inode.typ != entry.Typ || inode.typ == 0:
			return BadStructure("%q in directory %d names inode %d, which is missing or of another type",
				entry.Name, dirIno, entry.Ino)
		case inode.orphan || inode.unseenNames == 0:
			return BadStructure("inode %d has more names than its link count, such as %q", entry.Ino, entry.Name)
		case inode.typ == schema.TypeDir && c.dirs[entry.Ino].parent != dirIno:
			return BadStructure("directory %d is in %d, which is not its parent", entry.Ino, dirIno)
		}

		names = append(names, entry.Name)
		inode.unseenNames--
		dir.unseenEntries--
		if inode.typ == schema.TypeDir {
			dir.unseenSubdirs--
		}
		return nil
	})
}

// checkOrphans verifies that the inodes which are listed as orphans exist and have no links.
func (c *Checker) checkOrphans() error {
	return c.scan(schema.PrefixOrphan, oneNumberKeyBytes, oneNumberKeyBytes, func(key, _ []byte) error {
		inode := c.inode(schema.InoOfKey(key))
		if inode == nil || !inode.orphan {
			return BadStructure("inode %d is listed as removed, but is missing or has a name", schema.InoOfKey(key))
		}

		// This record takes the place of the name that checkCounts would otherwise miss.
		inode.unseenNames = 0
		return nil
	})
}

// checkLoose accounts for the loose inodes: those that a transfer or a deletion has left without a
// name, and has queued to be freed.
func (c *Checker) checkLoose() error {
	return c.scan(schema.PrefixJob, jobKeyBytes, jobKeyBytes, func(key, _ []byte) error {
		job, _ := schema.DecodeJobKey(key)
		inode := c.inode(job.ID)
		if job.Kind != schema.QueueLoose || inode == nil {
			return nil
		}

		// A loose inode needs no name, and a loose directory no path from the root.
		dir := c.dirs[job.ID]
		switch {
		case dir != nil && dir.parent == 0:
			inode.unseenNames = 0
			dir.reachable = true
		case inode.orphan:
			inode.unseenNames = 0
		}
		return nil
	})
}

// checkCounts verifies that every inode's content, names and entries were all found.
func (c *Checker) checkCounts() error {
	for _, inode := range c.inodes {
		dir := c.dirs[inode.ino]
		switch {
		case inode.unseenInlineBytes != 0:
			return BadStructure("the content of inode %d is missing", inode.ino)
		case inode.unseenNames != 0:
			return BadStructure("inode %d has fewer names than its link count, or none", inode.ino)
		case dir != nil && !dir.allEntriesSeen():
			return BadStructure("directory %d has a wrong entry or link count", inode.ino)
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
	root.reachable = true

	for _, inode := range c.inodes {
		steps := 0
		for dir := c.dirs[inode.ino]; dir != nil && !dir.reachable; dir = c.dirs[dir.parent] {
			steps++
			if steps > len(c.dirs) {
				return BadStructure("directory %d cannot be reached from the root", inode.ino)
			}
		}

		// Marking the path keeps later walks from following it again.
		for dir := c.dirs[inode.ino]; dir != nil && !dir.reachable; dir = c.dirs[dir.parent] {
			dir.reachable = true
		}
	}
	return nil
}

// checkExports verifies the export table.
func (c *Checker) checkExports() error {
	record, err := schema.Get(c.store, schema.KeyExports)
	if err != nil {
		return err
	}
	table, err := schema.DecodeExportTable(record)
	if err != nil {
		return err
	}

	var specs []schema.ExportSpec
	for _, export := range table {
		root := c.inode(export.Root)
		notDirectory := root != nil && root.typ != schema.TypeDir
		if export.ID != exportfs.ID(export.Path) || notDirectory {
			return BadStructure("export %.300q has a wrong ID or is not a directory", export.Path)
		}
		specs = append(specs, schema.ExportSpec{Path: export.Path, NFS4Root: export.NFS4Root})
	}
	if err := schema.CheckExports(specs); err != nil {
		return BadStructure("%v", err)
	}
	return nil
}
