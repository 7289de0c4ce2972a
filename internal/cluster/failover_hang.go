package cluster

import (
	"slices"
	"strings"
)

// hangs reports whether a group that should be running is blocked by hung storage. It is false
// for shared storage: every node mounts that, so resetting one node would not help.
func (g *FailoverGroup) hangs(runners *Runners) bool {
	shouldRun := !g.Unmanaged && !g.Spec.Stopped && !g.Deleted
	return shouldRun && !g.Shared && slices.Contains(runners.node(g.Holder).HungEpochs, g.Epoch)
}

// MustResetHolder reports whether the group's holder must be reset or powered off because the group
// hangs there. The caller brings that about by no longer renewing the holder's lease. The result is
// false until the holder has acknowledged its assignment (see FailoverGroup.Found), because only
// then does Expiry rely on the holder's watchdog.
func (s *State) MustResetHolder(group *FailoverGroup, runners *Runners) bool {
	if !group.Ending || group.Found {
		return false
	}
	return group.hangs(runners) && !s.planHanging(group, runners).Stuck
}

// planHanging returns the plan for a group whose storage is hung. It resets the holder only if that
// would help and would harm nothing else.
func (s *State) planHanging(group *FailoverGroup, runners *Runners) GroupPlan {
	why := "the group's storage is hung on node " + s.NodeName(group.Holder)
	stays := func(reason string) GroupPlan {
		return GroupPlan{Stuck: true, Why: why + ". The node will not be reset because " + reason}
	}
	const remedy = ". Repair the storage, or power off the node"

	others := slices.DeleteFunc(s.EligibleNodes(group, runners), func(n uint64) bool { return n == group.Holder })
	holder := s.Node(group.Holder)
	canPowerOff := holder != nil && holder.Fence.PowersOff() && runners.FenceProblems[group.Holder] == ""
	hangsElsewhere := func(other FailoverGroup) bool { return other.Holder != group.Holder && other.hangs(runners) }
	neededBy := runners.node(group.Holder).NeededBy
	switch {
	case len(others) == 0:
		return stays("no other node could take over. Repair the storage")
	case slices.ContainsFunc(s.Failover, hangsElsewhere):
		return stays("storage is also hung on another node. Repair the storage")
	case len(neededBy) > 0:
		return stays(strings.Join(neededBy, ", ") + " could not continue without it" + remedy)
	case group.WatchdogTimeout == 0 && !canPowerOff:
		return stays("it has neither a watchdog nor a working fencing device" + remedy)
	}

	why += ", so the node is being reset"
	if group.Ending {
		return GroupPlan{Why: why}
	}
	end := &EndGroup{Name: group.Spec.Name, Epoch: group.Epoch, Next: others[0], Why: why, Failing: true}
	return GroupPlan{Command: &Command{EndGroup: end}, Why: why}
}
