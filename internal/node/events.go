package node

import (
	"cmp"
	"context"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/node/clustergroup"
)

// recordEvent records an event in the background, as soon as the cluster can accept it.
func (n *Node) recordEvent(note event.Event) {
	n.work.Go(func() {
		for n.ctx.Err() == nil {
			limited, cancel := context.WithTimeout(n.ctx, clustergroup.LeaderTimeout+n.pace.Slack())
			_, err := n.cluster.Do(limited, cmp.Or(note.By, n.id.Name), cluster.Command{Note: &note})
			cancel()
			if err == nil {
				return
			}

			n.log.Info("failed to record an event; retrying", "volume", note.Volume, "event", note.Text, "err", err)
			wait.Pause(n.ctx, eventRetry)
		}
	})
}

// eventRetry is the delay between attempts to record an event.
const eventRetry = 2 * time.Second
