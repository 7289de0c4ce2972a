package volumeserver

import (
	"context"

	"holdfast/client/api"
)

// Transfer moves leadership to the named node, or to the best node if the name is empty. by
// names the requesting user.
func (s *Server) Transfer(ctx context.Context, by, to string) (api.TransferResult, error) {
	return s.mover.transfer(ctx, by, to)
}

// HandOver transfers leadership before the node stops, if this node leads and another node can.
func (s *Server) HandOver(ctx context.Context) { s.mover.handOver(ctx) }

// Explain reports why this node leads the volume, and the volume's events.
func (s *Server) Explain() (api.Explanation, error) { return s.mover.explain() }

// Check compares the volume's replicas. It must be called on the leader.
func (s *Server) Check(ctx context.Context) (api.CheckResult, error) { return s.checker.check(ctx) }

// Locks lists the locks, share reservations and delegations that clients hold, and the clients that
// are waiting for locks.
func (s *Server) Locks(ctx context.Context) ([]api.LockStatus, error) { return s.clients.locks(ctx) }

// Release expires the clients with the given number, address or name and all their state, on behalf
// of an administrator.
func (s *Server) Release(ctx context.Context, by, which string) ([]api.ClientStatus, error) {
	return s.clients.release(ctx, by, which)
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
