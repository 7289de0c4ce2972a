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
// arises. Without a base, it walks the tree.
type differ struct {
	tx           *txn.Tx
	files        *filedata.Files
	ds           *schema.Dataset
	base, target *schema.Snapshot // base may be nil
	at           cursor
	// budget is the number of records that may still be read or changed.
	budget int
	// emit takes a change, or returns false if the change must wait. It may shorten a ChangeData
	// that has a source to whole blocks.
	emit func(c *Change) bool
	// sent is not nil if data is copied rather than shared. Holes are then left out, and it lists
	// the files with several names that need not be sent again.
	sent    sentFiles
	refused *cause.Error
	live    uint64 // SendOptions.Live
}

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

	// differPage is the number of records that a differ reads at once.
	differPage = 32
	// WalkLevels limits cursor.stack, which keeps a cursor within MaxCursorBytes.
	WalkLevels = MaxCursorBytes/16 - 4
)

func (c *cursor) encode() []byte {
	b := schema.AppendNumbers(nil, c.pass, uint64(c.ino), c.part, c.pos)
	for _, d := range c.stack {
		b = schema.AppendNumbers(b, uint64(d.Dir), d.Cookie)
	}
	return b
}

// decode is the inverse of encode. An empty cursor is the beginning.
func (c *cursor) decode(b []byte) bool {
	if len(b) == 0 {
		return true
	}
	if len(b)%16 != 0 || len(b) < 32 || !schema.ReadNumbers(b[:32], &c.pass, (*uint64)(&c.ino), &c.part, &c.pos) {
		return false
	}
	for level := range slices.Chunk(b[32:], 16) {
		var d schema.DirentID
		schema.ReadNumbers(level, (*uint64)(&d.Dir), &d.Cookie)
		c.stack = append(c.stack, d)
	}
	return c.pass <= passDone && c.part <= partContent && c.pos < schema.EndCookie
}

// run emits changes until there are no more, which it reports, or until it has to wait.
func (d *differ) run() (done bool) {
	step := d.nextChanged
	if d.base == nil {
		step = d.nextEntries
	}
	for d.at.pass < passDone && step() && d.spend(1) {
	}
	return d.at.pass == passDone && d.tx.Status() == nfsstatus.OK
}

func (d *differ) spend(records int) bool {
	d.budget -= records
	return d.budget > 0 && d.tx.Status() == nfsstatus.OK
}

// version returns an inode as s sees it, or nil. s may be nil.
func (d *differ) version(ino schema.Ino, s *schema.Snapshot) *schema.Inode {
	if s == nil {
		return nil
	}
	if d.live != 0 {
		return d.liveInode(ino)
	}
	return d.tx.VersionOf(d.ds.Root, ino, s)
}

// changed returns the next inodes that have changed between the snapshots.
func (d *differ) changed() (inos []schema.Ino) {
	root := d.ds.Root
	end := max(d.base.Index, d.target.Index)
	for epoch := min(d.base.Index, d.target.Index); epoch < end; epoch++ {
		found := false
		d.tx.Records.Scan(schema.ChangedKey(root, epoch, 0), schema.ChangedKey(root, end, 0), func(key, _ []byte) bool {
			found = len(key) == 25 && schema.ReadNumbers(key[9:17], &epoch)
			return false
		})
		if !found {
			break
		}
		inos = append(inos, d.tx.ChangedPage(root, epoch, d.at.ino, differPage)...)
		slices.Sort(inos)
		inos = slices.Compact(inos)
		inos = inos[:min(len(inos), differPage)]
	}
	return inos
}

// nextChanged deals with some changed inodes, and reports whether the differ can continue.
func (d *differ) nextChanged() bool {
	inos := d.changed()
	if len(inos) == 0 {
		d.at = cursor{pass: d.at.pass + 1}
	}
	for _, ino := range inos {
		if ino != d.at.ino {
			d.at = cursor{pass: d.at.pass, ino: ino}
		}
		a := d.version(ino, d.base)
		b := d.version(ino, d.target)
		if b != nil && b.Nlink == 0 { // it was removed, but still open
			b = nil
		}
		switch {
		case d.at.pass == passRemove && !d.file(a, b):
			return false
		case d.at.pass == passAdd && b != nil && b.Type == schema.TypeDir && !d.entries(ChangeLink, b, a):
			return false
		}
		d.at = (cursor{pass: d.at.pass, ino: ino + 1})
		if !d.spend(1) {
			return false
		}
	}
	return true
}

// nextEntries continues a walk, and reports whether the differ can continue.
func (d *differ) nextEntries() bool {
	at := &d.at
	switch {
	case at.pass == passRemove:
		if !d.file(nil, d.version(d.ds.Root, d.target)) {
			return false
		}
		*at = cursor{pass: passAdd, stack: []schema.DirentID{{Dir: d.ds.Root}}}
	case len(at.stack) == 0:
		*at = cursor{pass: passDone}
		return true
	}
	top := &at.stack[len(at.stack)-1]
	dir := d.version(top.Dir, d.target)
	if dir == nil || dir.Type != schema.TypeDir || (at.ino != 0 && top.Cookie >= schema.EndCookie) {
		d.refused = cmp.Or(d.refused, schema.Refuse(cause.Conflict, "the position in the snapshot of %s is invalid", d.ds.Path))
		return false
	}
	entries, next := d.walkPage(dir, top.Cookie)
	if at.ino != 0 {
		top.Cookie = next
		if i := slices.IndexFunc(entries, func(e schema.DirEntry) bool { return e.Ino.Real() == at.ino }); i >= 0 {
			top.Cookie = entries[i].Cookie + 1
			at.ino = 0
		}
		return d.spend(len(entries))
	}
	for _, e := range entries {
		top.Cookie = e.Cookie
		n := d.version(e.Ino.Real(), d.target)
		if n == nil {
			return d.tx.Corrupt("an entry of a snapshot", schema.DirentKey(top.Dir, e.Cookie)) == nfsstatus.OK
		}
		if (!d.sent.has(n.Ino) && !d.file(nil, n)) || !d.link(ChangeLink, dir, e) {
			return false
		}
		if d.sent != nil && n.Type != schema.TypeDir && n.Nlink > 1 {
			d.sent.add(n.Ino)
		}
		top.Cookie = e.Cookie + 1
		at.part = partInode
		at.pos = 0
		if n.Entries > 0 {
			at.stack = append(at.stack, schema.DirentID{Dir: n.Ino.Real()})
			at.stack = at.stack[max(0, len(at.stack)-d.tx.Base.WalkLevels):]
			return true
		}
		if !d.spend(2) {
			return false
		}
	}
	switch {
	case next != schema.EndCookie:
		top.Cookie = next
	case len(at.stack) == 1 && top.Dir != d.ds.Root:
		at.ino, *top = top.Dir, schema.DirentID{Dir: dir.Parent.Real()}
	default:
		at.stack = at.stack[:len(at.stack)-1]
	}
	return true
}

// file emits the changes from a to b, apart from new names. Either may be nil.
func (d *differ) file(a, b *schema.Inode) (done bool) {
	if a == nil && b == nil {
		return true
	}
	id := d.fileID(cmp.Or(b, a))
	isFile := b != nil && b.Type == schema.TypeFile
	var inline []byte
	fresh := isFile && (a == nil || a.Nlink == 0 || a.Inline != b.Inline)
	if isFile && b.Inline {
		inline, _ = d.tx.InlineContent(b)
		if !fresh {
			old, _ := d.tx.InlineContent(a)
			fresh = !bytes.Equal(old, inline)
		}
	}
	if d.at.part == partInode {
		c := Change{Kind: ChangeGone, ID: id, before: a, after: b}
		if b != nil {
			c.Kind, c.Attr, c.Fresh = ChangeInode, d.attributes(b), fresh
		}
		if d.tx.Status() != nfsstatus.OK || !d.emit(&c) {
			return false
		}
		d.at.part = partContent
		d.at.pos = 0
	}
	switch {
	case isFile && b.Inline:
		if fresh && len(inline) > 0 && d.at.pos == 0 && !d.emit(&Change{Kind: ChangeData, ID: id, Len: b.Size, Data: inline}) {
			return false
		}
		d.at.pos = 1
	case fresh:
		return d.blocks(id, nil, b)
	case isFile:
		return d.blocks(id, a, b)
	case a != nil && a.Type == schema.TypeDir:
		return d.entries(ChangeUnlink, a, b)
	}
	return true
}

func (d *differ) link(kind ChangeKind, dir *schema.Inode, e schema.DirEntry) bool {
	child, errno := d.tx.Record(e.Ino.Real())
	if errno != nfsstatus.OK {
		return d.tx.Corrupt("an entry of a snapshot", schema.DirentKey(dir.Ino.Real(), e.Cookie)) == nfsstatus.OK
	}
	return d.emit(&Change{Kind: kind, ID: d.fileID(dir), Name: e.Name, Child: d.fileID(child), before: dir, after: child})
}

// entries emits a change for each entry of dir that other lacks. other may be nil.
func (d *differ) entries(kind ChangeKind, dir, other *schema.Inode) (done bool) {
	for d.at.pos < schema.EndCookie {
		entries, next := d.tx.EntryPage(dir, d.at.pos, schema.EndCookie, txn.ListPage)
		var others []schema.DirEntry
		if other != nil {
			others, next = d.tx.EntryPage(other, d.at.pos, next, txn.ListPage)
		}
		for _, e := range entries {
			i, found := slices.BinarySearchFunc(others, e.Cookie, func(e schema.DirEntry, cookie uint64) int { return cmp.Compare(e.Cookie, cookie) })
			if e.Cookie >= next || (found && others[i].Name == e.Name && others[i].Ino.Real() == e.Ino.Real()) {
				continue
			}
			d.at.pos = e.Cookie
			if d.tx.Status() != nfsstatus.OK || !d.link(kind, dir, e) {
				return false
			}
			d.at.pos++
			if !d.spend(1) {
				return false
			}
		}
		if next == schema.EndCookie {
			break
		}
		d.at.pos = next
		if !d.spend(differPage) {
			return false
		}
	}
	return true
}

// blocks emits the changes of the data from a, which may be nil, to b. Shared blocks never change,
// so it compares their addresses.
func (d *differ) blocks(id schema.FileID, a, b *schema.Inode) (done bool) {
	end := content.BlocksTo(b.Size)
	for d.at.pos < end {
		wanted, next := d.files.ExtentPage(b, d.at.pos, end, differPage)
		var had []filedata.Extent
		if a != nil && d.at.pos < content.BlocksTo(a.Size) {
			had, next = d.files.ExtentPage(a, d.at.pos, min(next, content.BlocksTo(a.Size)), differPage)
		}
		for d.at.pos < next {
			x := extentAt(had, d.at.pos, next)
			y := extentAt(wanted, d.at.pos, next)
			if d.tx.Status() != nfsstatus.OK || !d.extent(id, b, x, y.Clip(0, x.End)) || (!d.spend(1) && d.at.pos < end) {
				return false
			}
		}
	}
	return true
}

// extentAt returns the part from first on of the extent or the gap that contains that block.
func extentAt(extents []filedata.Extent, first, end uint64) filedata.Extent {
	for _, e := range extents {
		switch {
		case e.End <= first:
		case e.First <= first:
			return e.Clip(first, end)
		default:
			return filedata.Extent{First: first, End: min(e.First, end)}
		}
	}
	return filedata.Extent{First: first, End: end}
}

// extent emits a change that makes the start of x equal to y, which is a part of b and not longer.
func (d *differ) extent(id schema.FileID, b *schema.Inode, x, y filedata.Extent) bool {
	same := x.File == y.File && (y.File == 0 || (x.At == y.At && bytes.Equal(x.Patch, y.Patch)))
	if !same && y.File != 0 && d.sent != nil {
		owner := d.files.StorageOf(y)
		if data := d.files.SeekIn(owner, y, false); data > y.First {
			y = filedata.Extent{First: y.First, End: data}
			same = x.File == 0
		} else {
			y = y.Clip(0, y.First+MaxBatchData/content.BlockBytes)
			y = y.Clip(0, d.files.SeekIn(owner, y, true))
		}
	}
	c := Change{Kind: ChangeZero, ID: id, Off: y.First * content.BlockBytes, Len: min(y.End*content.BlockBytes, b.Size) - y.First*content.BlockBytes}
	if y.File != 0 {
		c.Kind = ChangeData
		c.source = b
	}
	if !same && !d.emit(&c) {
		return false
	}
	d.at.pos += content.BlocksTo(c.Len)
	return true
}
