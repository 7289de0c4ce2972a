package workflow

import (
	"context"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/drill"
)

// Drill moves a volume while this node writes to it as a client.
func (r Replicas) Drill(ctx context.Context, name string, request api.DrillRequest) (api.DrillResult, error) {
	state, volume, err := r.volume(ctx, name)
	if err != nil {
		return api.DrillResult{}, err
	}

	status := r.Cluster.Status(ctx, true /* local */)
	self, err := nodeOf(&status, status.Node)
	if err != nil {
		return api.DrillResult{}, err
	}

	move := func(ctx context.Context, to string) (api.TransferResult, error) {
		return r.Move(ctx, name, api.MoveRequest{To: to})
	}
	cfg := drill.Config{
		Export: request.Export,
		Moves:  drill.Moves(move, request.To, request.Back),
		Slack:  status.ElectionSlack,
		Note:   func(text string) { apiserver.Progress(ctx, text) },
		Record: func(ctx context.Context) (api.Change, error) { return r.ReportDrill(ctx, name, api.None{}) },
	}

	// Aim fills in the address and the export to write to, and the address to connect from.
	if err := cfg.SetTarget(ctx, state.Spec(), &volume.Spec, self.Peer); err != nil {
		return api.DrillResult{}, err
	}

	var result api.DrillResult
	err = drill.WithWritableExport(ctx, cfg, Volumes{Env: r.Env}, func(cfg drill.Config) (err error) {
		result, err = drill.Run(ctx, cfg)
		return err
	})
	return result, err
}
