package snapdiff

import (
	"bytes"
	"cmp"
	"slices"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// differ produces the changes between two snapshots of a dataset, a few at a time.
//
// With a base, it makes two passes over the inodes that have changed between the snapshots. The
// first removes names and the second adds them, so that a directory never has two and no cycle
// arises. Without a base, it walks the tree, unless Send has chosen another order.
type differ struct {
	tx           *txn.Tx
	files        *filedata.Files
	dataset      *schema.Dataset
	base, target *schema.Snapshot // base may be nil
	cursor       cursor
	order        order
	// part, if not 0, limits a walk to that file or directory; see dataset.Clone.
	part schema.Ino
	// idsAreNumbers means that the ID of every file is known to follow from its number.
	idsAreNumbers bool
	// budget is the number of records that may still be read or changed.
	budget int
	// emit takes a change, or returns false if the change must wait. It may shorten a ChangeData
	// that has a source to whole blocks.
	emit func(change *Change) bool
	// extent has the blocks of such a change while it is emitted.
	extent filedata.Extent
	// sentFiles is not nil if data is copied rather than shared. Holes are then left out, and it
	// lists the files with several names that need not be sent again.
	sentFiles sentFiles
	refusal   *cause.Error
	liveIndex uint64 // SendOptions.LiveIndex
}

// readsLiveFiles reports whether the target is the current files, rather than a snapshot.
func (d *differ) readsLiveFiles() bool { return d.liveIndex != 0 }

// copiesData reports whether data is copied, rather than shared within the volume.
func (d *differ) copiesData() bool { return d.sentFiles != nil }

// cursor is the position of a differ.
type cursor struct {
	pass uint64
	// ino is the current file. In a walk, it is 0 or a finished directory whose entry is sought.
	ino schema.Ino
	// part is what remains to be done for the current file. pos is the block or the cookie within
	// it.
	part, pos uint64
	// stack holds the innermost directories of a walk, with the cookie of the current entry. The
	// position in the others is found again, so that a tree can have any depth.
	stack []schema.DirentID
}

const (
	passRemove = 0 // or the root of a walk
	passAdd    = 1 // or the rest of a walk
	passDone   = 2

	partInode   = 0
	partContent = 1

	// differPageRecords is the number of records that a differ reads at once.
	differPageRecords = 32
	// An encoded cursor has four numbers, and then two for each level of its stack.
	cursorHeaderBytes = 32
	cursorLevelBytes  = 16
	// WalkLevels limits cursor.stack, which keeps a cursor within MaxCursorBytes.
	WalkLevels = MaxCursorBytes/cursorLevelBytes - 4
)

func (c *cursor) encode() []byte {
	b := schema.AppendNumbers(nil, c.pass, uint64(c.ino), c.part, c.pos)
	for _, level := range c.stack {
		b = schema.AppendNumbers(b, uint64(level.Dir), level.Cookie)
	}
	return b
}

// decode is the inverse of encode, and reports whether data is valid. An empty cursor is the
// beginning.
func (c *cursor) decode(data []byte) bool {
	if len(data) == 0 {
		return true
	}
	if len(data) < cursorHeaderBytes || len(data)%cursorLevelBytes != 0 {
		return false
	}

	if !schema.ReadNumbers(data[:cursorHeaderBytes], &c.pass, (*uint64)(&c.ino), &c.part, &c.pos) {
		return false
	}
	for encoded := range slices.Chunk(data[cursorHeaderBytes:], cursorLevelBytes) {
		var level schema.DirentID
		schema.ReadNumbers(encoded, (*uint64)(&level.Dir), &level.Cookie)
		c.stack = append(c.stack, level)
	}
	return c.pass <= passDone && c.part <= partContent && c.pos < schema.EndCookie
}

// run emits changes, and reports whether it has emitted the last. It stops earlier if the budget is
// spent, emit declines a change, or an error occurs. The next call continues from d.cursor.
func (d *differ) run() (done bool) {
	step := d.stepChanged
	walksWholeTree := d.base == nil && d.order == orderWalk
	if walksWholeTree {
		step = d.stepWalk
	}

	for d.cursor.pass < passDone {
		if !step() {
			break
		}
		if !d.spend(1) {
			break
		}
	}
	return d.cursor.pass == passDone && d.tx.Status() == nfsstatus.OK
}

// spend takes records from the budget, and reports whether the differ can continue.
func (d *differ) spend(records int) bool {
	d.budget -= records
	return d.budget > 0 && d.tx.Status() == nfsstatus.OK
}

// refuse records why the differ has failed, unless it has failed before. refusal may be nil.
func (d *differ) refuse(refusal *cause.Error) {
	if d.refusal == nil {
		d.refusal = refusal
	}
}

// version returns an inode as snapshot sees it, or nil. snapshot may be nil.
func (d *differ) version(ino schema.Ino, snapshot *schema.Snapshot) *schema.Inode {
	if snapshot == nil {
		return nil
	}
	// A live differ reads the current files in place of a snapshot (SendOptions.LiveIndex).
	if d.readsLiveFiles() {
		return d.liveInode(ino)
	}
	return d.tx.VersionOf(d.dataset.Root, ino, snapshot)
}

// changedInodes returns up to differPageRecords inodes that have changed between the snapshots, in
// order of number from d.cursor.ino on.
func (d *differ) changedInodes() (inos []schema.Ino) {
	// A schema.ChangedKey is a prefix byte and three numbers, of which the era is the second.
	const keyBytes, eraStart, eraEnd = 25, 9, 17

	if d.base == nil {
		// Those that the target does not have yield no changes.
		return d.tx.InodePage(d.cursor.ino, differPageRecords)
	}

	root := d.dataset.Root
	end := max(d.base.Index, d.target.Index)
	for era := min(d.base.Index, d.target.Index); era < end; era++ {
		// Eras are log indexes and far apart, so the scan skips to the next that has a record:
		// ReadNumbers overwrites the loop variable with the number in that record's key.
		found := false
		d.tx.Records.Scan(schema.ChangedKey(root, era, 0), schema.ChangedKey(root, end, 0), func(key, _ []byte) bool {
			found = len(key) == keyBytes && schema.ReadNumbers(key[eraStart:eraEnd], &era)
			return false // only the first record is needed
		})
		if !found {
			break
		}

		// Only the lowest numbers of all eras are kept. Beyond them, the list could have gaps,
		// because each era is read only in part.
		inos = append(inos, d.tx.ChangedPage(root, era, d.cursor.ino, differPageRecords)...)
		slices.Sort(inos)
		inos = slices.Compact(inos)
		inos = inos[:min(len(inos), differPageRecords)]
	}
	return inos
}

// stepChanged emits the changes of the next page of changed inodes, or starts the next pass if
// there are none left. It reports whether the differ can continue.
func (d *differ) stepChanged() bool {
	inos := d.changedInodes()
	if len(inos) == 0 {
		d.cursor = cursor{pass: d.cursor.pass + 1}
		if d.order == orderOnePass {
			d.cursor.pass = passDone
		}
	}

	for _, ino := range inos {
		// The position within a file is kept only for the file at which the last step stopped.
		if ino != d.cursor.ino {
			d.cursor = cursor{pass: d.cursor.pass, ino: ino}
		}
		if !d.emitChanged(ino) {
			return false
		}

		d.cursor = cursor{pass: d.cursor.pass, ino: ino + 1}
		if !d.spend(1) {
			return false
		}
	}
	return true
}

// emitChanged emits the changes of one inode that belong to the current pass.
func (d *differ) emitChanged(ino schema.Ino) (done bool) {
	before := d.version(ino, d.base)
	after := d.version(ino, d.target)
	if after != nil && after.Nlink == 0 { // it was removed, but still open
		after = nil
	}

	// The first pass emits everything but new names. Those wait until all old ones are removed, so
	// that a directory never has two.
	if d.cursor.pass == passRemove {
		done = d.emitFile(before, after)
		if !done || d.order != orderOnePass {
			return done
		}
	}
	if after != nil && after.Type == schema.TypeDir {
		// The new names are the entries that the earlier version lacks.
		return d.emitEntries(ChangeLink, after, before)
	}
	return true
}

// stepWalk continues the walk of the whole tree that a differ without a base makes. It reports
// whether the differ can continue.
func (d *differ) stepWalk() bool {
	switch {
	case d.cursor.pass == passRemove && d.part != 0:
		return d.beginPart()
	case d.cursor.pass == passRemove:
		// The first pass of a walk has only the root, which no entry leads to.
		root := d.version(d.dataset.Root, d.target)
		if !d.emitFile(nil /* before */, root) {
			return false
		}
		d.cursor = cursor{pass: passAdd, stack: []schema.DirentID{{Dir: d.dataset.Root}}}
	case len(d.cursor.stack) == 0:
		d.cursor = cursor{pass: passDone}
		return true
	}

	top := &d.cursor.stack[len(d.cursor.stack)-1]
	dir := d.version(top.Dir, d.target)

	// After returning to a directory that was dropped from the stack, the walk must find its place
	// there again. d.cursor.ino is then the subdirectory that it came from.
	seeking := d.cursor.ino != 0
	soughtInVain := seeking && top.Cookie >= schema.EndCookie
	if dir == nil || dir.Type != schema.TypeDir || soughtInVain {
		d.refuse(schema.Refuse(cause.Conflict, "the position in the snapshot of %s is invalid", d.dataset.Path))
		return false
	}

	if seeking {
		return d.seekFinished(dir, top)
	}
	return d.walkDirectory(dir, top)
}

// seekFinished looks in the next page of dir for the subdirectory that the walk has finished, in
// order to continue after it. top is the position in dir. It reports whether the differ can
// continue.
func (d *differ) seekFinished(dir *schema.Inode, top *schema.DirentID) bool {
	entries, next := d.walkPage(dir, top.Cookie)
	top.Cookie = next
	for _, entry := range entries {
		if entry.Ino.Real() == d.cursor.ino {
			top.Cookie = entry.Cookie + 1
			d.cursor.ino = 0
			break
		}
	}
	return d.spend(len(entries))
}

// walkDirectory emits the files in the next page of dir, until the walk has to enter one of them.
// top is the position in dir. It reports whether the differ can continue.
func (d *differ) walkDirectory(dir *schema.Inode, top *schema.DirentID) bool {
	entries, next := d.walkPage(dir, top.Cookie)
	for _, entry := range entries {
		top.Cookie = entry.Cookie
		child := d.version(entry.Ino.Real(), d.target)
		if child == nil {
			// The transaction keeps the error.
			_ = d.tx.Corrupt("an entry of a snapshot", schema.DirentKey(top.Dir, entry.Cookie))
			return false
		}
		if !d.emitChild(dir, entry, child) {
			return false
		}

		// The entry is finished, so the next file starts at its beginning.
		top.Cookie = entry.Cookie + 1
		d.cursor.part = partInode
		d.cursor.pos = 0

		if child.Entries > 0 {
			// The outermost directories are dropped from the stack, to bound the cursor's size.
			d.cursor.stack = append(d.cursor.stack, schema.DirentID{Dir: child.Ino.Real()})
			excess := max(0, len(d.cursor.stack)-d.tx.Base.WalkLevels)
			d.cursor.stack = d.cursor.stack[excess:]
			return true
		}
		if !d.spend(2) { // the entry and its inode
			return false
		}
	}

	switch {
	case next != schema.EndCookie:
		top.Cookie = next
	case len(d.cursor.stack) == 1 && top.Dir != cmp.Or(d.part, d.dataset.Root):
		// The parent was dropped from the stack, so the position in it must be found again.
		d.cursor.ino = top.Dir
		*top = schema.DirentID{Dir: dir.Parent.Real()}
	default:
		d.cursor.stack = d.cursor.stack[:len(d.cursor.stack)-1]
	}
	return true
}

// emitChild emits a file that a walk has met, unless it was sent under another name, and then its
// entry in dir.
func (d *differ) emitChild(dir *schema.Inode, entry schema.DirEntry, child *schema.Inode) (done bool) {
	if !d.sentFiles.has(child.Ino) {
		if !d.emitFile(nil /* before */, child) {
			return false
		}
	}
	if !d.emitName(ChangeLink, dir, entry) {
		return false
	}

	hasOtherNames := child.Type != schema.TypeDir && child.Nlink > 1
	if d.copiesData() && hasOtherNames {
		d.sentFiles.add(child.Ino)
	}
	return true
}

// emitFile emits the changes between two versions of a file, apart from new names. Either may be
// nil. If it returns false, the next call continues from the cursor.
func (d *differ) emitFile(before, after *schema.Inode) (done bool) {
	if before == nil && after == nil {
		return true
	}

	id := d.fileID(cmp.Or(after, before))
	isFile := after != nil && after.Type == schema.TypeFile
	var inline []byte
	var fresh bool
	if isFile {
		inline, fresh = d.compareContent(before, after)
	}

	if d.cursor.part == partInode {
		change := Change{Kind: ChangeGone, ID: id, before: before, after: after}
		if after != nil {
			change.Kind = ChangeInode
			change.Attr = d.attributes(after)
			change.Fresh = fresh
		}
		// After a disk error, the change may be incomplete.
		if d.tx.Status() != nfsstatus.OK {
			return false
		}
		if !d.emit(&change) {
			return false
		}
		d.cursor.part = partContent
		d.cursor.pos = 0
	}

	switch {
	case isFile && after.Inline:
		// Inline content is one change, which the cursor counts as one block.
		contentDue := fresh && len(inline) > 0 && d.cursor.pos == 0
		if contentDue {
			if !d.emit(&Change{Kind: ChangeData, ID: id, Len: after.Size, Data: inline}) {
				return false
			}
		}
		d.cursor.pos = 1
	case fresh:
		return d.emitBlocks(id, nil /* before */, after)
	case isFile:
		return d.emitBlocks(id, before, after)
	case before != nil && before.Type == schema.TypeDir:
		return d.emitEntries(ChangeUnlink, before, after)
	}
	return true
}

// compareContent returns the new content of a regular file if that is inline, and whether the old
// content must be replaced as a whole. before may be nil. Errors of the disk are left in the Tx.
func (d *differ) compareContent(before, after *schema.Inode) (inline []byte, fresh bool) {
	isNew := before == nil || before.Nlink == 0
	fresh = isNew || before.Inline != after.Inline
	if !after.Inline {
		return nil, fresh
	}

	inline, _ = d.tx.InlineContent(after)
	if fresh {
		return inline, true
	}
	old, _ := d.tx.InlineContent(before)
	return inline, !bytes.Equal(old, inline)
}

// emitName emits a ChangeLink or a ChangeUnlink for an entry of dir.
func (d *differ) emitName(kind ChangeKind, dir *schema.Inode, entry schema.DirEntry) (done bool) {
	if d.idsAreNumbers {
		// This saves a random read for each name.
		id := d.fileID(&schema.Inode{Ino: entry.Ino})
		return d.emit(&Change{Kind: kind, ID: d.fileID(dir), Name: entry.Name, Child: id})
	}

	child, status := d.tx.Record(entry.Ino.Real())
	if status != nfsstatus.OK {
		// The transaction keeps the error.
		_ = d.tx.Corrupt("an entry of a snapshot", schema.DirentKey(dir.Ino.Real(), entry.Cookie))
		return false
	}

	return d.emit(&Change{
		Kind:   kind,
		ID:     d.fileID(dir),
		Name:   entry.Name,
		Child:  d.fileID(child),
		before: dir,
		after:  child,
	})
}

// emitEntries emits a change of the given kind, ChangeLink or ChangeUnlink, for each entry of dir
// that other lacks. other is the same directory in the other snapshot, or nil. If emitEntries
// returns false, the next call continues at the cookie d.cursor.pos.
func (d *differ) emitEntries(kind ChangeKind, dir, other *schema.Inode) (done bool) {
	for d.cursor.pos < schema.EndCookie {
		entries, pageEnd := d.tx.EntryPage(dir, d.cursor.pos, schema.EndCookie, txn.ListPage)

		// The page of other may end earlier. Entries can be compared only as far as both pages
		// reach, and the rest wait for the next round.
		commonEnd := pageEnd
		var others []schema.DirEntry
		if other != nil {
			others, commonEnd = d.tx.EntryPage(other, d.cursor.pos, pageEnd, txn.ListPage)
		}

		for _, entry := range entries {
			if entry.Cookie >= commonEnd || containsEntry(others, entry) {
				continue
			}

			d.cursor.pos = entry.Cookie
			// After a disk error, the entry may only seem to be missing from others.
			if d.tx.Status() != nfsstatus.OK {
				return false
			}
			if !d.emitName(kind, dir, entry) {
				return false
			}
			d.cursor.pos++
			if !d.spend(1) {
				return false
			}
		}

		if commonEnd == schema.EndCookie {
			break
		}

		// A page is charged even if it has no changes, so that a large directory takes several
		// steps.
		d.cursor.pos = commonEnd
		if !d.spend(differPageRecords) {
			return false
		}
	}
	return true
}

// containsEntry reports whether a page of another snapshot has the same name for the same file.
func containsEntry(page []schema.DirEntry, entry schema.DirEntry) bool {
	i, found := slices.BinarySearchFunc(page, entry.Cookie, func(e schema.DirEntry, cookie uint64) int {
		return cmp.Compare(e.Cookie, cookie)
	})
	return found && page[i].Name == entry.Name && page[i].Ino.Real() == entry.Ino.Real()
}

// emitBlocks emits the changes of the data between two versions of a file. before may be nil.
// Shared blocks never change, so it compares their addresses.
func (d *differ) emitBlocks(id schema.FileID, before, after *schema.Inode) (done bool) {
	end := content.BlocksTo(after.Size)
	for d.cursor.pos < end {
		wanted, pageEnd := d.files.ExtentPage(after, d.cursor.pos, end, differPageRecords)

		// Extents can be compared only as far as the pages of both versions reach.
		commonEnd := pageEnd
		var had []filedata.Extent
		if before != nil && d.cursor.pos < content.BlocksTo(before.Size) {
			oldEnd := min(pageEnd, content.BlocksTo(before.Size))
			had, commonEnd = d.files.ExtentPage(before, d.cursor.pos, oldEnd, differPageRecords)
		}

		for d.cursor.pos < commonEnd {
			// Both sides are compared up to the nearer end of an extent or gap.
			oldExtent := extentAt(had, d.cursor.pos, commonEnd)
			newExtent := extentAt(wanted, d.cursor.pos, commonEnd).Clip(0, oldExtent.End)
			if d.tx.Status() != nfsstatus.OK {
				return false
			}
			if !d.emitExtent(id, after, oldExtent, newExtent) {
				return false
			}

			// A file that is finished counts as done even if the budget has just run out.
			canContinue := d.spend(1)
			if !canContinue && d.cursor.pos < end {
				return false
			}
		}
	}
	return true
}

// extentAt returns the extent that contains the block first, clipped to [first, end). If the block
// lies in a gap between the sorted extents, it returns the rest of the gap, without a File.
func extentAt(extents []filedata.Extent, first, end uint64) filedata.Extent {
	for _, extent := range extents {
		if extent.End <= first {
			continue
		}
		if extent.First <= first {
			return extent.Clip(first, end)
		}
		return filedata.Extent{First: first, End: min(extent.First, end)}
	}
	return filedata.Extent{First: first, End: end}
}

// sameBlocks reports whether two extents that start at the same block of a file are both gaps, or
// refer to the same data.
func sameBlocks(a, b filedata.Extent) bool {
	if a.File != b.File {
		return false
	}
	if a.File == 0 {
		return true // both are gaps
	}
	return a.At == b.At && bytes.Equal(a.Patch, b.Patch)
}

// emitExtent emits at most one change, which makes the start of oldExtent equal to that of
// newExtent, and advances the cursor. newExtent is a part of file, and not longer than oldExtent.
// It returns false, and leaves the cursor alone, if d.emit declines the change.
func (d *differ) emitExtent(id schema.FileID, file *schema.Inode, oldExtent, newExtent filedata.Extent) bool {
	same := sameBlocks(oldExtent, newExtent)
	if d.copiesData() && !isGap(newExtent) && !same {
		// A copy leaves out the holes within an extent, so it takes one run at a time.
		newExtent = d.firstRun(newExtent)
		same = isGap(oldExtent) && isGap(newExtent)
	}

	start := newExtent.First * content.BlockBytes
	end := min(newExtent.End*content.BlockBytes, file.Size)
	change := Change{Kind: ChangeZero, ID: id, Off: start, Len: end - start}
	if !isGap(newExtent) {
		change.Kind = ChangeData
		change.source = file
		d.extent = newExtent
	}
	if !same {
		if !d.emit(&change) {
			return false
		}
	}

	// The change may be shorter now than the extent; see differ.emit.
	d.cursor.pos += content.BlocksTo(change.Len)
	return true
}

// isGap reports whether an extent stands for a range without stored blocks.
func isGap(extent filedata.Extent) bool { return extent.File == 0 }

// firstRun returns the hole with which an extent starts, as a gap. If it starts with data, it
// returns the data up to the first hole, but no more than fits in a batch.
func (d *differ) firstRun(extent filedata.Extent) filedata.Extent {
	owner := d.files.StorageOf(extent)
	dataStart := d.files.SeekIn(owner, extent, false /* hole */)
	if dataStart > extent.First {
		return filedata.Extent{First: extent.First, End: dataStart}
	}

	fitting := extent.Clip(0, extent.First+MaxBatchData/content.BlockBytes)
	holeStart := d.files.SeekIn(owner, fitting, true /* hole */)
	return fitting.Clip(0, holeStart)
}
