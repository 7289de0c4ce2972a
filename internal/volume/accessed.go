package volume

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"time"
)

// Access times follow the Linux mount option "relatime": a read sets the access time of a file or
// directory if it has changed since the last read, or if the last read was more than a day ago.
// This shows which files are in use, while most reads change nothing. The leader collects the reads
// and proposes them in one entry (Accessed). Times lost in a leader failure are recorded again by
// the next read.

const (
	// accessDay is the age at which a read updates the access time even if the file has not
	// changed.
	accessDay = int64(24 * time.Hour)
	// maxAtimeUpdates bounds the number of inodes in an entry. Further reads are recorded in a
	// later entry.
	maxAtimeUpdates = 4096
	// atimeUpdateBytes is the size of one inode in an entry: its number and the time.
	atimeUpdateBytes = 16
)

// atimeUpdates holds the pending access time updates.
type atimeUpdates struct {
	mu sync.Mutex
	at map[Ino]int64
}

// forget drops the pending update of an inode whose access time is being set.
func (a *atimeUpdates) forget(ino Ino) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.at, ino)
}

// needsAtimeUpdate reports whether reading n at now changes its access time.
func needsAtimeUpdate(n *Inode, now int64) bool {
	return n.Atime <= n.Mtime || n.Atime <= n.Ctime || now-n.Atime >= accessDay
}

// recordRead records that a client has read n.
func (tx *Tx) recordRead(n *Inode) {
	if !tx.updatesAtime || n.view != nil || !needsAtimeUpdate(n, tx.now) {
		return
	}
	a := &tx.v.pendingAtimes
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.at == nil {
		a.at = make(map[Ino]int64)
	}
	if _, known := a.at[n.Ino]; known || len(a.at) < maxAtimeUpdates {
		a.at[n.Ino] = tx.now
	}
}

// Accessed returns the payload of an EntryAccess for the reads since the last call, or nil if no
// access time needs updating. It starts with the applied index.
func (v *Volume) Accessed() []byte {
	applied := v.Applied()
	v.pendingAtimes.mu.Lock()
	at := v.pendingAtimes.at
	v.pendingAtimes.at = nil
	v.pendingAtimes.mu.Unlock()
	if len(at) == 0 {
		return nil
	}
	inodes := make([]Ino, 0, len(at))
	for ino := range at {
		inodes = append(inodes, ino)
	}
	slices.Sort(inodes) // the store reads neighbors together
	b := appendNumbers(make([]byte, 0, 8+len(inodes)*atimeUpdateBytes), applied)
	for _, ino := range inodes {
		b = binary.BigEndian.AppendUint64(b, uint64(ino))
		b = binary.BigEndian.AppendUint64(b, uint64(at[ino]))
	}
	return b
}

// setAtimes applies an EntryAccess. As on a local file system, ctime and the change attribute are
// unaffected, so clients keep their caches.
func (tx *Tx) setAtimes(b []byte) error {
	if len(b)%atimeUpdateBytes != 8 {
		return fmt.Errorf("%w: access times of %d bytes", ErrBadEntry, len(b))
	}
	collected := binary.BigEndian.Uint64(b)
	for b = b[8:]; len(b) > 0; b = b[atimeUpdateBytes:] {
		ino, at := Ino(binary.BigEndian.Uint64(b)), int64(binary.BigEndian.Uint64(b[8:]))
		n, errno := tx.inode(ino)
		if errno != OK || !needsAtimeUpdate(n, at) {
			continue // the inode is gone, or the next leader has already updated it; disk errors are in tx.err
		}
		if n.Change > collected && n.Ctime >= at {
			continue // a SETATTR may have overtaken this entry, and must win
		}
		m := *n
		m.Atime, m.quietIndex = at, tx.index
		tx.inodes[ino] = &m
	}
	return nil
}
