package copier

import (
	"context"
	"errors"
	"sync/atomic"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/backup/offsite"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/server/feature"
	"holdfast/internal/volume"
	"holdfast/internal/wire/nfsclient"
)

// errPassInterrupted makes the node that was asked repeat the pass on the next leader.
var errPassInterrupted = cause.Errorf(cause.NotLeader,
	"the volume's leader changed during the pass. What has been copied is kept: run the command again")

// Plugin adds the copy from a volume's predecessor to a node.
type Plugin struct{}

// Open implements feature.Plugin.
func (Plugin) Open(_ context.Context, replica *feature.Replica) feature.Feature {
	return &runner{replica: replica, turn: make(chan struct{}, 1)}
}

// Routes implements feature.Plugin.
func (Plugin) Routes(node *feature.Node) []apiserver.Route {
	return []apiserver.Route{feature.OnLeader(node, api.OpCopy, (*runner).copyPass)}
}

// runner runs the passes of a replica, one at a time.
type runner struct {
	feature.Base
	replica *feature.Replica

	turn        chan struct{} // holds a token during a pass
	writingPass atomic.Pointer[runningPass]
}

var _ feature.Receiver = (*runner)(nil)

// runningPass describes a pass that is writing to the volume.
type runningPass struct {
	from string
	spec *config.VolumeSpec // its exports are being copied
}

// Describe implements feature.Feature.
func (r *runner) Describe(status *api.VolumeStatus, leads bool) {
	running := r.writingPass.Load()
	if !leads || running == nil || status.Datasets == nil {
		return
	}

	summary := *status.Datasets // other callers share the original
	summary.CopyingFrom = running.from
	status.Datasets = &summary
}

// Receiving implements feature.Receiver.
func (r *runner) Receiving(path string) cause.Transfer {
	running := r.writingPass.Load()
	if running != nil && running.spec.Export(path) != nil {
		return cause.Copy
	}
	return ""
}

// copyPass makes a pass of the copy from the volume's predecessor, after any that is running.
func (r *runner) copyPass(ctx context.Context, request api.CopyRequest) (result api.CopyResult, err error) {
	if len(r.turn) > 0 {
		apiserver.Progress(ctx, "waiting for another pass to end")
	}
	select {
	case r.turn <- struct{}{}:
		defer func() { <-r.turn }()
	case <-ctx.Done():
		return result, context.Cause(ctx)
	}

	spec := r.replica.Spec()
	if !request.DryRun {
		r.writingPass.Store(&runningPass{from: request.From, spec: spec})
		defer r.writingPass.Store(nil)
	}

	requestCtx := ctx
	err = r.replica.ReadAsLeader(ctx, func(ctx context.Context, vol *volume.Volume) (err error) {
		result, err = Run(ctx, Config{
			Volume:  vol,
			Spec:    spec,
			Exec:    r.replica.Exec,
			Owner:   r.replica.OwnerID,
			Say:     offsite.ProgressReporter(ctx),
			Connect: nfsclient.Connect,
		}, request)

		replicaClosing := ctx.Err() != nil && requestCtx.Err() == nil
		if err != nil && replicaClosing {
			return errPassInterrupted
		}
		return err
	})
	if errors.Is(err, gateway.ErrNotServing) {
		return result, errPassInterrupted
	}
	return result, cause.Final(err)
}
