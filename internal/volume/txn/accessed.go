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
// and proposes them in one entry (TakeAtimes). Times lost in a leader failure are recorded again by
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
	mu    sync.Mutex
	times map[schema.Ino]int64
}

// Forget drops the pending update of an inode whose access time is being set.
func (a *atimeUpdates) Forget(ino schema.Ino) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.times, ino)
}

// needsAtimeUpdate reports whether reading inode at now changes its access time.
func needsAtimeUpdate(inode *schema.Inode, now int64) bool {
	return inode.Atime <= inode.Mtime || inode.Atime <= inode.Ctime || now-inode.Atime >= AccessDay
}

// RecordRead records that a client has read inode.
func (tx *Tx) RecordRead(inode *schema.Inode) {
	if !tx.UpdatesAtime || !inode.IsCurrent() || !needsAtimeUpdate(inode, tx.Now) {
		return
	}

	pending := &tx.Base.PendingAtimes
	pending.mu.Lock()
	defer pending.mu.Unlock()

	if pending.times == nil {
		pending.times = make(map[schema.Ino]int64)
	}
	// If the batch is full, a later read of the inode sets its access time.
	if _, known := pending.times[inode.Ino]; known || len(pending.times) < maxAtimeUpdates {
		pending.times[inode.Ino] = tx.Now
	}
}

// TakeAtimes returns the argument of Tx.SetAtimes for the reads since the last call, or nil. It is
// the applied index, followed by pairs of an inode and its access time. The pending updates are
// cleared.
func (base *Base) TakeAtimes(applied uint64) []byte {
	base.PendingAtimes.mu.Lock()
	times := base.PendingAtimes.times
	base.PendingAtimes.times = nil
	base.PendingAtimes.mu.Unlock()
	if len(times) == 0 {
		return nil
	}

	// In this order, the store reads neighbors together.
	inodes := make([]schema.Ino, 0, len(times))
	for ino := range times {
		inodes = append(inodes, ino)
	}
	slices.Sort(inodes)

	payload := schema.AppendNumbers(make([]byte, 0, 8+len(inodes)*AtimeUpdateBytes), applied)
	for _, ino := range inodes {
		payload = binary.BigEndian.AppendUint64(payload, uint64(ino))
		payload = binary.BigEndian.AppendUint64(payload, uint64(times[ino]))
	}
	return payload
}

// SetAtimes applies an EntryAccess. As on a local file system, ctime and the change attribute are
// unaffected, so clients keep their caches.
func (tx *Tx) SetAtimes(payload []byte) error {
	// The payload is an index (u64) followed by the updates; see TakeAtimes.
	if len(payload)%AtimeUpdateBytes != 8 {
		return fmt.Errorf("%w: access times of %d bytes", schema.ErrBadEntry, len(payload))
	}

	collectedIndex := binary.BigEndian.Uint64(payload)
	for rest := payload[8:]; len(rest) > 0; rest = rest[AtimeUpdateBytes:] {
		ino := schema.Ino(binary.BigEndian.Uint64(rest))
		atime := int64(binary.BigEndian.Uint64(rest[8:]))

		inode, status := tx.Newest(ino)
		if status != nfsstatus.OK || !needsAtimeUpdate(inode, atime) {
			// The inode is gone, or the next leader has already updated it. Disk errors are in
			// tx.Err.
			continue
		}
		changedSinceRead := inode.Change > collectedIndex && inode.Ctime >= atime
		if changedSinceRead {
			// A SETATTR may have overtaken this entry, and must win.
			continue
		}

		// An access time takes no space and makes no version for snapshots, so Supersede is
		// bypassed.
		updated := *inode
		updated.Atime = atime
		updated.QuietIndex = tx.Index
		tx.Inodes[ino] = &updated
	}
	return nil
}
