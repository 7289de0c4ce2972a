package clustergroup

import (
	"context"
	"fmt"
	"sync"

	"holdfast/internal/cluster"
	"holdfast/internal/raft/replica"
)

// seal is what this node has sealed as the leader of the cluster's own group.
type seal struct {
	mu    sync.Mutex // those who propose take turns: counts rise in the log
	count uint64     // that of the last command
}

// enter seals and proposes a command.
func (g *Group) enter(ctx context.Context, cmd cluster.Command) error {
	g.seal.mu.Lock()
	defer g.seal.mu.Unlock()
	s := g.State()
	sealed := g.cfg.Identity.ClusterKey != nil
	if sealed {
		g.seal.count = max(g.seal.count, s.Count) + 1
		cmd.Count = g.seal.count
	}
	entry, err := cmd.Encode()
	if err != nil {
		return err
	}
	if sealed {
		entry = cluster.NewSealer(g.cfg.Identity.ClusterKey).Seal(entry)
	}
	if len(entry) > maxEntryBytes {
		return fmt.Errorf("%w: the change has %d bytes, the limit is %d; make it in parts", replica.ErrTooLarge, len(entry), maxEntryBytes)
	}
	return g.replica.Propose(ctx, entry)
}

// demandSeals has the cluster refuse commands from now on that no data node has sealed.
func (g *Group) demandSeals(ctx context.Context) error {
	if s := g.State(); len(s.SealedBy) > 0 {
		return nil
	}
	by := cluster.NewSealer(g.cfg.Identity.ClusterKey).Public()
	r, err := g.Propose(ctx, cluster.Command{By: "cluster", SetSeal: &cluster.SetSeal{By: by}})
	if err != nil {
		return err
	}
	return r.Err()
}
