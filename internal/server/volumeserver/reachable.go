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
type monitorAdapter struct{ server *Server }

func (r monitorAdapter) Configured() *config.VolumeSpec { return r.server.spec.Load() }

func (r monitorAdapter) State() *cluster.State { return r.server.host.State() }

func (r monitorAdapter) Status() core.Status { return r.server.replica.Status() }

func (r monitorAdapter) DiskTakes() time.Duration { return r.server.replica.DiskLatency() }

func (r monitorAdapter) Leader() (uint64, <-chan struct{}) { return r.server.leader.Get() }

func (r monitorAdapter) IsServing() bool { return r.server.IsServing() }

func (r monitorAdapter) Conns() []*rpc.Conn { return r.server.conns.server.Conns() }

func (r monitorAdapter) Clients() []netip.AddrPort { return r.server.volume.Clients() }

func (r monitorAdapter) Contested() bool { return r.server.listeners.contested() }

func (r monitorAdapter) PastObstacles() placement.Reasons {
	return r.server.mover.placer.obstacles() | r.server.agentObstacles()
}

func (r monitorAdapter) Suspect() { r.server.mover.placer.wake() }

func (r monitorAdapter) ReportChanged(obstacles bool) {
	if !obstacles {
		r.server.reporter.send()
		return
	}

	// Watchers are notified first, because a report waits for the disk.
	r.server.host.Changed()
	r.server.reporter.fitnessChanged()
}
