package volumeserver

import (
	"context"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/server/leader"
	"holdfast/internal/volume"
)

// Routes returns the routes of the operations that run on a volume's leader.
func Routes(r *leader.Router) []apiserver.Route {
	return []apiserver.Route{
		leader.Handle(r, peerapi.OpTransfer, func(s *Server, ctx context.Context, q api.MoveRequest) (api.TransferResult, error) {
			return s.mover.moveOnRequest(ctx, apiserver.CallerOf(ctx).Name, q.To)
		}),
		leader.Handle(r, api.OpRelease, func(s *Server, ctx context.Context, q api.ReleaseRequest) ([]api.ClientStatus, error) {
			return s.clients.release(ctx, apiserver.CallerOf(ctx).Name, q.Client)
		}),
		leader.Handle(r, api.OpLocks, func(s *Server, ctx context.Context, _ api.None) ([]api.LockStatus, error) {
			return s.clients.locks(ctx)
		}),
		leader.Handle(r, api.OpCheck, func(s *Server, ctx context.Context, _ api.None) (res api.CheckResult, err error) {
			err = s.users.Do(ctx, func(ctx context.Context) (err error) { // a closed replica has no news
				res, err = s.checker.check(ctx)
				return err
			})
			return res, err
		}),
		leader.Handle(r, api.OpHealth, (*Server).health),
		leader.Handle(r, api.OpPredecessor, (*Server).predecessor),
		leader.Handle(r, api.OpSetPredecessor, (*Server).startGrace),
		leader.Handle(r, api.OpWithdraw, (*Server).withdraw),
		leader.Handle(r, api.OpRetire, (*Server).retireHandles),

		leader.Handle(r, peerapi.OpCheckExports, (*Server).checkExports),
		leader.Handle(r, peerapi.OpAwaitExport, (*Server).awaitExport),
	}
}

// readAsLeader calls f while the replica is open. It fails with gateway.ErrNotServing unless the
// replica had all acknowledged changes when f began.
func (s *Server) readAsLeader(ctx context.Context, f func(ctx context.Context, v *volume.Volume) error) error {
	return s.users.Do(ctx, func(ctx context.Context) error {
		if !s.IsServing() {
			return gateway.ErrNotServing
		}
		return f(ctx, s.volume)
	})
}

// HandOver transfers leadership before the node stops, if this node leads and another node can.
func (s *Server) HandOver(ctx context.Context) { s.mover.handOver(ctx) }

// LowPriority reports whether this node should have low election priority in the volume's group.
func (s *Server) LowPriority() bool { return s.reporter.lowPriority() }

// WatchRequests wakes the placer if clients are waiting for answers that this node is failing to
// give. It must be called regularly.
func (s *Server) WatchRequests() {
	if s.requests.sampleStalls() {
		s.mover.placer.wake()
	}
}
