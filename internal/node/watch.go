package node

import (
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/serving"
)

// watch samples conditions whose duration matters, until the node stops.
func (n *Node) watch() {
	for n.ctx.Err() == nil {
		n.cluster.Observe()
		for _, server := range n.servers() {
			server.Observe()
		}
		wait.Pause(n.ctx, wait.UntilBeat(watchInterval))
	}
}

// watchInterval is how often watch takes a sample.
const watchInterval = 500 * time.Millisecond

// watchRequests checks how long the clients of this node's volumes have been waiting. It must not
// block on a disk itself.
func (n *Node) watchRequests() {
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-wait.Beat(serving.WatchInterval):
			for _, server := range n.servers() {
				server.WatchRequests()
			}
		}
	}
}
