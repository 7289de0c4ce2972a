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

// reachable adapts the server to monitor.Server.
type reachable struct{ s *Server }

func (r reachable) Configured() *config.VolumeSpec { return r.s.spec.Load() }

func (r reachable) State() *cluster.State { return r.s.host.State() }

func (r reachable) Status() replica.Status { return r.s.replica.Status() }

func (r reachable) DiskTakes() time.Duration { return r.s.replica.DiskLatency() }

func (r reachable) Leader() (uint64, <-chan struct{}) { return r.s.leader.Get() }

func (r reachable) IsServing() bool { return r.s.IsServing() }

func (r reachable) Conns() []*rpc.Conn { return r.s.conns.server.Conns() }

func (r reachable) Clients() []netip.AddrPort { return r.s.volume.Clients() }

func (r reachable) Contested() bool { return r.s.listeners.contested() }

func (r reachable) PastObstacles() peerreport.Obstacles { return r.s.mover.placer.obstacles() }

func (r reachable) Suspect() { r.s.mover.placer.wake() }

func (r reachable) ReportChanged(obstacles bool) {
	if !obstacles {
		r.s.reporter.send()
		return
	}
	r.s.host.Changed() // first, because a report waits for the disk
	r.s.reporter.fitnessChanged()
}
