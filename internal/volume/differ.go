package volume

import (
	"bytes"
	"cmp"
	"slices"

	"holdfast/internal/volume/content"
)

// differ produces the changes between two snapshots of a dataset, a few at a time.
//
// With a base, it makes two passes over the inodes that have changed between the snapshots. The
// first removes names and the second adds them, so that a directory never has two and no cycle
// arises. Without a base, it walks the tree.
type differ struct {
	tx           *Tx
	ds           *dataset
	base, target *snapshot // base may be nil
	at           cursor
	// budget is the number of records that may still be read or changed.
	budget int
	// emit takes a change, or returns false if the change must wait. It may shorten a ChangeData
	// that has a source to whole blocks.
	emit func(c *Change) bool
	// sent is not nil if data is copied rather than shared. Holes are then left out, and it lists
	// the files with several names that need not be sent again.
	sent    map[Ino]bool
	refused *refusal
}

// cursor is the position of a differ.
type cursor struct {
	pass uint64
	// ino is the current file. In a walk, it is 0 or a finished directory whose entry is sought.
	ino Ino
	// part is what remains to be done for the current file. pos is the block or the cookie within
	// it.
	part, pos uint64
	// stack holds the innermost directories of a walk, with the cookie of the current entry. The
	// position in the others is found again, so that a tree can have any depth.
	stack []direntID
}

const (
	passRemove = 0 // or the root of a walk
	passAdd    = 1 // or the rest of a walk
	passDone   = 2

	partInode   = 0
	partContent = 1

	// differPage is the number of records that a differ reads at once.
	differPage = 32
	// walkLevels limits cursor.stack, which keeps a cursor within MaxCursorBytes.
	walkLevels = MaxCursorBytes/16 - 4
)

func (c *cursor) encode() []byte {
	b := appendNumbers(nil, c.pass, uint64(c.ino), c.part, c.pos)
	for _, d := range c.stack {
		b = appendNumbers(b, uint64(d.dir), d.cookie)
	}
	return b
}

// decode is the inverse of encode. An empty cursor is the beginning.
func (c *cursor) decode(b []byte) bool {
	if len(b) == 0 {
		return true
	}
	if len(b)%16 != 0 || len(b) < 32 || !readNumbers(b[:32], &c.pass, (*uint64)(&c.ino), &c.part, &c.pos) {
		return false
	}
	for level := range slices.Chunk(b[32:], 16) {
		var d direntID
		readNumbers(level, (*uint64)(&d.dir), &d.cookie)
		c.stack = append(c.stack, d)
	}
	return c.pass <= passDone && c.part <= partContent && c.pos < endCookie
}

// run emits changes until there are no more, which it reports, or until it has to wait.
func (d *differ) run() (done bool) {
	step := d.nextChanged
	if d.base == nil {
		step = d.nextEntries
	}
	for d.at.pass < passDone && step() && d.spend(1) {
	}
	return d.at.pass == passDone && d.tx.recordsErrno() == OK
}

func (d *differ) spend(records int) bool {
	d.budget -= records
	return d.budget > 0 && d.tx.recordsErrno() == OK
}

// version returns an inode as s sees it, or nil. s may be nil.
func (d *differ) version(ino Ino, s *snapshot) *Inode {
	if s == nil {
		return nil
	}
	return d.tx.versionOf(d.ds.Root, ino, s)
}

// changed returns the next inodes that have changed between the snapshots.
func (d *differ) changed() (inos []Ino) {
	root, end := d.ds.Root, max(d.base.index, d.target.index)
	for epoch := min(d.base.index, d.target.index); epoch < end; epoch++ {
		found := false
		d.tx.records.Scan(changedKey(root, epoch, 0), changedKey(root, end, 0), func(key, _ []byte) bool {
			found = len(key) == 25 && readNumbers(key[9:17], &epoch)
			return false
		})
		if !found {
			break
		}
		inos = append(inos, d.tx.changedPage(root, epoch, d.at.ino, differPage)...)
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
		a, b := d.version(ino, d.base), d.version(ino, d.target)
		if b != nil && b.Nlink == 0 { // it was removed, but still open
			b = nil
		}
		switch {
		case d.at.pass == passRemove && !d.file(a, b):
			return false
		case d.at.pass == passAdd && b != nil && b.Type == TypeDir && !d.entries(ChangeLink, b, a):
			return false
		}
		if d.at = (cursor{pass: d.at.pass, ino: ino + 1}); !d.spend(1) {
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
		*at = cursor{pass: passAdd, stack: []direntID{{dir: d.ds.Root}}}
	case len(at.stack) == 0:
		*at = cursor{pass: passDone}
		return true
	}
	top := &at.stack[len(at.stack)-1]
	dir := d.version(top.dir, d.target)
	if dir == nil || dir.Type != TypeDir || at.ino != 0 && top.cookie >= endCookie {
		d.refused = refuse(ErrConflict, "the position in the snapshot of %s is invalid", d.ds.Path)
		return false
	}
	entries, next := d.tx.entryPage(dir, top.cookie, endCookie, differPage)
	if at.ino != 0 {
		top.cookie = next
		if i := slices.IndexFunc(entries, func(e DirEntry) bool { return e.Ino.real() == at.ino }); i >= 0 {
			top.cookie, at.ino = entries[i].Cookie+1, 0
		}
		return d.spend(len(entries))
	}
	for _, e := range entries {
		top.cookie = e.Cookie
		n := d.version(e.Ino.real(), d.target)
		if n == nil {
			return d.tx.corrupt("an entry of a snapshot", direntKey(top.dir, e.Cookie)) == OK
		}
		if !d.sent[n.Ino] && !d.file(nil, n) || !d.link(ChangeLink, dir, e) {
			return false
		}
		if d.sent != nil && n.Type != TypeDir && n.Nlink > 1 {
			d.sent[n.Ino] = true
		}
		if top.cookie, at.part, at.pos = e.Cookie+1, partInode, 0; n.Entries > 0 {
			at.stack = append(at.stack, direntID{dir: n.Ino.real()})
			at.stack = at.stack[max(0, len(at.stack)-d.tx.v.walkLevels):]
			return true
		}
		if !d.spend(2) {
			return false
		}
	}
	switch {
	case next != endCookie:
		top.cookie = next
	case len(at.stack) == 1 && top.dir != d.ds.Root:
		at.ino, *top = top.dir, direntID{dir: dir.Parent.real()}
	default:
		at.stack = at.stack[:len(at.stack)-1]
	}
	return true
}

// file emits the changes from a to b, apart from new names. Either may be nil.
func (d *differ) file(a, b *Inode) (done bool) {
	if a == nil && b == nil {
		return true
	}
	id := d.ds.fileID(cmp.Or(b, a))
	isFile := b != nil && b.Type == TypeFile
	var inline []byte
	fresh := isFile && (a == nil || a.Nlink == 0 || a.Inline != b.Inline)
	if isFile && b.Inline {
		if inline, _ = d.tx.inlineContent(b); !fresh {
			old, _ := d.tx.inlineContent(a)
			fresh = !bytes.Equal(old, inline)
		}
	}
	if d.at.part == partInode {
		c := Change{Kind: ChangeGone, ID: id, before: a, after: b}
		if b != nil {
			c.Kind, c.Attr, c.Fresh = ChangeInode, d.tx.attributes(b), fresh
		}
		if d.tx.recordsErrno() != OK || !d.emit(&c) {
			return false
		}
		d.at.part, d.at.pos = partContent, 0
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
	case a != nil && a.Type == TypeDir:
		return d.entries(ChangeUnlink, a, b)
	}
	return true
}

func (d *differ) link(kind ChangeKind, dir *Inode, e DirEntry) bool {
	child, errno := d.tx.record(e.Ino.real())
	if errno != OK {
		return d.tx.corrupt("an entry of a snapshot", direntKey(dir.Ino.real(), e.Cookie)) == OK
	}
	return d.emit(&Change{Kind: kind, ID: d.ds.fileID(dir), Name: e.Name, Child: d.ds.fileID(child), before: dir, after: child})
}

// entries emits a change for each entry of dir that other lacks. other may be nil.
func (d *differ) entries(kind ChangeKind, dir, other *Inode) (done bool) {
	for d.at.pos < endCookie {
		entries, next := d.tx.entryPage(dir, d.at.pos, endCookie, listPage)
		var others []DirEntry
		if other != nil {
			others, next = d.tx.entryPage(other, d.at.pos, next, listPage)
		}
		for _, e := range entries {
			i, found := slices.BinarySearchFunc(others, e.Cookie, func(e DirEntry, cookie uint64) int { return cmp.Compare(e.Cookie, cookie) })
			if e.Cookie >= next || found && others[i].Name == e.Name && others[i].Ino.real() == e.Ino.real() {
				continue
			}
			if d.at.pos = e.Cookie; d.tx.recordsErrno() != OK || !d.link(kind, dir, e) {
				return false
			}
			if d.at.pos++; !d.spend(1) {
				return false
			}
		}
		if next == endCookie {
			break
		}
		if d.at.pos = next; !d.spend(differPage) {
			return false
		}
	}
	return true
}

// blocks emits the changes of the data from a, which may be nil, to b. Shared blocks never change,
// so it compares their addresses.
func (d *differ) blocks(id FileID, a, b *Inode) (done bool) {
	end := content.BlocksTo(b.Size)
	for d.at.pos < end {
		wanted, next := d.tx.extentPage(b, d.at.pos, end, differPage)
		var had []extent
		if a != nil && d.at.pos < content.BlocksTo(a.Size) {
			had, next = d.tx.extentPage(a, d.at.pos, min(next, content.BlocksTo(a.Size)), differPage)
		}
		for d.at.pos < next {
			x, y := extentAt(had, d.at.pos, next), extentAt(wanted, d.at.pos, next)
			if d.tx.recordsErrno() != OK || !d.extent(id, b, x, y.clip(0, x.end)) || !d.spend(1) && d.at.pos < end {
				return false
			}
		}
	}
	return true
}

// extentAt returns the part from first on of the extent or the gap that contains that block.
func extentAt(extents []extent, first, end uint64) extent {
	for _, e := range extents {
		switch {
		case e.end <= first:
		case e.first <= first:
			return e.clip(first, end)
		default:
			return extent{first: first, end: min(e.first, end)}
		}
	}
	return extent{first: first, end: end}
}

// extent emits a change that makes the start of x equal to y, which is a part of b and not longer.
func (d *differ) extent(id FileID, b *Inode, x, y extent) bool {
	same := x.file == y.file && (y.file == 0 || x.at == y.at && bytes.Equal(x.patch, y.patch))
	if !same && y.file != 0 && d.sent != nil {
		owner := d.tx.storageOf(y)
		if data := d.tx.seekIn(owner, y, false); data > y.first {
			y, same = extent{first: y.first, end: data}, x.file == 0
		} else {
			y = y.clip(0, y.first+MaxBatchData/blockBytes)
			y = y.clip(0, d.tx.seekIn(owner, y, true))
		}
	}
	c := Change{Kind: ChangeZero, ID: id, Off: y.first * blockBytes, Len: min(y.end*blockBytes, b.Size) - y.first*blockBytes}
	if y.file != 0 {
		c.Kind, c.source = ChangeData, b
	}
	if !same && !d.emit(&c) {
		return false
	}
	d.at.pos += content.BlocksTo(c.Len)
	return true
}
