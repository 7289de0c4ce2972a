package volumeserver

import (
	"context"

	"holdfast/internal/admin/report"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/replica"
)

// leadership represents one term in which this node leads a volume.
type leadership struct {
	term uint64
	ctx  context.Context
	stop context.CancelFunc
}

// event handles this replica's Raft events. It is called from a single goroutine.
func (s *Server) event(e replica.Event) {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	switch e.Kind {
	case replica.LeaseLapsed:
		s.volumeMetrics.Lapses.Inc()
		s.log.Warn("lease expired because too few nodes are responding; clients are waiting", "term", e.Term)
	case replica.LeaseRegained:
		s.log.Info("lease regained", "term", e.Term)
	case replica.LeaderChanged:
		leader := e.Leader.Node()
		s.log.Info("leader", "node", s.nodeName(leader), "term", e.Term)
		s.leaderChanged(leader)
		s.leader.Set(leader)
		if leader == 0 {
			s.listeners.probe() // a new leader will be elected, possibly this node
		}
	}
	if text := report.RollbackText(e.Kind, s.node.Name, s.CompleteUntil); text != "" {
		s.recordEvent(text)
	}
	s.serving.Event(e)
	s.placer.wake()
	s.host.Changed()
}

// servingHost carries out the decisions of package serving. Its methods are called under
// Server.stateMu.
type servingHost struct{ s *Server }

// Prepare implements serving.Host. A client that mounts a new export must not be told that it does
// not exist.
func (h servingHost) Prepare(term uint64) {
	s := h.s
	s.full.Store(false) // left over from this node's previous leadership; the next check is soon
	l := &leadership{term: term}
	l.ctx, l.stop = context.WithCancel(s.ctx)
	s.leading = l
	if clients := s.volume.FormerClients(); clients != nil {
		s.work.Go(func() { s.forgetFormer(l.ctx, clients) })
	}
	former, reconcileDone := s.reconcileDone, make(chan struct{})
	s.reconcileDone = reconcileDone
	s.work.Go(func() {
		defer close(reconcileDone)
		if err := s.publishExports(term); err != nil && l.ctx.Err() == nil && s.leads(term) {
			s.log.Warn("failed to publish the exports; retrying", "err", err)
		}
		front := s.gate.NewLeader()
		s.prepared(l, front)
		if former != nil {
			<-former
		}
		s.reconcile(l.ctx, term)
	})
}

// prepared admits clients, unless the leadership has ended.
func (s *Server) prepared(l *leadership, front *nfs4.Leader) {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	if l.ctx.Err() == nil {
		s.work.Go(func() { front.Run(l.ctx) })
		s.work.Go(func() { front.WatchOffers(l.ctx, s.gate.CommandNFS4) })
		s.work.Go(func() { s.callLockers(l.ctx) })
		s.serving.Prepared(l.term, front)
		s.host.Changed()
	}
}

// Lead implements serving.Host.
func (h servingHost) Lead(term uint64) {
	s := h.s
	ctx, former := s.leading.ctx, s.leader.Former()
	s.leadCtx = ctx
	s.work.Go(func() { s.recordTakeover(ctx, former) })
	s.tookOver()
	s.log.Info("this node is now serving the volume", "term", term, "address", s.spec.Load().MountAddr().String())
}

// Unlead implements serving.Host.
func (h servingHost) StopLeading() {
	h.s.leading.stop()
	h.s.leading, h.s.leadCtx = nil, nil
	h.s.log.Info("this node no longer serves the volume")
}

// TakeAddress implements serving.Host.
func (h servingHost) TakeAddress() { h.s.listeners.open(h.s.leadCtx) }

// ReleaseAddress implements serving.Host.
func (h servingHost) ReleaseAddress() { h.s.listeners.release() }

// ResetConns implements serving.Host.
func (h servingHost) ResetConns() { h.s.server.CloseConns(true) }

// PhaseChanged implements serving.Host.
func (h servingHost) PhaseChanged(to serving.Phase) {
	h.s.phases.Signal()
	if to == serving.Serving {
		h.s.leader.Announce(h.s.node.Number)
	}
}

// leads reports whether this node is the leader in the given term, with or without the lease.
func (s *Server) leads(term uint64) bool {
	st := s.replica.Status()
	return st.Role == replica.RoleLeader && st.Term == term
}
