package cluster

import (
	"slices"
	"strings"
)

// hangs reports whether a group that should run is held up by its storage. A reset does not help
// with storage that all machines have mounted.
func (g *FailoverGroup) hangs(r *Runners) bool {
	return !g.Shared && !g.Spec.Stopped && !g.Deleted && slices.Contains(r.node(g.Holder).Hanging, g.Epoch)
}

// ResetsHolder reports whether the machine that has a group is to be reset or turned off, as the
// group hangs there.
func (s *State) ResetsHolder(g *FailoverGroup, r *Runners) bool {
	return g.Ending && g.hangs(r) && !s.planHanging(g, r).Stuck
}

// planHanging gives up a machine for a group that hangs there, if that helps and harms nothing
// else.
func (s *State) planHanging(g *FailoverGroup, r *Runners) GroupPlan {
	why := "its storage hangs on node " + s.NodeName(g.Holder)
	stays := func(because string) GroupPlan {
		return GroupPlan{Stuck: true, Why: why + ", which is not reset, as " + because}
	}
	const cure = ". Mend the storage, or turn that machine off"
	others := slices.DeleteFunc(s.AbleFor(g, r), func(n uint64) bool { return n == g.Holder })
	holder, needed := s.Node(g.Holder), r.node(g.Holder).Needed
	switch {
	case len(others) == 0:
		return stays("no other node could take over. Mend the storage")
	case slices.ContainsFunc(s.Failover, func(o FailoverGroup) bool { return o.Holder != g.Holder && o.hangs(r) }):
		return stays("storage hangs on another node, too. Mend the storage")
	case len(needed) > 0:
		return stays(strings.Join(needed, ", ") + " could not go on without it" + cure)
	case g.Reset == 0 && (holder == nil || !holder.Fence.TurnsOff() || r.Unfenced[g.Holder] != ""):
		return stays("it has no watchdog, and no fencing device that works" + cure)
	}
	why += ", so that machine is reset"
	if g.Ending {
		return GroupPlan{Why: why}
	}
	return GroupPlan{Command: &Command{EndGroup: &EndGroup{Name: g.Spec.Name, Epoch: g.Epoch, Next: others[0], Why: why}}, Why: why}
}
