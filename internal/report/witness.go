package report

import (
	"slices"

	"holdfast/internal/api"
	"holdfast/internal/cluster"
	"holdfast/internal/replica"
)

// witnessFaults are the faults that a witness's part of a volume can have.
var witnessFaults = []api.FaultKind{api.FaultFilesGone, api.FaultDamaged, api.FaultSetBack, api.FaultNoRoom}

// distrustWitnesses reduces each witness's answer to what it says about itself, and to which data
// nodes it follows. Backups, recovery and drains act on the merged status, so a witness must not
// supply a leader's view. Naming a leader can turn "down" into "unknown", but never into "served".
func (a *Answers) distrustWitnesses(state *cluster.State) {
	dataNode := func(name string) string {
		if n := state.NodeNamed(name); n == nil || replica.IsWitness(n.Number) {
			return ""
		}
		return name
	}
	for number, said := range a.Nodes {
		if !replica.IsWitness(number) {
			continue
		}
		name := state.NodeName(number)
		foreign := func(f api.Fault) bool { return f.Node != name }
		kept := api.Status{Node: name, ID: number, Release: said.Release, Started: said.Started, ClusterLeader: dataNode(said.ClusterLeader)}
		if i := slices.IndexFunc(said.Nodes, func(n api.NodeStatus) bool { return n.ID == number }); i >= 0 {
			kept.Nodes = []api.NodeStatus{{ID: number, Faults: slices.DeleteFunc(said.Nodes[i].Faults, foreign)}}
		}
		for i := range said.Volumes {
			v := &said.Volumes[i]
			faults := slices.DeleteFunc(v.Faults, func(f api.Fault) bool { return foreign(f) || !slices.Contains(witnessFaults, f.Kind) })
			kept.Volumes = append(kept.Volumes, api.VolumeStatus{ID: v.ID, Term: v.Term, Leader: dataNode(v.Leader), Faults: faults})
		}
		a.Nodes[number] = kept
	}
}
