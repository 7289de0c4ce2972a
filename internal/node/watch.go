package node

import (
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/serving"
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

// doze has the node wake less often while it is idle, until it stops.
func (n *Node) doze() {
	if err := n.sysmon.Run(n.ctx); err != nil {
		n.log.Debug("this node wakes more often than it needs to while it is idle", "err", err)
	}
}
