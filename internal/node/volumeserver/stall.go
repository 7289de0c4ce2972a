package volumeserver

// WatchRequests notes whether clients wait here for an answer that this node fails to give, and
// wakes the placer if so.
func (s *Server) WatchRequests() {
	stall := s.watch.Look(s.clock.MonotonicNS(), s.IsServing() && !s.barrier.taken.Load(), s.replica.Queued())
	s.kept.Store(int64(stall.Kept))
	if stall.Waits() == 0 {
		s.stall.Store(nil)
		return
	}
	s.stall.Store(&stall)
	s.placer.wake()
}
