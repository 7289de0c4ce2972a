package peers

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"holdfast/internal/cluster"
)

// AgreedTime returns the latest time that the clocks of a majority of the nodes have reached. No
// minority can advance it, or hold it back while the others respond. own is this node's time.
func (p *Peers) AgreedTime(ctx context.Context, nodes []cluster.Node, own time.Time) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, AnswerTimeout)
	defer cancel()
	clocks := make([]time.Time, len(nodes)) // zero for a node that does not respond
	var asking sync.WaitGroup
	for i := range nodes {
		if nodes[i].Number == p.cfg.Self {
			clocks[i] = own
		} else if c, err := p.StatusClient(nodes[i].Number, ""); err == nil {
			asking.Go(func() {
				if status, err := c.Status(ctx, true); err == nil {
					clocks[i] = status.Time
				}
			})
		}
	}
	asking.Wait()
	slices.SortFunc(clocks, func(a, b time.Time) int { return b.Compare(a) })
	if len(clocks) == 0 || clocks[len(clocks)/2].IsZero() {
		return time.Time{}, fmt.Errorf("the time must be confirmed by %d of the %d nodes, but fewer respond", len(nodes)/2+1, len(nodes))
	}
	return clocks[len(clocks)/2].Round(0), nil
}
