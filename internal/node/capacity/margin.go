package capacity

import "sync/atomic"

// Margin signals when a replica must check its disk sooner than usual because little space is left
// above the reserve.
type Margin struct {
	near     atomic.Bool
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
)

// NewMargin returns a Margin that assumes the disk has enough space.
func NewMargin() *Margin { return &Margin{CheckDue: make(chan struct{}, 1)} }

// Note records the disk's current usage.
func (m *Margin) Note(r Usage, reserve uint64) {
	m.near.Store(r.Free < reserve+nearBytes || !r.Inodes.Enough(r.Inodes.Reserved()+nearInodes))
}

// Applied counts an applied entry of the given size, and signals CheckDue if a check is due.
func (m *Margin) Applied(bytes int) {
	if !m.near.Load() || m.done.Add(1+int64(bytes)/checkBytes) < checkEntries {
		return
	}
	m.done.Store(0)
	select {
	case m.CheckDue <- struct{}{}:
	default:
	}
}
