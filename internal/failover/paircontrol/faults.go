package paircontrol

import (
	"slices"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

// Faults returns the problem that prevents this node from continuing alone, or would prevent it if
// the other node failed. There is at most one fault: the cases are ranked, and the first that
// applies wins. Split and waiting Raft groups are reported even if the cluster is no longer a pair.
func (c *Controller) Faults(state *cluster.State) []api.Fault {
	other := state.Partner(c.cfg.Self)
	status := c.status.Load()
	if other == nil {
		return nil
	}

	fault := func(kind api.FaultKind, detail string) []api.Fault {
		return []api.Fault{{Kind: kind, Node: c.cfg.Name, Peer: other.Name, Detail: detail}}
	}
	// A node that was alone with only some volumes cannot resume them without the cluster's state.
	lacksCluster := state.IsPair() && status.Lost && slices.Contains(status.Behind, cluster.OwnGroup)

	switch {
	case len(status.Split) > 0:
		return fault(api.FaultPairSplit, "")
	case len(status.Waits) > 0 && !lacksCluster:
		return fault(api.FaultPairWaits, "")
	case !state.IsPair():
		return nil
	case status.Lost && len(status.Behind) > 0:
		return fault(api.FaultPairBehind, describeGroups(state, status.Behind))
	case slices.Contains(status.Alone, cluster.OwnGroup):
		return fault(api.FaultPairAlone, "")
	case status.Lost && status.Problem != "":
		return fault(api.FaultPairStuck, status.Problem)
	case status.FencingFor > 0:
		return []api.Fault{
			{
				Kind:   api.FaultPairFencing,
				Node:   c.cfg.Name,
				Peer:   other.Name,
				Detail: state.Node(c.cfg.Self).Fence.Disk(),
				For:    status.FencingFor,
			},
		}
	case status.Problem != "":
		return fault(api.FaultPairUnready, status.Problem)
	case len(status.Stranded) > 0:
		return fault(api.FaultPairUnready, "it cannot tell whether its copy of "+describeGroups(state, status.Stranded)+
			" is current while node "+other.Name+" cannot use its own")
	case len(status.Behind) > 0:
		return fault(api.FaultPairUnready, "it has not caught up with "+describeGroups(state, status.Behind))
	}
	return nil
}

// describeGroups describes Raft groups for administrators, as "the cluster" or by volume name.
func describeGroups(state *cluster.State, groups []uint32) string {
	if slices.Contains(groups, cluster.OwnGroup) {
		return "the cluster"
	}
	return "volume " + strings.Join(volumeNames(state, groups), ", ")
}

func volumeNames(state *cluster.State, groups []uint32) []string {
	var names []string
	for _, id := range groups {
		if volume := state.VolumeByID(id); volume != nil {
			names = append(names, volume.Spec.Name)
		}
	}
	return names
}
