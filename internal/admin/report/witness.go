package report

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
)

// These are the kinds of fault that a witness may report for its machine and for its volume
// replicas.
var (
	witnessNodeFaults = []api.FaultKind{
		api.FaultLossy, api.FaultLargeLost, api.FaultNoLink, api.FaultForeign,
		api.FaultDiskHangs, api.FaultDiskFull, api.FaultDiskSlow, api.FaultExhausted, api.FaultCrowded,
		api.FaultNotInEffect, api.FaultShutOut, api.FaultRolledBack, api.FaultAhead, api.FaultFilesGone,
	}
	witnessVolumeFaults = []api.FaultKind{api.FaultFilesGone, api.FaultDamaged, api.FaultRolledBack, api.FaultNoSpace}
)

// Text from a witness ends up in alerts, on terminals and in the replicated events, so its size is
// limited.
const (
	maxWitnessFaults = 2 * cluster.MaxNodes
	maxWitnessRunes  = 300
)

// witnessFaults returns the faults that concern the witness itself and have one of the given kinds.
func witnessFaults(state *cluster.State, witness string, said []api.Fault, kinds []api.FaultKind) []api.Fault {
	var kept []api.Fault
	for _, f := range said {
		if f.Node == witness && slices.Contains(kinds, f.Kind) && (f.Peer == "" || state.NodeNamed(f.Peer) != nil) && len(kept) < maxWitnessFaults {
			f.Setting, f.Detail = witnessText(f.Setting), witnessText(f.Detail)
			f.Corrupt = false // only replicas with data are rebuilt automatically
			kept = append(kept, f)
		}
	}
	return kept
}

// witnessText shortens text and replaces its control characters.
func witnessText(text string) string {
	printable := func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return '?'
	}
	return strings.Map(printable, fmt.Sprintf("%.*s", maxWitnessRunes, text))
}

// sanitizeWitnesses strips each witness's response down to information about the witness itself and
// the names of the leaders it follows. Backups, recovery and drains act on the merged status, so a
// witness must not be able to pose as a leader. By naming a leader, a witness can change a volume
// from "down" to "unknown", but never to "served".
func (a *Answers) sanitizeWitnesses(state *cluster.State) {
	dataNode := func(name string) string {
		if n := state.NodeNamed(name); n == nil || durable.IsWitness(n.Number) {
			return ""
		}
		return name
	}
	for number, said := range a.Nodes {
		if !durable.IsWitness(number) {
			continue
		}
		name := state.NodeName(number)
		kept := api.Status{Node: name, ID: number, Release: witnessText(said.Release), Started: said.Started, ClusterLeader: dataNode(said.ClusterLeader)}
		if i := slices.IndexFunc(said.Nodes, func(n api.NodeStatus) bool { return n.ID == number }); i >= 0 {
			kept.Nodes = []api.NodeStatus{{ID: number, Faults: witnessFaults(state, name, said.Nodes[i].Faults, witnessNodeFaults)}}
		}
		for i := range said.Volumes {
			v := &said.Volumes[i]
			faults := witnessFaults(state, name, v.Faults, witnessVolumeFaults)
			kept.Volumes = append(kept.Volumes, api.VolumeStatus{ID: v.ID, Term: v.Term, Leader: dataNode(v.Leader), Faults: faults})
		}
		a.Nodes[number] = kept
	}
}
