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
func witnessFaults(state *cluster.State, witness string, reported []api.Fault, kinds []api.FaultKind) []api.Fault {
	var kept []api.Fault
	for _, fault := range reported {
		allowed := fault.Node == witness && slices.Contains(kinds, fault.Kind)
		validPeer := fault.Peer == "" || state.NodeNamed(fault.Peer) != nil
		if !allowed || !validPeer || len(kept) >= maxWitnessFaults {
			continue
		}

		fault.Setting = witnessText(fault.Setting)
		fault.Detail = witnessText(fault.Detail)
		fault.Corrupt = false // Only replicas with data are rebuilt automatically.
		kept = append(kept, fault)
	}
	return kept
}

// witnessResources returns only the numbers of a witness's resources, or nil if it reported none.
func witnessResources(reported *api.ResourceStatus) *api.ResourceStatus {
	if reported == nil {
		return nil
	}
	return &api.ResourceStatus{CPU: reported.CPU, Memory: reported.Memory, Network: reported.Network}
}

// witnessText shortens text and replaces its control characters.
func witnessText(text string) string {
	printable := func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return '?'
	}
	shortened := fmt.Sprintf("%.*s", maxWitnessRunes, text)
	return strings.Map(printable, shortened)
}

// sanitizeWitnesses strips each witness's response down to information about the witness itself and
// the names of the leaders it follows. Backups, recovery and drains act on the merged status, so a
// witness must not be able to pose as a leader. By naming a leader, a witness can change a volume
// from "down" to "unknown", but never to "served".
func (a *Answers) sanitizeWitnesses(state *cluster.State) {
	dataNode := func(name string) string {
		if node := state.NodeNamed(name); node == nil || durable.IsWitness(node.Number) {
			return ""
		}
		return name
	}

	for number, answer := range a.Nodes {
		if !durable.IsWitness(number) {
			continue
		}

		name := state.NodeName(number)
		kept := api.Status{
			Node:          name,
			ID:            number,
			Release:       witnessText(answer.Release),
			Started:       answer.Started,
			ClusterLeader: dataNode(answer.ClusterLeader),
		}
		if own := nodeByID(&answer, number); own != nil {
			faults := witnessFaults(state, name, own.Faults, witnessNodeFaults)
			kept.Nodes = []api.NodeStatus{{ID: number, Faults: faults, Resources: witnessResources(own.Resources)}}
		}

		for i := range answer.Volumes {
			volume := &answer.Volumes[i]
			faults := witnessFaults(state, name, volume.Faults, witnessVolumeFaults)
			kept.Volumes = append(kept.Volumes, api.VolumeStatus{
				ID:     volume.ID,
				Term:   volume.Term,
				Leader: dataNode(volume.Leader),
				Faults: faults,
			})
		}
		a.Nodes[number] = kept
	}
}
