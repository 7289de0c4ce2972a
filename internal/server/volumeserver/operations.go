package volumeserver

import (
	"context"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/server/leader"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume"
)

// Routes returns the routes of the operations that run on a volume's leader.
func Routes(router *leader.Router) []apiserver.Route {
	return []apiserver.Route{
		leader.Handle(router, peerapi.OpTransfer, (*Server).moveOnRequest),
		leader.Handle(router, api.OpRelease, (*Server).releaseClient),
		leader.Handle(router, api.OpLocks, (*Server).listLocks),
		leader.Handle(router, api.OpCheck, (*Server).checkReplicas),
		leader.Handle(router, api.OpHealth, (*Server).health),
		leader.Handle(router, api.OpPredecessor, (*Server).predecessor),
		leader.Handle(router, api.OpSetPredecessor, (*Server).startGrace),
		leader.Handle(router, api.OpHoldListings, (*Server).holdListings),
		leader.Handle(router, api.OpWithdraw, (*Server).withdraw),
		leader.Handle(router, api.OpRetire, (*Server).retireHandles),

		leader.Handle(router, peerapi.OpCheckExports, (*Server).checkExports),
		leader.Handle(router, peerapi.OpSurveyExports, (*Server).surveyExports),
		leader.Handle(router, peerapi.OpMissingPaths, (*Server).missingPaths),
		leader.Handle(router, peerapi.OpAwaitExport, (*Server).awaitExport),
		leader.Handle(router, peerapi.OpAwaitSettings, (*Server).awaitSettings),
		leader.Handle(router, peerapi.OpWithdrawals, (*Server).withdrawals),
	}
}

func (s *Server) moveOnRequest(ctx context.Context, req api.MoveRequest) (api.TransferResult, error) {
	return s.mover.moveOnRequest(ctx, apiserver.CallerOf(ctx).Name, req.To)
}

func (s *Server) releaseClient(ctx context.Context, req api.ReleaseRequest) ([]api.ClientStatus, error) {
	return s.clients.release(ctx, apiserver.CallerOf(ctx).Name, req.Client)
}

func (s *Server) listLocks(ctx context.Context, _ api.None) ([]api.LockStatus, error) {
	return s.clients.locks(ctx)
}

func (s *Server) checkReplicas(ctx context.Context, _ api.None) (result api.CheckResult, err error) {
	// The check waits for news from the replica. A closed one has none, so Close must interrupt it.
	err = s.users.Do(ctx, func(ctx context.Context) (err error) {
		result, err = s.checker.check(ctx)
		return err
	})
	return result, err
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

// HandOver transfers leadership before the server is closed, if it leads and another node can. why
// is the cause that the failover report gives.
func (s *Server) HandOver(ctx context.Context, why string) { s.mover.handOver(ctx, why) }

// PrepareMove waits for a checkpoint, so that Close will have little to write, and returns the
// sealed files of the log for fastpart.Move. The wait is limited, because the disk may be full.
func (s *Server) PrepareMove(ctx context.Context) (sealed []string) {
	const timeout, interval = time.Minute, 20 * time.Millisecond
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	// The counters can be read even if the server is closed meanwhile.
	logged := s.volume.Footprint().Logged
	for limited.Err() == nil && s.volume.Footprint().Checkpointed < logged {
		s.replica.RequestCheckpoint()
		wait.Pause(limited, interval)
	}
	return s.wal.SealedFiles()
}

// LowPriority reports whether this node should have low election priority in the volume's group.
func (s *Server) LowPriority() bool { return s.reporter.lowPriority() }

// WatchRequests wakes the placer if clients are waiting for answers that this node is failing to
// give. It must be called regularly.
func (s *Server) WatchRequests() {
	if s.requests.sampleStalls() {
		s.mover.placer.wake()
	}
}

// RepeatOn implements relocate.Replica.
func (s *Server) RepeatOn(duplicate *diskstore.Duplicate) { s.files.disk.RepeatOn(duplicate) }

// RecordsChanges is diskstore.Disk.RecordsChanges for the replica's store.
func (s *Server) RecordsChanges() bool { return s.files.disk.RecordsChanges() }

// ForgetChanges is diskstore.Disk.ForgetChanges for the replica's store. It may be called after
// Close.
func (s *Server) ForgetChanges() error { return s.files.disk.ForgetChanges() }

// UsedBytes implements relocate.Replica. It may be called after Close.
func (s *Server) UsedBytes() uint64 {
	used, _ := s.volume.Usage()
	return used
}
