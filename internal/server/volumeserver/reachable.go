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

// Configured implements monitor.Server.
func (r monitorAdapter) Configured() *config.VolumeSpec { return r.server.spec.Load() }

// State implements monitor.Server.
func (r monitorAdapter) State() *cluster.State { return r.server.host.State() }

// Status implements monitor.Server.
func (r monitorAdapter) Status() core.Status { return r.server.replica.Status() }

// DiskTakes implements monitor.Server.
func (r monitorAdapter) DiskTakes() time.Duration { return r.server.replica.DiskLatency() }

// Leader implements monitor.Server.
func (r monitorAdapter) Leader() (uint64, <-chan struct{}) { return r.server.leader.Get() }

// IsServing implements monitor.Server.
func (r monitorAdapter) IsServing() bool { return r.server.IsServing() }

// Conns implements monitor.Server.
func (r monitorAdapter) Conns() []*rpc.Conn { return r.server.conns.server.Conns() }

// Clients implements monitor.Server.
func (r monitorAdapter) Clients() []netip.AddrPort { return r.server.volume.Clients() }

// Contested implements monitor.Server.
func (r monitorAdapter) Contested() bool { return r.server.listeners.contested() }

// PastObstacles implements monitor.Server.
func (r monitorAdapter) PastObstacles() placement.Reasons {
	return r.server.mover.placer.obstacles() | r.server.agentObstacles()
}

// Suspect has the placer decide whether the volume should move.
func (r monitorAdapter) Suspect() { r.server.mover.placer.wake() }

// ReportChanged sends the leader a new report. obstacles means that this node's ability to lead has
// changed, which also affects its election priority.
func (r monitorAdapter) ReportChanged(obstacles bool) {
	if !obstacles {
		r.server.reporter.send()
		return
	}

	r.server.host.Changed()
	r.server.reporter.fitnessChanged()
}
