package volumeserver

import (
	"net/netip"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/peerreport"
	"holdfast/internal/raft/replica"
	"holdfast/internal/wire/rpc"
)

// reachable is the view of the server that package monitor uses.
type reachable struct{ s *Server }

func (r reachable) Configured() *config.VolumeSpec { return r.s.spec.Load() }

func (r reachable) State() *cluster.State { return r.s.host.State() }

func (r reachable) Status() replica.Status { return r.s.replica.Status() }

func (r reachable) DiskTakes() time.Duration { return r.s.replica.DiskLatency() }

func (r reachable) Leader() (uint64, <-chan struct{}) { return r.s.leader.Get() }

func (r reachable) IsServing() bool { return r.s.IsServing() }

func (r reachable) Conns() []*rpc.Conn { return r.s.server.Conns() }

func (r reachable) Clients() []netip.AddrPort { return r.s.volume.Clients() }

func (r reachable) Contested() bool { return r.s.listeners.contested() }

func (r reachable) PastObstacles() peerreport.Obstacles { return r.s.placer.obstacles() }

func (r reachable) Suspect() { r.s.placer.wake() }

func (r reachable) ReportChanged(obstacles bool) {
	s := r.s
	if obstacles {
		s.replica.SetLowPriority(s.LowPriority())
		s.host.Changed()
	}
	s.sendReport()
}

// LowPriority reports whether this node should have low election priority in the volume's group.
func (s *Server) LowPriority() bool {
	return isDraining(s.host, s.node) || s.damage.marked() || s.monitor.Hindered()
}

// isDraining reports whether a node should lead nothing because it is in standby or leaving.
func isDraining(h Host, node Node) bool {
	self := h.State().Node(node.Number)
	return self != nil && (self.Standby || self.Leaving)
}
