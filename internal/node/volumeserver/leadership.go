package volumeserver

import (
	"context"
	"fmt"
	"sync"
	"time"

	"holdfast/internal/admin/report"
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/replica"
)

// leadership starts and stops the leader's work as package serving decides (serving.Host).
type leadership struct {
	*instance
	listeners  *listeners
	conns      *connections
	lockers    *lockers
	reconciler *reconciler
	space      *space
	phases     *wait.Changes

	// mu serializes the handling of Raft events and configuration changes. The methods of
	// serving.Host are called with it held. It guards the fields below, and the listeners.
	mu         *sync.Mutex
	leaderless time.Time       // when the volume lost its serving leader; zero if it has one
	leading    *tenure         // nil while this node does not lead
	leadCtx    context.Context // canceled with leading; nil until clients are admitted
	// reconcileDone is closed when the last run of the reconciler has returned, which may be long
	// after its term ended if a disk hangs.
	reconcileDone chan struct{}
}

// tenure is one term in which this node leads a volume.
type tenure struct {
	term uint64
	ctx  context.Context
	stop context.CancelFunc
}

// handleEvent handles this replica's Raft events. It is called from a single goroutine.
func (ld *leadership) handleEvent(e replica.Event) {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	switch e.Kind {
	case replica.LeaseLapsed:
		ld.volumeMetrics.Lapses.Inc()
		ld.log.Warn("lease expired because too few nodes are responding; clients are waiting", "term", e.Term)
	case replica.LeaseRegained:
		ld.log.Info("lease regained", "term", e.Term)
	case replica.LeaderChanged:
		leader := e.Leader.Node()
		ld.log.Info("leader", "node", ld.nodeName(leader), "term", e.Term)
		ld.leaderChanged(leader)
		ld.leader.Set(leader)
		if leader == 0 {
			ld.listeners.probe() // a new leader will be elected, possibly this node
		}
	}
	if text := report.RollbackText(e.Kind, ld.node.Name, ld.CompleteUntil); text != "" {
		ld.recordEvent(text)
	}
	ld.serving.Event(e)
}

// Prepare implements serving.Host. It publishes the exports before clients are admitted, so that a
// client that mounts a new export is not told that the export does not exist.
func (ld *leadership) Prepare(term uint64) {
	ld.space.full.Store(false) // clear any value from a previous leadership; it is recomputed soon
	l := &tenure{term: term}
	l.ctx, l.stop = context.WithCancel(ld.ctx)
	ld.leading = l
	if clients := ld.volume.FormerClients(); clients != nil {
		ld.work.Go(func() { ld.forgetFormer(l.ctx, clients) })
	}
	former, reconcileDone := ld.reconcileDone, make(chan struct{})
	ld.reconcileDone = reconcileDone
	ld.work.Go(func() {
		defer close(reconcileDone)
		for l.ctx.Err() == nil {
			if err := ld.reconciler.publishExports(term); err != nil && l.ctx.Err() == nil && ld.leads(term) {
				ld.log.Warn("failed to publish the exports; retrying", "err", err)
			}
			// Outdated exports can be corrected while clients are served. Without its secret, a new
			// volume would give them a server identity and file handles that do not last.
			if ld.volume.Handles().Keyed() {
				break
			}
			wait.Pause(l.ctx, 100*time.Millisecond)
		}
		front := ld.gate.NewLeader()
		ld.prepared(l, front)
		if former != nil {
			<-former
		}
		ld.reconciler.run(l.ctx, term)
	})
}

// prepared admits clients, unless the leadership has ended.
func (ld *leadership) prepared(l *tenure, front *nfs4.Leader) {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	if l.ctx.Err() == nil {
		ld.work.Go(func() { front.Run(l.ctx) })
		ld.work.Go(func() { front.WatchOffers(l.ctx, ld.gate.CommandNFS4) })
		ld.conns.activity.begin()
		ld.work.Go(func() { ld.lockers.run(l.ctx) })
		ld.serving.Prepared(l.term, front)
		ld.host.Changed()
	}
}

// Lead implements serving.Host.
func (ld *leadership) Lead(term uint64) {
	ctx, former := ld.leading.ctx, ld.leader.Former()
	ld.leadCtx = ctx
	ld.work.Go(func() { ld.recordTakeover(ctx, former) })
	ld.tookOver()
	ld.log.Info("this node is now serving the volume", "term", term, "address", ld.spec.Load().MountAddr().String())
}

// StopLeading implements serving.Host.
func (ld *leadership) StopLeading() {
	ld.leading.stop()
	ld.leading, ld.leadCtx = nil, nil
	ld.log.Info("this node no longer serves the volume")
}

// TakeAddress implements serving.Host.
func (ld *leadership) TakeAddress() { ld.listeners.open(ld.leadCtx) }

// ReleaseAddress implements serving.Host.
func (ld *leadership) ReleaseAddress() { ld.listeners.release() }

// ResetConns implements serving.Host.
func (ld *leadership) ResetConns() { ld.conns.server.CloseConns(true) }

// PhaseChanged implements serving.Host.
func (ld *leadership) PhaseChanged(to serving.Phase) {
	ld.phases.Signal()
	ld.meter.Lead(to != serving.Following)
	if to == serving.Serving {
		ld.leader.Announce(ld.node.Number)
	}
}

// leaderChanged records when the volume lost its leader. It is called with mu held, before the next
// leader is published.
func (ld *leadership) leaderChanged(to uint64) {
	switch was, _ := ld.leader.Get(); {
	case to != 0 && to != ld.node.Number:
		ld.leaderless = time.Time{}
	case was == ld.node.Number && to == 0 && ld.leaderless.IsZero():
		ld.leaderless = time.Now()
	case was != 0 && was != to && was != ld.node.Number:
		ld.leaderless = time.Now().Add(-ld.silence(was))
	}
}

// silence returns the time since the last message from a node in the volume's group.
func (ld *leadership) silence(node uint64) time.Duration {
	st := ld.replica.Status()
	for i := range st.Peers {
		if p := &st.Peers[i]; p.ID.Node() == node {
			return time.Duration(max(p.SeenNS, 0))
		}
	}
	return 0
}

// longOutage is the minimum duration of a leaderless period that is recorded as an event. The event
// is needed because no alert can be recorded while the cluster has no majority either.
const longOutage = 5 * time.Second

// tookOver records in the metrics that this node has ended an outage.
func (ld *leadership) tookOver() {
	if ld.leaderless.IsZero() {
		return
	}
	unserved := time.Since(ld.leaderless)
	ld.leaderless = time.Time{}
	ld.volumeMetrics.Takeovers.Observe(unserved)
	if unserved >= longOutage {
		ld.recordEvent(fmt.Sprintf("is serving the volume, which had no leader for at least %v", unserved.Truncate(time.Second)))
	}
}
