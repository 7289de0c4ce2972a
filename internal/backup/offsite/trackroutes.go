package offsite

import (
	"context"
	"errors"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/right"
	"holdfast/internal/server/feature"
)

// restoreRoutes lists and cancels restores. Those of a volume run on its leader, except for a
// take-over, which has no volume yet and runs on the node that was asked.
type restoreRoutes struct {
	node   *feature.Node
	manual *manualBackups
	// takeOvers has this node's take-overs.
	takeOvers *tracker
}

func (rr restoreRoutes) routes() []apiserver.Route {
	// The routes below pass requests to these two.
	feature.OnLeader(rr.node, api.OpRestores, (*runner).listRestores)
	feature.OnLeader(rr.node, api.OpCancelRestore, (*runner).cancelRestore)

	return []apiserver.Route{
		apiserver.HandleNamed(api.OpRestores, rr.list),
		apiserver.HandleNamed(api.OpCancelRestore, rr.cancel),
		apiserver.HandleNamed(api.OpTakeOver, rr.takeOver),
		feature.OnLeader(rr.node, api.OpRestoreBackup, (*runner).restoreBackup),
	}
}

func (rr restoreRoutes) list(ctx context.Context, volume string, _ api.None) ([]api.Restore, error) {
	own := rr.takeOvers.list(volume)
	var all []api.Restore
	err := rr.node.Leaders.Do(ctx, api.OpRestores.Operation, volume, api.None{}, &all)
	if len(own) > 0 && errors.Is(err, cause.NotFound) {
		return own, nil
	}
	return append(all, own...), err
}

func (rr restoreRoutes) cancel(
	ctx context.Context, volume string, request api.CancelRestoreRequest,
) (ended api.Restore, _ error) {
	all, err := rr.list(ctx, volume, api.None{})
	if err != nil {
		return ended, err
	}

	// Canceling takes the same right as starting. Only this node knows the caller's rights.
	i := slices.IndexFunc(all, func(restore api.Restore) bool { return restore.ID == request.ID })
	if i >= 0 && all[i].Kind != api.RestoreOfFile {
		if err := apiserver.CallerOf(ctx).Party.CheckRight(right.Data); err != nil {
			return ended, err
		}
	}

	isOwn := func(restore api.Restore) bool { return restore.ID == request.ID }
	if slices.ContainsFunc(rr.takeOvers.list(volume), isOwn) {
		return rr.takeOvers.cancel(ctx, request.ID)
	}
	err = rr.node.Leaders.Do(ctx, api.OpCancelRestore.Operation, volume, request, &ended)
	return ended, err
}

func (rr restoreRoutes) takeOver(
	ctx context.Context, volume string, request api.TakeOverRequest,
) (api.RestoredBackup, error) {
	record := api.Restore{Volume: volume, Kind: api.RestoreOfVolume, Path: "/"}
	work := func(ctx context.Context, _ *trackedRestore, say func(string)) (api.RestoredBackup, error) {
		return rr.manual.takeOver(ctx, volume, request, say)
	}
	return track(ctx, rr.takeOvers, record, request, work)
}

// servingTracker returns the volume's jobs and their tracker, if this node serves it.
func (r *runner) servingTracker() (*Jobs, *tracker, error) {
	jobs, err := r.servingJobs()
	if err != nil {
		return nil, nil, err
	}
	restores, err := jobs.restoreTracker()
	return jobs, restores, Classify(err)
}

func (r *runner) listRestores(context.Context, api.None) ([]api.Restore, error) {
	_, restores, err := r.servingTracker()
	if err != nil {
		return nil, err
	}
	return restores.list(r.replica.Name), nil
}

func (r *runner) cancelRestore(ctx context.Context, request api.CancelRestoreRequest) (api.Restore, error) {
	_, restores, err := r.servingTracker()
	if err != nil {
		return api.Restore{}, err
	}
	return restores.cancel(ctx, request.ID)
}

func (r *runner) restoreBackup(ctx context.Context, request api.BackupRestoreRequest) (api.RestoredBackup, error) {
	jobs, restores, err := r.servingTracker()
	if err != nil {
		return api.RestoredBackup{}, err
	}

	record := api.Restore{Volume: r.replica.Name, Kind: api.RestoreOfBackup, Path: destinationOf(&request)}
	work := func(ctx context.Context, _ *trackedRestore, say func(string)) (api.RestoredBackup, error) {
		result, err := jobs.Restore(ctx, request, say)
		return result, Classify(err)
	}
	return track(ctx, restores, record, request, work)
}
