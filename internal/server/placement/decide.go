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
	// Obsolescence means that the leader's node is behind in the cluster's log.
	Obsolescence
	// Evacuation means that the leader's node is in standby or leaving.
	Evacuation
	// Starvation means that the leader is short of CPU, and another member has much more.
	Starvation
	// Failback means that a preferred node has been eligible to lead for long enough.
	Failback
	// Connectivity means that another member can reach more peers than the leader can.
	Connectivity
	// Requested means that an administrator has asked for a transfer.
	Requested
	// Shutdown means that the leader is about to be closed.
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
	Frozen:       {tolerates: desperate, backoff: afterFault},
	Slow:         {tolerates: lastResort, backoff: afterSuspicion},
	Unreachable:  {tolerates: lastResort, backoff: afterFault},
	Suspect:      {tolerates: overridable, backoff: afterSuspicion},
	Unsound:      {tolerates: lastResort, backoff: noBackoff},
	Rebuild:      {tolerates: lastResort, backoff: noBackoff},
	Publication:  {tolerates: Tolerable, backoff: afterSuspicion},
	Obsolescence: {tolerates: Tolerable, backoff: noBackoff},
	Evacuation:   {tolerates: Tolerable, backoff: noBackoff},
	Starvation:   {tolerates: 0, backoff: afterSuspicion},
	Failback:     {tolerates: 0, backoff: noBackoff},
	Connectivity: {tolerates: 0, backoff: afterSuspicion},
	Requested:    {tolerates: Tolerable, backoff: noBackoff},
	// Exclude successors that would themselves want to step down, because they would transfer
	// leadership back before the process has exited.
	Shutdown: {tolerates: overridable | Lagging | Outdated, backoff: noBackoff},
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
// call history.Observe(facts) first. The rules are listed by priority, and the first one that finds
// a successor and is not in its back-off wins.
func Decide(facts *Facts, history *History) Decision {
	rules := []func(*Facts, *History) Decision{
		stall, network, soundness, publication, obsolescence, evacuation, starvation, failback, connectivity,
	}

	// If no rule moves leadership, the first that has a cause explains why it stays.
	var stay Decision
	for _, consider := range rules {
		decision := consider(facts, history)
		pause := history.pause(facts.Now, decision.Cause)
		movesTooSoon := decision.To != 0 && pause > 0
		if movesTooSoon {
			decision.To = 0
			decision.Why += fmt.Sprintf(", but leadership has moved too often for that reason and stays for another %v",
				pause.Round(time.Second))
		}

		if decision.To != 0 {
			return decision
		}
		if stay.Cause == None && decision.Why != "" {
			stay = decision
		}
	}
	return stay
}

// DecideRequest handles an administrator's request to transfer leadership to a node, or to the best
// node if node is 0. If the request is refused, waitable reports whether it might succeed shortly.
func DecideRequest(facts *Facts, node uint64) (decision Decision, waitable bool) {
	tolerated := policies[Requested].tolerates
	among := facts.Others
	if node != 0 {
		// An administrator who names the node overrides the reasons that rest on its past failures.
		tolerated = overridable

		// A node that Raft has not added yet is taken to be catching up.
		among = []Member{{Node: node, Reasons: CatchingUp}}
		if member := facts.Other(node); member != nil {
			among[0] = *member
		}
	}

	narrowed := *facts
	narrowed.Others = among
	if to := best(narrowed.candidates(tolerated)); to != 0 {
		return Decision{To: to, Cause: Requested, Why: "as requested"}, false
	}

	waitable = len(narrowed.candidates(tolerated|Transient|Outdated)) > 0
	return Decision{Cause: Requested, Why: narrowed.objections(tolerated)}, waitable
}

// BeforeShutdown chooses the successor of a leader that is about to be closed for the reason why.
func BeforeShutdown(facts *Facts, why string) Decision {
	return facts.chooseSuccessor(Shutdown, why)
}

// A stall that looks like overload may still be a fault of the leader. After these times, for the
// causes Frozen and Slow, another member gets its chance even if it seems no better off.
const (
	frozenTimeout = 5 * time.Second
	slowTimeout   = 20 * time.Second
)

// stall moves leadership away from a leader whose requests are stuck. The cause is Frozen if the
// leader answers no requests at all, and Slow if it still answers some.
func stall(facts *Facts, history *History) Decision {
	// Requests also wait for followers, whose pauses the timing allows for.
	noProgress := facts.Stall.NoProgress - facts.Allowance
	oldest := facts.Stall.Oldest - facts.Allowance

	var cause Cause
	switch {
	case noProgress >= serving.NoProgressTimeout:
		cause = Frozen
	case oldest >= serving.OldestTimeout:
		cause = Slow
	default:
		return Decision{}
	}

	why := facts.Stall.String()
	decision := facts.chooseSuccessor(cause, why)
	if decision.To == 0 || noProgress >= frozenTimeout || oldest >= slowTimeout {
		return decision
	}

	narrowed := *facts
	narrowed.Others = slices.DeleteFunc(slices.Clone(facts.Others), func(member Member) bool {
		return whyNoBetter(facts, history, &member) != ""
	})
	if better := narrowed.chooseSuccessor(cause, why); better.To != 0 {
		return better
	}

	doubt := whyNoBetter(facts, history, facts.Other(decision.To))
	return Decision{Cause: cause, Why: why + ", but a failover is unlikely to help: " + doubt}
}

// whyNoBetter explains why requests that are stuck at the leader would probably be stuck at member
// too, or returns "" if nothing suggests that. Clients take their load to the next leader, and add
// their reconnections to it.
func whyNoBetter(facts *Facts, history *History, member *Member) string {
	for _, other := range facts.Others {
		if other.Reasons&Stalled != 0 {
			return "requests were recently stuck on node " + facts.State.NodeName(other.Node) + " too"
		}
	}

	switch {
	case member.Reasons&Starved != 0:
		return facts.describe(member.Node, Starved)
	case member.diskDistrusted:
		return "another disk was recently hung too"
	case facts.Leader.Reasons&Starved != 0:
		// That a follower has CPU to spare proves nothing, because it has no clients.
		return facts.describe(facts.Leader.Node, Starved) + ", and its load would move with the volume"
	case facts.Leader.Applied < history.dueIndex && member.Applied < history.dueIndex:
		return "node " + facts.State.NodeName(member.Node) + " cannot keep up with the requests either"
	}
	return ""
}

// network moves leadership to a member that clients can reach better than the leader.
func network(facts *Facts, _ *History) Decision {
	if facts.Network == nil {
		return Decision{}
	}

	others := make([]reach.Member, len(facts.Others))
	for i, member := range facts.Others {
		eligible := member.Reasons.within(policies[Unreachable].tolerates)
		others[i] = reach.Member{
			Node:     member.Node,
			Eligible: eligible,
			Partial:  member.missesNetwork,
			Known:    member.View != nil,
		}
		if member.View != nil {
			others[i].View = *member.View
		}
	}

	nodes, why := reach.Compare(&facts.Network.Leader, others)
	if why == reach.Stay {
		return Decision{}
	}

	leaderName := facts.State.NodeName(facts.Leader.Node)
	decision := Decision{
		Cause: Unreachable,
		Why:   facts.Network.Describe(why, leaderName, facts.Volume.Spec.MountAddr()),
	}
	if why == reach.BrokenPath || why == reach.Blocked {
		// The clients' behavior is the only evidence for these.
		decision.Cause = Suspect
	}

	// Once it has stepped down, this node cannot tell whether such a fault has cleared, so it asks
	// not to be chosen for a while. A lack of CPU has the same symptoms, but its end can be seen.
	hiddenFault := decision.Cause == Suspect || why == reach.CutOff || why == reach.Unresponsive
	decision.shun = hiddenFault && facts.Leader.Reasons&Starved == 0

	tolerated := policies[decision.Cause].tolerates
	var reached []Member // the best-connected members come first
	for _, node := range nodes {
		if member := facts.Other(node); member.Reasons.within(tolerated) {
			reached = append(reached, *member)
		}
	}
	decision.To = best(reached)
	if decision.To == 0 {
		decision.Why += ", but no other node is able to lead: " + facts.objections(tolerated)
	}
	return decision
}

// soundness moves leadership away from a replica that is damaged, incomplete or about to be
// rebuilt. If several of these apply, the first in that order is given as the reason.
func soundness(facts *Facts, _ *History) Decision {
	reasons := facts.Leader.Reasons
	switch {
	case reasons&Damaged != 0:
		return facts.chooseSuccessor(Unsound, facts.describe(facts.Leader.Node, Damaged))
	case reasons&Incomplete != 0 && len(facts.candidates(lastResort)) > 0:
		// An incomplete replica can still serve, because it fetches what clients read.
		return facts.chooseSuccessor(Unsound, facts.describe(facts.Leader.Node, Incomplete))
	case reasons&Rebuilding != 0:
		return facts.chooseSuccessor(Rebuild, facts.describe(facts.Leader.Node, Rebuilding))
	}
	return Decision{}
}

// publication moves leadership away from a leader that cannot publish the volume's address.
func publication(facts *Facts, _ *History) Decision {
	if facts.Leader.Reasons&Unpublished != 0 {
		return facts.chooseSuccessor(Publication, facts.describe(facts.Leader.Node, Unpublished))
	}
	return Decision{}
}

// obsolescence moves leadership away from a node that does not learn of changes to the settings.
func obsolescence(facts *Facts, _ *History) Decision {
	if facts.Leader.Reasons&Outdated != 0 {
		return facts.chooseSuccessor(Obsolescence, facts.describe(facts.Leader.Node, Outdated))
	}
	return Decision{}
}

// evacuation moves leadership away from a node that is in standby or leaving.
func evacuation(facts *Facts, _ *History) Decision {
	if reasons := facts.Leader.Reasons & (Standby | Leaving); reasons != 0 {
		return facts.chooseSuccessor(Evacuation, facts.describe(facts.Leader.Node, reasons))
	}
	return Decision{}
}

// starvationDelay is how long a leader must be starved beside a better member before it hands over.
// It covers two measurements of the CPUs, and the burst of work that follows a failover.
const starvationDelay = 10 * time.Second

// starvation moves leadership away from a leader that alone is short of CPU.
func starvation(facts *Facts, history *History) Decision {
	if history.starvedSince.IsZero() || facts.Now.Sub(history.starvedSince) < starvationDelay {
		return Decision{}
	}

	for _, member := range facts.Others {
		eligibleSince := history.eligibleSince[member.Node]
		if facts.hasMoreCPU(member) && facts.Now.Sub(eligibleSince) >= starvationDelay {
			why := facts.describe(facts.Leader.Node, Starved) + ", and node " + facts.State.NodeName(member.Node) +
				" has CPU to spare"
			return Decision{To: member.Node, Cause: Starvation, Why: why}
		}
	}
	return Decision{}
}

// failback moves leadership back to a preferred node, using the same rule as failover groups.
func failback(facts *Facts, history *History) Decision {
	observation := cluster.Observation{
		Leader:        facts.Leader.Node,
		EligibleSince: history.eligibleSince,
		Now:           facts.Now,
		PeerCount:     map[uint64]int{facts.Leader.Node: facts.Leader.Links},
	}
	for _, member := range facts.candidates(policies[Failback].tolerates) {
		observation.Eligible = append(observation.Eligible, member.Node)
		if member.Links > unknownLinks {
			observation.PeerCount[member.Node] = member.Links
		}
	}

	placed := facts.State.Place(facts.Volume.Resource(), observation)
	if placed.Leader == 0 {
		return Decision{Why: placed.Why}
	}
	return Decision{To: placed.Leader, Cause: Failback, Why: placed.Why}
}

// connectivity moves leadership to the member that reaches the most peers, once the leader has been
// worse connected than another member for linkDelay.
func connectivity(facts *Facts, history *History) Decision {
	var better []Member
	for _, member := range facts.Others {
		if facts.betterConnected(member) {
			better = append(better, member)
		}
	}
	if len(better) == 0 || facts.Now.Sub(history.outlinkedSince) < linkDelay+facts.Allowance {
		return Decision{}
	}

	to := slices.MaxFunc(better, func(a, b Member) int { return cmp.Compare(a.Links, b.Links) })
	why := fmt.Sprintf("node %s has connections to %d of the other nodes, and node %s to %d",
		facts.State.NodeName(to.Node), to.Links, facts.State.NodeName(facts.Leader.Node), facts.Leader.Links)
	return Decision{To: to.Node, Cause: Connectivity, Why: why}
}

// chooseSuccessor chooses a successor for a leader that must step down for the given cause. why
// describes the cause for people. If no member qualifies, the decision's To is 0, and its Why also
// lists the objections to each member.
func (f *Facts) chooseSuccessor(cause Cause, why string) Decision {
	tolerated := policies[cause].tolerates
	candidates := f.candidates(tolerated)
	if cause == Frozen || cause == Slow {
		// Prefer the members with the longest logs. The leader steps down without sending the
		// entries that the successor is missing, and Raft elects only a member whose log is at
		// least as up to date as a majority's.
		slices.SortStableFunc(candidates, func(a, b Member) int { return cmp.Compare(b.Match, a.Match) })
	}

	decision := Decision{To: best(candidates), Cause: cause, Why: why}
	if decision.To == 0 {
		decision.Why += ", but no other node is able to lead: " + f.objections(tolerated)
	}
	return decision
}

// best returns the node of the member with the mildest reasons, or 0 if members is empty. The first
// member wins a tie.
func best(members []Member) uint64 {
	if len(members) == 0 {
		return 0
	}
	bySeverity := func(a, b Member) int { return cmp.Compare(a.Reasons.severity(), b.Reasons.severity()) }
	return slices.MinFunc(members, bySeverity).Node
}

// objections explains why the other data members are not candidates. It leaves out the tolerated
// reasons, which do not disqualify a member.
func (f *Facts) objections(tolerated Reasons) string {
	var texts []string
	for _, member := range f.Others {
		reasons := member.Reasons &^ tolerated
		if reasons == 0 || reasons == Witness {
			continue
		}

		text := f.describe(member.Node, reasons)
		name := f.State.NodeName(member.Node)
		switch {
		case reasons&Standby != 0:
			text += " (`holdfast unstandby " + name + "` ends standby)"
		case reasons.within(overridable):
			text += " (`holdfast move " + f.Volume.Spec.Name + " --to " + name + "` overrides this)"
		}
		texts = append(texts, text)
	}
	return cmp.Or(strings.Join(texts, "; "), "no other node holds a copy")
}

func (f *Facts) describe(node uint64, reasons Reasons) string {
	return reasons.Describe(f.State.NodeName(node), f.Volume.Spec.Mounts()[0])
}
