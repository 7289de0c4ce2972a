package txn

import (
	"cmp"

	"holdfast/internal/base/invariants"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// failed reports whether a read has failed, after which the changes of tx are arbitrary. Unlike
// Status, it records nothing.
func (tx *Tx) failed() bool {
	return tx.Err != nil || tx.Blocks.Err() != nil || tx.Records.Err() != nil
}

// contribution is what one version of an inode adds to the totals.
type contribution struct {
	cost     uint64
	data     uint64 // of a regular file
	usage    exportfs.Usage
	counters [3]schema.CounterKey
}

// contributionOf returns the contribution of inode, which may be nil.
func contributionOf(inode *schema.Inode) contribution {
	if inode == nil {
		return contribution{}
	}
	if inode.Remnant {
		return contribution{cost: inode.Cost()}
	}

	added := contribution{cost: inode.Cost(), usage: inode.Usage(), counters: schema.CountersOf(inode)}
	if inode.Type == schema.TypeFile {
		added.data = inode.Used
	}
	return added
}

// ledger is a second record of what an entry has passed to Space.account. It holds copies, and so
// reveals an inode that was changed in place.
type ledger map[schema.Ino]ledgerLine

// ledgerLine has an inode's contribution before the entry, and the last one that was accounted for.
type ledgerLine struct{ before, after contribution }

// note records that an inode changes from old to inode, of which one may be nil. It asserts that
// old is what the previous call left.
func (l ledger) note(old, inode *schema.Inode) {
	ino := cmp.Or(inode, old).Ino
	line, known := l[ino]
	if known {
		line.assertCurrent(ino, old)
	} else {
		line.before = contributionOf(old)
	}

	line.after = contributionOf(inode)
	l[ino] = line
}

func (line *ledgerLine) assertCurrent(ino schema.Ino, inode *schema.Inode) {
	if actual := contributionOf(inode); actual != line.after {
		invariants.Failf("space: inode %d takes %+v, but is accounted as %+v", ino, actual, line.after)
	}
}

// assertEntry asserts, for an entry that is about to be committed, that the totals are exact and
// that clients add nothing to full disks. These are invariants 2 and 3 of Space.
func (sp *Space) assertEntry() {
	tx := sp.tx
	var files, data int64
	for ino, line := range sp.ledger {
		line.assertCurrent(ino, tx.Inodes[ino])
		files += int64(line.after.usage.Files - line.before.usage.Files)
		data += int64(line.after.data - line.before.data)
	}

	if counted := int64(tx.State.Inodes - tx.Base.State.Inodes); counted != files {
		invariants.Failf("space: entry %d adds %d files, but counts %d", tx.Index, files, counted)
	}

	full := sp.Room.Full || sp.Room.Exhausted
	grows := files > 0 || data > 0
	if full && grows && !tx.Internal {
		invariants.Failf("space: entry %d adds %d files and %d bytes of data to full disks", tx.Index, files, data)
	}
}
