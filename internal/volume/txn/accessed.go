package txn

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"time"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// Access times follow the Linux mount option "relatime": a read sets the access time of a file or
// directory if it has changed since the last read, or if the last read was more than a day ago.
// This shows which files are in use, while most reads change nothing. The leader collects the reads
// and proposes them in one entry (Accessed). Times lost in a leader failure are recorded again by
// the next read.

const (
	// AccessDay is the age at which a read updates the access time even if the file has not
	// changed.
	AccessDay = int64(24 * time.Hour)
	// maxAtimeUpdates bounds the number of inodes in an entry. Further reads are recorded in a
	// later entry.
	maxAtimeUpdates = 4096
	// AtimeUpdateBytes is the size of one inode in an entry: its number and the time.
	AtimeUpdateBytes = 16
)

// atimeUpdates holds the pending access time updates.
type atimeUpdates struct {
	mu sync.Mutex
	at map[schema.Ino]int64
}

// Forget drops the pending update of an inode whose access time is being set.
func (a *atimeUpdates) Forget(ino schema.Ino) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.at, ino)
}

// needsAtimeUpdate reports whether reading n at now changes its access time.
func needsAtimeUpdate(n *schema.Inode, now int64) bool {
	return n.Atime <= n.Mtime || n.Atime <= n.Ctime || now-n.Atime >= AccessDay
}

// RecordRead records that a client has read n.
func (tx *Tx) RecordRead(n *schema.Inode) {
	if !tx.UpdatesAtime || n.View != nil || !needsAtimeUpdate(n, tx.Now) {
		return
	}
	a := &tx.Base.PendingAtimes
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.at == nil {
		a.at = make(map[schema.Ino]int64)
	}
	if _, known := a.at[n.Ino]; known || len(a.at) < maxAtimeUpdates {
		a.at[n.Ino] = tx.Now
	}
}

// TakeAtimes returns the argument of Tx.SetAtimes for the reads since the last call, or nil.
func (base *Base) TakeAtimes(applied uint64) []byte {
	base.PendingAtimes.mu.Lock()
	at := base.PendingAtimes.at
	base.PendingAtimes.at = nil
	base.PendingAtimes.mu.Unlock()
	if len(at) == 0 {
		return nil
	}
	inodes := make([]schema.Ino, 0, len(at))
	for ino := range at {
		inodes = append(inodes, ino)
	}
	slices.Sort(inodes) // the store reads neighbors together
	b := schema.AppendNumbers(make([]byte, 0, 8+len(inodes)*AtimeUpdateBytes), applied)
	for _, ino := range inodes {
		b = binary.BigEndian.AppendUint64(b, uint64(ino))
		b = binary.BigEndian.AppendUint64(b, uint64(at[ino]))
	}
	return b
}

// SetAtimes applies an EntryAccess. As on a local file system, ctime and the change attribute are
// unaffected, so clients keep their caches.
func (tx *Tx) SetAtimes(b []byte) error {
	if len(b)%AtimeUpdateBytes != 8 {
		return fmt.Errorf("%w: access times of %d bytes", schema.ErrBadEntry, len(b))
	}
	collected := binary.BigEndian.Uint64(b)
	for b = b[8:]; len(b) > 0; b = b[AtimeUpdateBytes:] {
		ino, at := schema.Ino(binary.BigEndian.Uint64(b)), int64(binary.BigEndian.Uint64(b[8:]))
		n, errno := tx.Newest(ino)
		if errno != nfsstatus.OK || !needsAtimeUpdate(n, at) {
			continue // the inode is gone, or the next leader has already updated it; disk errors are in tx.Err
		}
		if n.Change > collected && n.Ctime >= at {
			continue // a SETATTR may have overtaken this entry, and must win
		}
		m := *n
		m.Atime = at
		m.QuietIndex = tx.Index
		tx.Inodes[ino] = &m
	}
	return nil
}
