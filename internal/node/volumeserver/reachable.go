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

// reachable is the server as package monitor sees it.
type reachable struct{ s *Server }

func (r reachable) Configured() *config.VolumeSpec { return r.s.spec.Load() }

func (r reachable) State() *cluster.State { return r.s.host.State() }

func (r reachable) Status() replica.Status { return r.s.replica.Status() }

func (r reachable) DiskTakes() time.Duration { return r.s.replica.DiskTakes() }

func (r reachable) Leader() (uint64, <-chan struct{}) { return r.s.leader.Get() }

func (r reachable) IsServing() bool { return r.s.IsServing() }

func (r reachable) Conns() []*rpc.Conn { return r.s.server.Conns() }

func (r reachable) Clients() []netip.AddrPort { return r.s.volume.Clients() }

func (r reachable) Contested() bool { return r.s.listeners.contested() }

func (r reachable) PastObstacles() peerreport.Obstacles { return r.s.placer.obstacles() }

func (r reachable) Doubt() { r.s.placer.wake() }

func (r reachable) Placed(obstacles bool) {
	s := r.s
	if obstacles {
		s.replica.SetReluctant(s.Reluctant())
		s.host.Changed()
	}
	s.sendReport()
}

// Reluctant reports whether this node should rather not lead the volume's group.
func (s *Server) Reluctant() bool {
	return standsBack(s.host, s.node) || s.damage.marked() || s.monitor.Hinders()
}

// standsBack reports whether a node is to lead nothing.
func standsBack(h Host, node Node) bool {
	self := h.State().Node(node.Number)
	return self != nil && (self.Standby || self.Leaving)
}
