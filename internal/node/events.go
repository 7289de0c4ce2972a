package node

import (
	"cmp"
	"context"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/outage"
)

// recordEvent records an event in the background, as soon as the cluster can accept it.
func (n *Node) recordEvent(e cluster.Event) {
	n.work.Go(func() {
		for n.ctx.Err() == nil {
			limited, cancel := context.WithTimeout(n.ctx, clustergroup.LeaderTimeout)
			_, err := n.cluster.Do(limited, cmp.Or(e.By, n.id.Name), cluster.Command{Note: &e})
			cancel()
			if err == nil {
				return
			}
			n.log.Info("failed to record an event; retrying", "volume", e.Volume, "event", e.Text, "err", err)
			wait.Pause(n.ctx, eventRetry)
		}
	})
}

// eventRetry is the delay between attempts to record an event.
const eventRetry = 2 * time.Second

// newRecorder returns the recorder of this node's failover reports.
func (n *Node) newRecorder() *outage.Recorder {
	do := func(ctx context.Context, cmd cluster.Command) (cluster.Result, error) {
		return n.cluster.Do(ctx, n.id.Name, cmd)
	}
	return outage.NewRecorder(outage.Config{Self: n.id.Node, State: n.state, Changes: n.cluster.Changes, Do: do, Log: n.log})
}

// timeline implements groupcontrol.Timeline.
type timeline struct {
	*clustergroup.Member
	*outage.Recorder
}
