package volumeserver

import (
	"context"
	"time"

	"holdfast/internal/admin/activity"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
	"holdfast/internal/network/forward"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/outage"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
)

// leadership starts and stops the leader's work as package serving decides (serving.Host).
type leadership struct {
	environment
	platform         platform.Platform
	volume           *volume.Volume
	wal              *wal.Log
	replica          *Member
	gate             *gateway.Gateway
	serving          *serving.Server
	leader           *forward.Leader
	space            *space
	worker           *worker
	inheritance      *inheritance
	features         *featureSet
	meter            *activity.Meter
	volumeMetrics    *metrics.Volume
	listeners        *listeners
	conns            *connections
	lockers          *lockers
	reconciler       *reconciler
	phases           *wait.Changes
	addressPublished func() bool           // Server.addressPublished
	watchDenials     func(context.Context) // Server.watchDenials
	notices          *outage.Notices       // may be nil
	reopened         bool                  // the replica existed before this server opened it
	frontMu          wait.Mutex            // serializes newNFS4Leader, which may wait and so cannot hold mu

	// mu serializes the handling of Raft events and configuration changes. The methods of
	// serving.Host are called with it held. It guards the fields below, and the listeners.
	mu         wait.Mutex
	succession *core.Succession // from the last LeaderReady
	leading    *tenure          // nil while this node does not lead
	leadCtx    context.Context  // canceled with leading; nil until clients are admitted
	// reconcileDone is closed when the last run of the reconciler has returned, which may be long
	// after its term ended if a disk hangs.
	reconcileDone chan struct{}
	leaveErr      error // the result of the first leave
}

// tenure is one term in which this node leads a volume.
type tenure struct {
	term       uint64
	succession *core.Succession
	ctx        context.Context
	stop       context.CancelFunc
}

// handleEvent handles this replica's Raft events. It is called from a single goroutine.
func (ld *leadership) handleEvent(event core.Event) {
	ld.mu.Lock()
	defer ld.mu.Unlock()

	switch event.Kind {
	case core.LeaderReady:
		ld.succession = event.Succession
	case core.LeaseLapsed:
		ld.volumeMetrics.Lapses.Inc()
		ld.log.Warn("lease expired because too few nodes are responding; clients are waiting", "term", event.Term)
	case core.LeaseRegained:
		ld.log.Info("lease regained", "term", event.Term)
	case core.LeaderChanged:
		leader := event.Leader.Node()
		ld.log.Info("leader", "node", ld.nodeName(leader), "term", event.Term)
		ld.leader.Set(leader)
		if leader == 0 {
			ld.listeners.probe() // a new leader will be elected, possibly this node
		}
	}

	if text := report.RollbackText(event.Kind, ld.node.Name, ld.completeUntil); text != "" {
		ld.recordEvent(report.RollbackSeverity(event.Kind), text)
	}
	ld.serving.Event(event)
}

func (ld *leadership) completeUntil() time.Time { return CompleteUntil(ld.wal, ld.volume) }

// serialize calls f between Raft events and configuration changes.
func (ld *leadership) serialize(f func()) {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	f()
}

// configure applies a configuration change to the listeners.
func (ld *leadership) configure(old, spec *config.VolumeSpec) {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	ld.listeners.change(ld.leadCtx, old, spec)
}

// leave stops serving permanently. Further calls return the same result.
func (ld *leadership) leave() error {
	ld.mu.Lock()
	defer ld.mu.Unlock()

	if !ld.listeners.closed {
		ld.serving.Stop()
		ld.leaveErr = ld.listeners.close()
	}
	return ld.leaveErr
}

// Prepare implements serving.Host. It publishes the exports before clients are admitted, so that a
// client that mounts a new export is not told that the export does not exist.
func (ld *leadership) Prepare(term uint64) {
	leading := &tenure{term: term, succession: ld.succession}
	leading.ctx, leading.stop = context.WithCancel(ld.ctx)
	ld.leading = leading

	if clients := ld.volume.ForgetClientsPayload(); clients != nil {
		ld.work.Go(func() { ld.forgetFormer(leading.ctx, clients) })
	}

	previousDone := ld.reconcileDone
	reconcileDone := make(chan struct{})
	ld.reconcileDone = reconcileDone
	ld.work.Go(func() {
		defer close(reconcileDone)

		ld.awaitClusterState(leading)
		ld.publishUntilKeyed(leading)
		ld.space.decide(ld.replica.Status())
		if front := ld.newNFS4Leader(leading); front != nil {
			ld.startServing(leading, front)
		}

		// The reconciler must not run twice at once, and a disk may hold up the last term's run.
		if previousDone != nil {
			<-previousDone
		}
		ld.reconciler.run(leading.ctx, term)
	})
}

// outdatedTimeout is how long awaitClusterState keeps clients waiting. Normally another member has
// taken over long before.
const outdatedTimeout = 5 * time.Second

// awaitClusterState waits while another member has a newer cluster state than this node, unless the
// volume carries its settings. Until an upgrade is final, that is the only sign that this node
// would admit clients by old settings.
func (ld *leadership) awaitClusterState(leading *tenure) {
	if ld.volume.Settings().Revision > 0 {
		return
	}

	limited, cancel := context.WithTimeout(leading.ctx, outdatedTimeout)
	defer cancel()
	_ = ld.replica.News().Until(limited, func() bool { // old settings are better than an outage
		raft := ld.replica.Status()
		return ld.host.State().Count >= newestCount(&raft)
	})
}

// publishUntilKeyed publishes the settings and the exports, and tries again until the volume has
// its settings and its secret, or the term has ended. Outdated exports can be corrected while
// clients are served. Without its secret, a new volume would give them a server identity and file
// handles that do not last.
func (ld *leadership) publishUntilKeyed(leading *tenure) {
	const retryPause = 100 * time.Millisecond

	for leading.ctx.Err() == nil {
		settingsErr := ld.reconciler.publishSettings(leading.term)
		err := settingsErr
		if err == nil {
			err = ld.reconciler.publishExports(leading.term)
		}

		worthWarning := err != nil && leading.ctx.Err() == nil && ld.replica.leads(leading.term)
		if worthWarning {
			ld.log.Warn("failed to publish the exports; retrying", "err", err)
		}
		if settingsErr == nil && ld.volume.Handles().Keyed() {
			return
		}
		wait.Pause(leading.ctx, retryPause)
	}
}

// newNFS4Leader creates the leader's NFSv4 state for a term, or returns nil if the term has ended.
// Entries are applied with the state that was created last, so a term that is over must not create
// its state after the next term has.
func (ld *leadership) newNFS4Leader(leading *tenure) *nfs4.Leader {
	ld.frontMu.Lock()
	defer ld.frontMu.Unlock()

	if leading.ctx.Err() != nil {
		return nil
	}
	return ld.gate.NewLeader()
}

// startServing starts the leader's background work and admits clients, unless the term has ended.
// front is the leader's NFSv4 state for that term.
func (ld *leadership) startServing(leading *tenure, front *nfs4.Leader) {
	ld.mu.Lock()
	defer ld.mu.Unlock()

	if leading.ctx.Err() != nil {
		return
	}

	ld.work.Go(func() { front.Run(leading.ctx) })
	ld.work.Go(func() { front.WatchLockOffers(leading.ctx, ld.gate.CommandNFS4) })
	ld.conns.activity.begin()
	ld.watchDenials(leading.ctx)

	// The inheritance is the clients that the volume has taken over from another NFS server.
	ld.inheritance.begin()
	ld.work.Go(func() { ld.inheritance.run(leading.ctx) })

	ld.work.Go(func() { ld.lockers.run(leading.ctx) })
	ld.work.Go(func() { ld.worker.run(leading.ctx) })
	for _, f := range ld.features.all {
		f.Prepare(leading.ctx)
	}

	// The tracker collects the report of this takeover. It is nil on a failover group's storage.
	tracker := ld.newTracker(leading)
	ld.conns.tracker.Store(tracker)

	// This call admits the clients, so all that their first requests need must be ready by now.
	ld.serving.Prepared(leading.term, front)

	// Settling logs the state that only this leader knows of, such as opens that have lasted.
	ld.work.Go(func() { front.RunSettle(leading.ctx, ld.gate.Settle) })
	for _, f := range ld.features.all {
		ld.work.Go(func() { f.Lead(leading.ctx) })
	}
	if tracker != nil {
		ld.work.Go(func() { ld.track(leading, tracker) })
	}
	ld.host.Changed()
}

// Lead implements serving.Host.
func (ld *leadership) Lead(term uint64) {
	ld.leadCtx = ld.leading.ctx
	ld.log.Info("this node is now serving the volume", "term", term, "address", ld.spec.Load().MountAddr().String())
}

// StopLeading implements serving.Host.
func (ld *leadership) StopLeading() {
	ld.leading.stop()
	ld.leading = nil
	ld.leadCtx = nil
	ld.log.Info("this node no longer serves the volume")
}

// TakeAddress implements serving.Host.
func (ld *leadership) TakeAddress() { ld.listeners.open(ld.leadCtx) }

// ReleaseAddress implements serving.Host.
func (ld *leadership) ReleaseAddress() { ld.listeners.release() }

// ResetConns implements serving.Host. The next Raft event does not wait for the sockets.
func (ld *leadership) ResetConns() {
	conns := ld.conns.server.Conns()
	closeSockets := ld.conns.server.AbandonConns(true /* reset */)
	ld.work.Go(func() {
		// This node tickles the clients that its successor does not know of; see
		// connections.closed.
		for _, conn := range conns {
			address.ExpectTickle(conn.NetConn())
		}
		closeSockets()
	})
}

// PhaseChanged implements serving.Host.
func (ld *leadership) PhaseChanged(to serving.Phase) {
	ld.phases.Signal()
	ld.meter.SetLeader(to != serving.Following)
	if to == serving.Serving {
		// Connections that wait for this node to serve are woken, although the leader is the same.
		ld.leader.Announce(ld.node.Number)
	}
}
