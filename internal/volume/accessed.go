package volume

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"time"
)

// Access times are kept as the Linux mount option "relatime" has them: reading sets the access time
// of a file or folder if it was changed since it was read last, or read more than a day ago. So one
// can tell what is in use, and most reads change nothing. The leader collects what was read and
// proposes it in one entry (Accessed). What it has collected when it is lost is noted again with
// the next read.

const (
	// accessDay is how old an access time gets while a file is read all the time.
	accessDay = int64(24 * time.Hour)
	// maxAccessed bounds an entry. What is read beyond that is noted with the next one.
	maxAccessed = 4096
	// accessedBytes is how much an inode takes in an entry: its number, and the time.
	accessedBytes = 16
)

// accessed are the inodes whose access times are to change.
type accessed struct {
	mu sync.Mutex
	at map[Ino]int64
}

// lateAccess reports whether reading n at now changes its access time.
func lateAccess(n *Inode, now int64) bool {
	return n.Atime <= n.Mtime || n.Atime <= n.Ctime || now-n.Atime >= accessDay
}

// read notes that n was read for a client.
func (tx *Tx) read(n *Inode) {
	if !tx.serves || !lateAccess(n, tx.now) {
		return
	}
	a := &tx.v.accessed
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.at == nil {
		a.at = make(map[Ino]int64)
	}
	if _, known := a.at[n.Ino]; known || len(a.at) < maxAccessed {
		a.at[n.Ino] = tx.now
	}
}

// Accessed returns the payload of an EntryAccess for what was read since the last call, nil if
// nothing was whose access time is to change.
func (v *Volume) Accessed() []byte {
	v.accessed.mu.Lock()
	at := v.accessed.at
	v.accessed.at = nil
	v.accessed.mu.Unlock()
	if len(at) == 0 {
		return nil
	}
	inodes := make([]Ino, 0, len(at))
	for ino := range at {
		inodes = append(inodes, ino)
	}
	slices.Sort(inodes) // the store reads neighbours together
	b := make([]byte, 0, len(inodes)*accessedBytes)
	for _, ino := range inodes {
		b = binary.BigEndian.AppendUint64(b, uint64(ino))
		b = binary.BigEndian.AppendUint64(b, uint64(at[ino]))
	}
	return b
}

// setAccessed applies an EntryAccess. Neither ctime nor the change attribute follow, as on a local
// file system: clients keep what they have cached.
func (tx *Tx) setAccessed(b []byte) error {
	if len(b)%accessedBytes != 0 {
		return fmt.Errorf("%w: access times of %d bytes", ErrBadEntry, len(b))
	}
	for ; len(b) > 0; b = b[accessedBytes:] {
		ino, at := Ino(binary.BigEndian.Uint64(b)), int64(binary.BigEndian.Uint64(b[8:]))
		n, errno := tx.inode(ino)
		if errno != OK || !lateAccess(n, at) {
			continue // it is gone, or the next leader was told as well; a disk that failed is in tx.err
		}
		m := *n
		m.Atime, m.accessed = at, tx.index
		tx.inodes[ino] = &m
	}
	return nil
}
