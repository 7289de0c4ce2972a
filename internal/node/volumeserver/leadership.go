package volumeserver

import (
	"context"

	"holdfast/internal/admin/report"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/replica"
)

// leadership is what this node does while it leads a volume, in one term.
type leadership struct {
	term uint64
	ctx  context.Context
	stop context.CancelFunc
}

// event follows what raft says of this replica. It is called by one goroutine.
func (s *Server) event(e replica.Event) {
	s.turn.Lock()
	defer s.turn.Unlock()
	switch e.Kind {
	case replica.LeaseLapsed:
		s.figures.Lapses.Inc()
		s.log.Warn("the lease ran out: too few nodes answer; clients wait", "term", e.Term)
	case replica.LeaseRegained:
		s.log.Info("the lease is back", "term", e.Term)
	case replica.LeaderChanged:
		leader := e.Leader.Node()
		s.log.Info("leader", "node", s.nodeName(leader), "term", e.Term)
		s.leaderChanged(leader)
		s.leader.Set(leader)
		if leader == 0 {
			s.listeners.probe() // there is going to be another leader, perhaps this node
		}
	}
	if text := report.LapseText(e.Kind, s.node.Name, s.CompleteUntil); text != "" {
		s.noteEvent(text)
	}
	s.serving.Event(e)
	s.placer.wake()
	s.host.Changed()
}

// servingHost does what serving decides. Its methods are called under Server.turn.
type servingHost struct{ s *Server }

// Prepare implements serving.Host: a client that mounts a new export must not hear that there is
// none.
func (h servingHost) Prepare(term uint64) {
	s := h.s
	s.full.Store(false) // says how it was when this node led before; the next look is soon
	l := &leadership{term: term}
	l.ctx, l.stop = context.WithCancel(s.ctx)
	s.leading = l
	if clients := s.volume.FormerClients(); clients != nil {
		s.work.Go(func() { s.forgetFormer(l.ctx, clients) })
	}
	former, governed := s.governed, make(chan struct{})
	s.governed = governed
	s.work.Go(func() {
		defer close(governed)
		if err := s.publishExports(term); err != nil && l.ctx.Err() == nil && s.leads(term) {
			s.log.Warn("the exports could not be published; it is tried again", "err", err)
		}
		front := s.gate.NewFront()
		s.prepared(l, front)
		if former != nil {
			<-former
		}
		s.govern(l.ctx, term)
	})
}

// prepared lets clients in, unless the leadership is over.
func (s *Server) prepared(l *leadership, front *nfs4.Front) {
	s.turn.Lock()
	defer s.turn.Unlock()
	if l.ctx.Err() == nil {
		s.work.Go(func() { front.Run(l.ctx) })
		s.work.Go(func() { front.WatchTurns(l.ctx, s.gate.CommandNFS4) })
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
	s.work.Go(func() { s.noteTakeover(ctx, former) })
	s.tookOver()
	s.log.Info("this node serves the volume now", "term", term, "address", s.spec.Load().MountAddr().String())
}

// Unlead implements serving.Host.
func (h servingHost) Unlead() {
	h.s.leading.stop()
	h.s.leading, h.s.leadCtx = nil, nil
	h.s.log.Info("this node no longer serves the volume")
}

// TakeAddress implements serving.Host.
func (h servingHost) TakeAddress() { h.s.listeners.open(h.s.leadCtx) }

// GiveUpAddress implements serving.Host.
func (h servingHost) GiveUpAddress() { h.s.listeners.shut() }

// ResetConns implements serving.Host.
func (h servingHost) ResetConns() { h.s.server.CloseConns(true) }

// PhaseChanged implements serving.Host.
func (h servingHost) PhaseChanged(to serving.Phase) {
	h.s.phases.Signal()
	if to == serving.Serving {
		h.s.leader.Announce(h.s.node.Number)
	}
}

// leads reports whether this node leads in that term, with the lease or without.
func (s *Server) leads(term uint64) bool {
	st := s.replica.Status()
	return st.Role == replica.RoleLeader && st.Term == term
}
