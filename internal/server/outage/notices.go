package outage

import (
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/abridge"
)

const (
	// A notice explains an outage that has begun at most noticeLate before it arrived, or
	// noticeEarly afterward.
	noticeEarly = 2 * time.Second
	noticeLate  = 10 * time.Second
	// maxNotices and maxCauseBytes bound what a node remembers.
	maxNotices    = 1024
	maxCauseBytes = 256
)

// Notices remembers why other nodes have stopped serving. A replica that has failed can no longer
// use Raft, where it looks like a machine without power. Its node therefore tells the others. The
// zero value is ready for use, and is safe for concurrent use.
type Notices struct {
	mu  sync.Mutex
	all []notice // oldest first
}

type notice struct {
	node   uint64
	volume uint32 // 0 for any
	cause  string
	at     time.Time
}

// Add records why a node has just stopped serving a volume, or any volume if that is 0.
func (n *Notices) Add(node uint64, volume uint32, cause string) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if len(n.all) == maxNotices {
		n.all = slices.Delete(n.all, 0, 1)
	}
	n.all = append(n.all, notice{node: node, volume: volume, cause: abridge.Text(cause, maxCauseBytes), at: time.Now()})
}

// Cause returns why a node stopped serving a volume at the given time, or "". The first notice
// counts, because later ones tend to describe its consequences.
func (n *Notices) Cause(node uint64, volume uint32, began time.Time) string {
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, known := range n.all {
		concerns := known.node == node && (known.volume == 0 || known.volume == volume)
		delay := known.at.Sub(began)
		if concerns && delay >= -noticeEarly && delay <= noticeLate {
			return known.cause
		}
	}
	return ""
}
