package cluster

import (
	"slices"
	"strings"
)

// hangs reports whether a group that should be running is blocked by hung storage. It is false
// for shared storage: every node mounts that, so resetting one node would not help.
func (g *FailoverGroup) hangs(r *Runners) bool {
	return !g.Shared && !g.Unmanaged && !g.Spec.Stopped && !g.Deleted && slices.Contains(r.node(g.Holder).HungEpochs, g.Epoch)
}

// ResetsHolder reports whether the group's holder must be reset or powered off because the group
// hangs there. A holder that has not acknowledged the group needs answers first, or its watchdog
// would not count.
func (s *State) ResetsHolder(g *FailoverGroup, r *Runners) bool {
	return g.Ending && !g.Found && g.hangs(r) && !s.planHanging(g, r).Stuck
}

// planHanging returns the plan for a group whose storage is hung. It resets the holder only if that
// would help and would harm nothing else.
func (s *State) planHanging(g *FailoverGroup, r *Runners) GroupPlan {
	why := "the group's storage is hung on node " + s.NodeName(g.Holder)
	stays := func(because string) GroupPlan {
		return GroupPlan{Stuck: true, Why: why + ". The node will not be reset because " + because}
	}
	const remedy = ". Repair the storage, or power off the node"
	others := slices.DeleteFunc(s.EligibleNodes(g, r), func(n uint64) bool { return n == g.Holder })
	holder := s.Node(g.Holder)
	needed := r.node(g.Holder).NeededBy
	switch {
	case len(others) == 0:
		return stays("no other node could take over. Repair the storage")
	case slices.ContainsFunc(s.Failover, func(o FailoverGroup) bool { return o.Holder != g.Holder && o.hangs(r) }):
		return stays("storage is also hung on another node. Repair the storage")
	case len(needed) > 0:
		return stays(strings.Join(needed, ", ") + " could not continue without it" + remedy)
	case g.WatchdogTimeout == 0 && (holder == nil || !holder.Fence.PowersOff() || r.FenceProblems[g.Holder] != ""):
		return stays("it has neither a watchdog nor a working fencing device" + remedy)
	}
	why += ", so the node is being reset"
	if g.Ending {
		return GroupPlan{Why: why}
	}
	return GroupPlan{Command: &Command{EndGroup: &EndGroup{Name: g.Spec.Name, Epoch: g.Epoch, Next: others[0], Why: why, Failing: true}}, Why: why}
}
