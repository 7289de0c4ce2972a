package forward

import (
	"sync"

	"holdfast/internal/base/wait"
)

// Leader tracks this node's view of a volume's leader, for the proxies that forward clients to it.
type Leader struct {
	mu      sync.Mutex
	node    uint64
	changed wait.Changes
}

// Get returns the leader, 0 if none is known, and a channel that is closed when that changes.
func (l *Leader) Get() (uint64, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.node, l.changed.Next()
}

// Set records the leader. 0 means that no leader is known.
func (l *Leader) Set(node uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.node != node {
		l.node = node
		l.changed.Signal()
	}
}

// Announce records that a node has started serving. It wakes the waiting callers even if the node
// was already known to be the leader.
func (l *Leader) Announce(node uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.node = node
	l.changed.Signal()
}
