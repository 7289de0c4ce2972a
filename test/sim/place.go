package sim

import (
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/server/placement"
)

// monotonic reads the node's monotonic clock for package placement.
func (l *serverProcess) monotonic() time.Time { return time.Unix(0, l.n.clock()) }

// fitness returns the part of the process's report that says whether it could lead.
func (l *serverProcess) fitness() peerreport.Report {
	r := peerreport.Report{View: string(l.view.Encode()), Damaged: l.n.marked, Obstacles: uint64(l.clientPathState.obstacles)}
	if l.rebuilding() {
		r.Missing = l.volume.Blocks.Missing()
	}
	return r
}

// decide asks package placement whether leadership should move, as the placer of a volume's server
// does. The simulated cluster has no standby and no preferences.
func (l *serverProcess) decide() placement.Decision {
	st := l.manual.Core.Status(l.n.clock())
	if st.Role != core.RoleLeader {
		return placement.Decision{}
	}
	state := &cluster.State{}
	v := &cluster.Volume{}
	for _, n := range l.w.nodes {
		state.Nodes = append(state.Nodes, cluster.Node{Number: n.id})
		v.Members = append(v.Members, n.id)
	}
	own := l.fitness()
	f := placement.Gather(l.monotonic(), state, v, &own, &st)
	if l.phase() == serving.Serving {
		f.Network = l.clientPathState.observation
		f.Stall = l.serve.stall
	}
	l.clientPathState.history.Observe(f)
	return placement.Decide(f, &l.clientPathState.history)
}

// place transfers leadership if package placement says so.
func (l *serverProcess) place() {
	d := l.decide()
	if d.To == 0 {
		return
	}
	l.turn(func(member *core.Core, now int64) {
		transfer := member.TransferLeader
		count := &l.w.stats.Moved
		switch d.Cause {
		case placement.Frozen, placement.Slow:
			transfer = member.Resign
			count = &l.w.stats.Stalled
		case placement.Unsound:
			count = &l.w.stats.Aside
		}
		if _, err := transfer(now, d.To, ""); err == nil {
			*count++
			l.w.note("placed", l.n.id, d.To, uint64(d.Cause))
			l.clientPathState.history.Moved(l.monotonic(), d)
		}
	})
}
