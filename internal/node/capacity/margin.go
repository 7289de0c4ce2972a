package capacity

import "sync/atomic"

// Margin says when a copy must look at its disk sooner than it usually does, as there is little
// left above the reserve.
type Margin struct {
	near    atomic.Bool
	done    atomic.Int64  // since the last look
	Crossed chan struct{} // signalled when it is to look
}

const (
	// nearBytes and nearInodes above the reserve are little.
	nearBytes  = 2 << 30
	nearInodes = 64 << 10
	// lookEntries is after how many entries a copy looks then; each lookBytes of data count as one.
	lookEntries = 256
	lookBytes   = 64 << 10
)

// NewMargin returns one that takes the disk to have enough.
func NewMargin() *Margin { return &Margin{Crossed: make(chan struct{}, 1)} }

// Note takes what the disk has.
func (m *Margin) Note(r Usage, reserve uint64) {
	m.near.Store(r.Free < reserve+nearBytes || !r.Inodes.Enough(r.Inodes.Reserved()+nearInodes))
}

// Applied counts an entry.
func (m *Margin) Applied(bytes int) {
	if !m.near.Load() || m.done.Add(1+int64(bytes)/lookBytes) < lookEntries {
		return
	}
	m.done.Store(0)
	select {
	case m.Crossed <- struct{}{}:
	default:
	}
}
