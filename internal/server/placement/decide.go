package placement

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/network/reach"
	"holdfast/internal/nfs/serving"
)

// Cause is a reason to move leadership.
type Cause uint8

// The values of Cause. Decide considers those up to Connectivity, in this order.
const (
	// None means that the leader has no cause to transfer leadership.
	None Cause = iota
	// Frozen means that the leader is not answering any request.
	Frozen
	// Slow means that one request is stuck at the leader while others are answered.
	Slow
	// Unreachable means that the leader has lost the client network or its port.
	Unreachable
	// Suspect means that clients appear unable to reach the leader, but their behavior is the only
	// evidence.
	Suspect
	// Unsound means that the leader's replica is damaged.
	Unsound
	// Rebuild means that the leader's replica is about to be discarded and rebuilt.
	Rebuild
	// Publication means that the leader cannot publish the volume's address.
	Publication
	// Evacuation means that the leader's node is in standby or leaving.
	Evacuation
	// Failback means that a preferred node has been eligible to lead for long enough.
	Failback
	// Connectivity means that another member can reach more peers than the leader can.
	Connectivity
	// Requested means that an administrator has asked for a transfer.
	Requested
	// Shutdown means that the leader's process is about to exit.
	Shutdown

	causes
)

// policies defines, for each cause, the Reasons that are acceptable in a successor and the back-off
// to apply. Some causes need no back-off, because they never move leadership to a member with the
// same problem and so cannot recur automatically.
var policies = [causes]struct {
	tolerates Reasons
	backoff   backoffKind
}{
	Frozen:       {desperate, afterFault},
	Slow:         {lastResort, afterSuspicion},
	Unreachable:  {lastResort, afterFault},
	Suspect:      {overridable, afterSuspicion},
	Unsound:      {lastResort, never},
	Rebuild:      {lastResort, never},
	Publication:  {Minor, afterSuspicion},
	Evacuation:   {Minor, never},
	Failback:     {0, never},
	Connectivity: {0, afterSuspicion},
	Requested:    {Minor, never},
	// Exclude successors that would themselves want to step down, because they would transfer
	// leadership back before the process has exited.
	Shutdown: {overridable | Lagging, never},
}

// Decision describes whether and where leadership should move.
type Decision struct {
	// To is the node that should lead; 0 if the leader stays.
	To uint64
	// Cause is why leadership moves. If To is 0, it is why leadership would move if it could.
	Cause Cause
	// Why is the human-readable explanation.
	Why string

	// shun is set if the leader will be unable to detect when the cause has cleared.
	shun bool
}

// Urgent reports whether the leader is failing its clients, in which case the transfer must not
// wait for any action from them.
func (d Decision) Urgent() bool { return d.Cause >= Frozen && d.Cause <= Unsound }

// linkDelay is how long another member must be better connected than the leader before it takes
// over, so that a reconnect does not cause a transfer.
const linkDelay = 3 * time.Second

// Decide determines whether the leader should transfer leadership automatically. The caller must
// call h.Observe(f) first.
func Decide(f *Facts, h *History) Decision {
	var stay Decision
	for _, consider := range []func(*Facts, *History) Decision{stall, network, soundness, publication, evacuation, failback, connectivity} {
		d := consider(f, h)
		if pause := h.pause(f.Now, d.Cause); d.To != 0 && pause > 0 {
			d.To = 0
			d.Why += fmt.Sprintf(", but leadership has moved too often for that reason and stays for another %v", pause.Round(time.Second))
		}
		if d.To != 0 {
			return d
		}
		if stay.Cause == None && d.Why != "" {
			stay = d
		}
	}
	return stay
}

// Request handles an administrator's request to transfer leadership to a node, or to the best node
// if node is 0. If the request is refused, waitable reports whether it might succeed shortly.
func Request(f *Facts, node uint64) (d Decision, waitable bool) {
	tolerated := policies[Requested].tolerates
	among := f.Others
	if node != 0 {
		tolerated = overridable
		among = []Member{{Node: node, Reasons: CatchingUp}} // assumed if Raft has not added the node yet
		if m := f.Other(node); m != nil {
			among[0] = *m
		}
	}
	only := *f
	only.Others = among
	if to := best(only.candidates(tolerated)); to != 0 {
		return Decision{To: to, Cause: Requested, Why: "as requested"}, false
	}
	return Decision{Cause: Requested, Why: only.objections(tolerated)}, len(only.candidates(tolerated|Transient)) > 0
}

// BeforeShutdown chooses the successor of a leader whose process is about to exit.
func BeforeShutdown(f *Facts) Decision {
	return f.chooseSuccessor(Shutdown, "node "+f.State.NodeName(f.Leader.Node)+" is stopping")
}

func stall(f *Facts, _ *History) Decision {
	switch {
	case f.Stall.StalledFor() == 0:
		return Decision{}
	case f.Stall.NoProgress >= serving.NoProgressTimeout:
		return f.chooseSuccessor(Frozen, f.Stall.String())
	}
	return f.chooseSuccessor(Slow, f.Stall.String())
}

func network(f *Facts, _ *History) Decision {
	if f.Network == nil {
		return Decision{}
	}
	others := make([]reach.Member, len(f.Others))
	for i, m := range f.Others {
		others[i] = reach.Member{Node: m.Node, Eligible: m.Reasons&^policies[Unreachable].tolerates == 0, Partial: m.partial, Known: m.View != nil}
		if m.View != nil {
			others[i].View = *m.View
		}
	}
	nodes, why := reach.Compare(&f.Network.Leader, others)
	if why == reach.Stay {
		return Decision{}
	}
	d := Decision{Cause: Unreachable, Why: f.Network.Describe(why, f.State.NodeName(f.Leader.Node), f.Volume.Spec.MountAddr())}
	if why == reach.BrokenPath || why == reach.Blocked {
		d.Cause = Suspect
	}
	d.shun = d.Cause == Suspect || why == reach.CutOff || why == reach.Unresponsive
	var reached []Member // the best-connected members come first
	for _, node := range nodes {
		if m := f.Other(node); m.Reasons&^policies[d.Cause].tolerates == 0 {
			reached = append(reached, *m)
		}
	}
	d.To = best(reached)
	if d.To == 0 {
		d.Why += ", but no other node is able to lead: " + f.objections(policies[d.Cause].tolerates)
	}
	return d
}

func soundness(f *Facts, _ *History) Decision {
	switch r := f.Leader.Reasons; {
	case r&Damaged != 0:
		return f.chooseSuccessor(Unsound, f.describe(f.Leader.Node, Damaged))
	case r&Incomplete != 0 && len(f.candidates(lastResort)) > 0:
		return f.chooseSuccessor(Unsound, f.describe(f.Leader.Node, Incomplete))
	case r&Rebuilding != 0:
		return f.chooseSuccessor(Rebuild, f.describe(f.Leader.Node, Rebuilding))
	}
	return Decision{}
}

func publication(f *Facts, _ *History) Decision {
	if f.Leader.Reasons&Unpublished != 0 {
		return f.chooseSuccessor(Publication, f.describe(f.Leader.Node, Unpublished))
	}
	return Decision{}
}

func evacuation(f *Facts, _ *History) Decision {
	if r := f.Leader.Reasons & (Standby | Leaving); r != 0 {
		return f.chooseSuccessor(Evacuation, f.describe(f.Leader.Node, r))
	}
	return Decision{}
}

// failback moves leadership back to a preferred node, using the same rule as failover groups.
func failback(f *Facts, h *History) Decision {
	o := cluster.Observation{Leader: f.Leader.Node, EligibleSince: h.eligibleSince, Now: f.Now, PeerCount: map[uint64]int{f.Leader.Node: f.Leader.Links}}
	for _, m := range f.candidates(policies[Failback].tolerates) {
		o.Eligible = append(o.Eligible, m.Node)
		if m.Links >= 0 {
			o.PeerCount[m.Node] = m.Links
		}
	}
	p := f.State.Place(f.Volume.Resource(), o)
	if p.Leader == 0 {
		return Decision{Why: p.Why}
	}
	return Decision{To: p.Leader, Cause: Failback, Why: p.Why}
}

func connectivity(f *Facts, h *History) Decision {
	better := slices.DeleteFunc(slices.Clone(f.Others), func(m Member) bool { return !f.betterConnected(m) })
	if len(better) == 0 || f.Now.Sub(h.outlinkedSince) < linkDelay {
		return Decision{}
	}
	to := slices.MaxFunc(better, func(a, b Member) int { return cmp.Compare(a.Links, b.Links) })
	return Decision{To: to.Node, Cause: Connectivity, Why: fmt.Sprintf("node %s has connections to %d of the other nodes, and node %s to %d",
		f.State.NodeName(to.Node), to.Links, f.State.NodeName(f.Leader.Node), f.Leader.Links)}
}

// chooseSuccessor chooses a successor for a leader that must step down for the given cause.
func (f *Facts) chooseSuccessor(cause Cause, why string) Decision {
	tolerated := policies[cause].tolerates
	candidates := f.candidates(tolerated)
	if cause == Frozen || cause == Slow {
		// Prefer the members with the longest logs. The leader steps down without sending the
		// entries that the successor is missing, and Raft elects only a member whose log is at
		// least as up to date as a majority's.
		slices.SortStableFunc(candidates, func(a, b Member) int { return cmp.Compare(b.Match, a.Match) })
	}
	d := Decision{To: best(candidates), Cause: cause, Why: why}
	if d.To == 0 {
		d.Why += ", but no other node is able to lead: " + f.objections(tolerated)
	}
	return d
}

// best returns the node of the member with the mildest reasons, or 0 if members is empty. The first
// member wins a tie.
func best(members []Member) uint64 {
	if len(members) == 0 {
		return 0
	}
	return slices.MinFunc(members, func(a, b Member) int { return cmp.Compare(a.Reasons, b.Reasons) }).Node
}

// objections explains why the other data members are not candidates.
func (f *Facts) objections(tolerated Reasons) string {
	var texts []string
	for _, m := range f.Others {
		r := m.Reasons &^ tolerated
		if r == 0 || r == Witness {
			continue
		}
		text := f.describe(m.Node, r)
		name := f.State.NodeName(m.Node)
		switch {
		case r&Standby != 0:
			text += " (`holdfast unstandby " + name + "` ends standby)"
		case r&^overridable == 0:
			text += " (`holdfast move " + f.Volume.Spec.Name + " --to " + name + "` overrides this)"
		}
		texts = append(texts, text)
	}
	return cmp.Or(strings.Join(texts, "; "), "no other node holds a copy")
}

func (f *Facts) describe(node uint64, r Reasons) string {
	return r.Describe(f.State.NodeName(node), f.Volume.Spec.Mounts()[0])
}
