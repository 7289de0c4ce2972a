package volumeserver

// WatchRequests records whether clients are waiting for answers that this node is failing to give,
// and wakes the placer if so.
func (s *Server) WatchRequests() {
	stall := s.watch.Sample(s.clock.MonotonicNS(), s.IsServing() && !s.barrier.taken.Load(), s.replica.Queued())
	s.kept.Store(int64(stall.TotalWait))
	if stall.Waits() == 0 {
		s.stall.Store(nil)
		return
	}
	s.stall.Store(&stall)
	s.placer.wake()
}
