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
func (sp *serverProcess) monotonic() time.Time { return time.Unix(0, sp.node.clock()) }

// fitness returns the part of the process's report that says whether it could lead.
func (sp *serverProcess) fitness() peerreport.Report {
	report := peerreport.Report{
		View:      string(sp.view.Encode()),
		Damaged:   sp.node.marked,
		Obstacles: uint64(sp.clientPathState.obstacles),
	}
	if sp.rebuilding() {
		report.Missing = sp.volume.Blocks.Missing()
	}
	return report
}

// decide asks package placement whether leadership should move, as the placer of a volume's server
// does. The simulated cluster has no standby and no preferences.
func (sp *serverProcess) decide() placement.Decision {
	status := sp.raftStatus()
	if status.Role != core.RoleLeader {
		return placement.Decision{}
	}

	state := &cluster.State{}
	vol := &cluster.Volume{}
	for _, node := range sp.world.nodes {
		state.Nodes = append(state.Nodes, cluster.Node{Number: node.id})
		vol.Members = append(vol.Members, node.id)
	}

	own := sp.fitness()
	facts := placement.Gather(sp.monotonic(), state, vol, &own, &status)
	if sp.phase() == serving.Serving {
		facts.Network = sp.clientPathState.observation
		facts.Stall = sp.serve.stall
	}

	sp.clientPathState.history.Observe(facts)
	return placement.Decide(facts, &sp.clientPathState.history)
}

// place transfers leadership if package placement says so.
func (sp *serverProcess) place() {
	decision := sp.decide()
	if decision.To == 0 {
		return
	}

	sp.turn(func(member *core.Core, now int64) {
		transfer := member.TransferLeader
		count := &sp.world.stats.Moved
		switch decision.Cause {
		case placement.Frozen, placement.Slow:
			transfer = member.Resign
			count = &sp.world.stats.Stalled
		case placement.Unsound:
			count = &sp.world.stats.Aside
		}

		if _, err := transfer(now, decision.To, "" /* note */); err == nil {
			*count++
			sp.world.note("placed", sp.node.id, decision.To, uint64(decision.Cause))
			sp.clientPathState.history.NoteMove(sp.monotonic(), decision)
		}
	})
}
