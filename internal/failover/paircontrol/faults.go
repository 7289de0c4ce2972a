package paircontrol

import (
	"slices"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

// Faults returns the problems that prevent this node from continuing alone, or would prevent it if
// the other node failed.
func (c *Controller) Faults(s *cluster.State) []api.Fault {
	other := s.Partner(c.cfg.Self)
	st := c.status.Load()
	if other == nil {
		return nil
	}
	fault := func(kind api.FaultKind, detail string) []api.Fault {
		return []api.Fault{{Kind: kind, Node: c.cfg.Name, Peer: other.Name, Detail: detail}}
	}
	switch {
	case len(st.Split) > 0:
		return fault(api.FaultPairSplit, "")
	case len(st.Waits) > 0:
		return fault(api.FaultPairWaits, "")
	case !s.IsPair():
		return nil
	case st.Lost && len(st.Behind) > 0:
		return fault(api.FaultPairBehind, subject(s, st.Behind))
	case slices.Contains(st.Alone, cluster.OwnGroup):
		return fault(api.FaultPairAlone, "")
	case st.Lost && st.Problem != "":
		return fault(api.FaultPairStuck, st.Problem)
	case st.FencingFor > 0:
		return []api.Fault{{Kind: api.FaultPairFencing, Node: c.cfg.Name, Peer: other.Name, Detail: s.Node(c.cfg.Self).Fence.Disk(), For: st.FencingFor}}
	case st.Problem != "":
		return fault(api.FaultPairUnready, st.Problem)
	case len(st.Behind) > 0:
		return fault(api.FaultPairUnready, "it has not caught up with "+subject(s, st.Behind))
	}
	return nil
}

// subject describes Raft groups for administrators, as "the cluster" or by volume name.
func subject(s *cluster.State, groups []uint32) string {
	if slices.Contains(groups, cluster.OwnGroup) {
		return "the cluster"
	}
	return "volume " + strings.Join(volumeNames(s, groups), ", ")
}

func volumeNames(s *cluster.State, groups []uint32) []string {
	var names []string
	for _, id := range groups {
		if v := s.VolumeByID(id); v != nil {
			names = append(names, v.Spec.Name)
		}
	}
	return names
}
