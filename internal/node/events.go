package node

import (
	"context"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/clustergroup"
)

// note writes an event, in the background, when the cluster can.
func (n *Node) note(e cluster.Event) {
	n.work.Go(func() {
		for n.ctx.Err() == nil {
			limited, cancel := context.WithTimeout(n.ctx, clustergroup.LeaderTimeout)
			_, err := n.cluster.Do(limited, n.id.Name, cluster.Command{Note: &e})
			cancel()
			if err == nil {
				return
			}
			n.log.Info("an event could not be written down; trying on", "volume", e.Volume, "event", e.Text, "err", err)
			wait.Pause(n.ctx, noteRetry)
		}
	})
}

// noteRetry is how long it takes until it is tried again to write an event.
const noteRetry = 2 * time.Second
