package node

import (
	"time"

	"holdfast/internal/serving"
	"holdfast/internal/wait"
)

// watch looks at what may last, until the node stops.
func (n *Node) watch() {
	for n.ctx.Err() == nil {
		n.cluster.Leaderless()
		for _, s := range n.servers() {
			s.Observe()
		}
		wait.Pause(n.ctx, wait.UntilBeat(watchEvery))
	}
}

// watchEvery is how often a node looks at what may last.
const watchEvery = 500 * time.Millisecond

// watchRequests looks at how long clients of this node's volumes have waited. It must not wait for
// a disk itself.
func (n *Node) watchRequests() {
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-wait.Beat(serving.WatchInterval):
			for _, s := range n.servers() {
				s.WatchRequests()
			}
		}
	}
}
