package volumeserver

import (
	"net/netip"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/placement"
	"holdfast/internal/wire/rpc"
)

// monitorAdapter adapts the server to monitor.Server.
type monitorAdapter struct{ s *Server }

func (r monitorAdapter) Configured() *config.VolumeSpec { return r.s.spec.Load() }

func (r monitorAdapter) State() *cluster.State { return r.s.host.State() }

func (r monitorAdapter) Status() core.Status { return r.s.replica.Status() }

func (r monitorAdapter) DiskTakes() time.Duration { return r.s.replica.DiskLatency() }

func (r monitorAdapter) Leader() (uint64, <-chan struct{}) { return r.s.leader.Get() }

func (r monitorAdapter) IsServing() bool { return r.s.IsServing() }

func (r monitorAdapter) Conns() []*rpc.Conn { return r.s.conns.server.Conns() }

func (r monitorAdapter) Clients() []netip.AddrPort { return r.s.volume.Clients() }

func (r monitorAdapter) Contested() bool { return r.s.listeners.contested() }

func (r monitorAdapter) PastObstacles() placement.Reasons {
	return r.s.mover.placer.obstacles() | r.s.agentObstacles()
}

func (r monitorAdapter) Suspect() { r.s.mover.placer.wake() }

func (r monitorAdapter) ReportChanged(obstacles bool) {
	if !obstacles {
		r.s.reporter.send()
		return
	}
	r.s.host.Changed() // first, because a report waits for the disk
	r.s.reporter.fitnessChanged()
}
