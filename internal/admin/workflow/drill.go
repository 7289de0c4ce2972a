package workflow

import (
	"context"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/drill"
)

// Drill moves a volume while this node writes to it as a client.
func (r Replicas) Drill(ctx context.Context, volume string, q api.DrillRequest) (api.DrillResult, error) {
	state, v, err := r.volume(ctx, volume)
	if err != nil {
		return api.DrillResult{}, err
	}
	s := r.Cluster.Status(ctx, true)
	self, err := nodeOf(&s, s.Node)
	if err != nil {
		return api.DrillResult{}, err
	}
	move := func(ctx context.Context, to string) (api.TransferResult, error) {
		return r.Move(ctx, volume, api.MoveRequest{To: to})
	}
	cfg := drill.Config{Export: q.Export, Moves: drill.Moves(move, q.To, q.Back), Note: func(text string) { apiserver.Progress(ctx, text) }}
	if err := cfg.Aim(ctx, state.Spec(), &v.Spec, self.Peer); err != nil {
		return api.DrillResult{}, err
	}
	return drill.Run(ctx, cfg)
}
