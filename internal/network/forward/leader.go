package forward

import "sync"

// Leader is who leads a volume as far as this node knows, for those who forward clients to it.
type Leader struct {
	mu      sync.Mutex
	node    uint64
	before  uint64        // who was the last leader before; 0 if none is known
	changed chan struct{} // closed at the next change
}

// Get returns the leader, 0 if none is known, and a channel that is closed when that changes.
func (l *Leader) Get() (uint64, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.changed == nil {
		l.changed = make(chan struct{})
	}
	return l.node, l.changed
}

// Former returns who led before the leader, 0 if nobody is known.
func (l *Leader) Former() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.before
}

// Set notes who leads; 0: nobody that is known.
func (l *Leader) Set(node uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.node != node {
		l.change(node)
	}
}

// Announce says that a node serves now, which wakes those who wait for that although it was known
// to lead.
func (l *Leader) Announce(node uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.change(node)
}

func (l *Leader) change(node uint64) {
	if l.node != 0 && l.node != node {
		l.before = l.node
	}
	l.node = node
	if l.changed != nil {
		close(l.changed)
	}
	l.changed = make(chan struct{})
}
