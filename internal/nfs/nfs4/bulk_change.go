package nfs4

import (
	"slices"
	"sync"
	"time"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
)

const (
	// A bulk change is one of bulkFiles old files or more, with at most bulkGapNS between two.
	bulkFiles = 4
	bulkGapNS = int64(time.Second)
	// bulkBlock is the number of consecutive inode numbers whose delegations a bulk change recalls
	// together. A client gets its recalls one at a time, so more would delay the one that is
	// needed.
	bulkBlock = 64
)

// bulkChange recognizes a program such as rm -r, chown -R or rsync that changes one old file after
// another. Each of its changes would wait for the log three times: for the recall, for the return
// and for itself. The leader therefore recalls the files' neighbors ahead of it, whose returns then
// share their flushes.
type bulkChange struct {
	mu     sync.Mutex
	files  int
	last   schema.Ino
	lastAt int64
}

// note records that an old file is about to be changed at a Unix time in nanoseconds, and reports
// whether that is part of a bulk change.
func (b *bulkChange) note(ino schema.Ino, now int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	if now-b.lastAt > bulkGapNS {
		b.files = 0
	}
	if ino != b.last { // A retry does not count.
		b.files++
	}
	b.last = ino
	b.lastAt = now
	return b.files >= bulkFiles
}

// recallAhead returns the delegations to recall because a file is about to be changed as part of a
// bulk change. They include those of the changing client, because Linux returns its own delegation
// before a change and waits for that. The caller holds the volume's lock.
func (f *Leader) recallAhead(tx *volume.Tx, inode *schema.Inode) (ids []uint64) {
	delegations := f.program.table.Delegations
	if !delegations.IsOld(inode, tx.Now()) {
		return nil
	}
	if inBulk := f.bulkChange.note(inode.Ino, tx.Now()); !inBulk {
		return nil
	}

	first := inode.Ino - inode.Ino%bulkBlock
	for ino := first; ino < first+bulkBlock; ino++ {
		if ino != inode.Ino {
			ids = append(ids, delegations.HeldOf(ino)...)
		}
	}

	// The inode numbers of exports interleave, and the change cannot reach a read-only export.
	return slices.DeleteFunc(ids, func(id uint64) bool { return f.program.unwritable(delegations.ExportOf(id)) })
}
