package capacity

import "sync/atomic"

// Margin signals when a replica must check its disk sooner than usual because little space is left
// above the reserve.
type Margin struct {
	interval atomic.Int64  // entries between checks; 0 while there is enough space
	done     atomic.Int64  // entries applied since the last check
	CheckDue chan struct{} // signaled when a check is due
}

const (
	// Space counts as low if fewer than nearBytes bytes or nearInodes inodes are left above the
	// reserve.
	nearBytes  = 2 << 30
	nearInodes = 64 << 10
	// checkEntries is the number of entries between checks while space is low. A large entry counts
	// as one additional entry for each checkBytes of its size.
	checkEntries = 256
	checkBytes   = 64 << 10
	// entryInodes is the number of spare inodes that allow one entry between checks. An entry can
	// use two, for a file and its directory, and more entries are in flight when a check fails.
	entryInodes = 8
)

// NewMargin returns a Margin that assumes the disk has enough space.
func NewMargin() *Margin { return &Margin{CheckDue: make(chan struct{}, 1)} }

// Note records the disk's current usage.
func (m *Margin) Note(r Usage, reserve uint64) {
	switch files := r.Inodes; {
	case !files.Enough(files.Reserved() + nearInodes):
		// On a small file system, checkEntries entries could use up all reserved inodes.
		spare := max(files.Free, files.Reserved()) - files.Reserved()/2
		m.interval.Store(int64(min(max(spare/entryInodes, 1), checkEntries)))
	case r.Free < reserve+nearBytes:
		m.interval.Store(checkEntries)
	default:
		m.interval.Store(0)
	}
}

// Applied counts an applied entry of the given size, and signals CheckDue if a check is due.
func (m *Margin) Applied(bytes int) {
	if interval := m.interval.Load(); interval == 0 || m.done.Add(1+int64(bytes)/checkBytes) < interval {
		return
	}
	m.done.Store(0)
	select {
	case m.CheckDue <- struct{}{}:
	default:
	}
}
