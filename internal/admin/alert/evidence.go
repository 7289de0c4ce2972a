package alert

import (
	"slices"

	"holdfast/client/api"
)

// This file decides when an alert may name a command that gives up a node, a copy or data. A
// missing answer is no evidence: the node may be slow or restarting, and an election may be under
// way. TestDestructiveAdvice holds each such command against those look-alikes.

// isGone reports whether there is evidence that the named node is lost.
func (s *view) isGone(name string) bool {
	node := s.NodeNamed(name)
	return node != nil && node.Gone()
}

// allGone reports whether there is evidence that all the named nodes are lost. An empty list is no
// evidence of a loss.
func (s *view) allGone(names []string) bool {
	for _, name := range names {
		if !s.isGone(name) {
			return false
		}
	}
	return len(names) > 0
}

// othersGone reports whether there is evidence that only the queried node is left.
func (s *view) othersGone() bool {
	silent := s.nodesIn(api.NodeSilent)
	return len(silent) == len(s.Nodes)-1 && s.allGone(silent)
}

// remedyUnlessRunning returns ifOff, which assumes that the named node is off. If the node is
// known to be running, it returns other advice instead.
func (s *view) remedyUnlessRunning(name string, ifOff remedy) remedy {
	if node := s.NodeNamed(name); node != nil && node.Connected {
		return slowNodesRemedy([]string{name})
	}
	return ifOff
}

// slowNodesRemedy returns the remedy for nodes that are connected, but do not respond in time.
func slowNodesRemedy(names []string) remedy {
	return join(
		checkLoad("Check the CPU, memory", names...),
		checkNetworkOfEach(" and network of "+nodesText(names), names),
		prose(plural(names, ", which is still connected, and restart it if it hangs", ", which are still connected")),
	)
}

// mayBeDown reports whether there is no sign that the named node is running.
func (s *view) mayBeDown(name string) bool {
	node := s.NodeNamed(name)
	return node == nil || (!node.Responds() && !node.Connected)
}

// possiblyDown lists those of the named nodes that may be down.
func (s *view) possiblyDown(names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !s.mayBeDown(name) })
}

// startRemedy returns the remedy for silent nodes. It advises starting only those that may be down.
func (s *view) startRemedy(silent []string) remedy {
	down := s.possiblyDown(silent)
	if len(down) == 0 {
		return slowNodesRemedy(silent)
	}
	return start("Start "+nodesText(down), down...)
}

// startOrRecoverRemedy returns the remedy for a cluster that cannot continue without the silent
// nodes.
func (s *view) startOrRecoverRemedy(silent []string) remedy {
	startThem := s.startRemedy(silent)
	if slices.ContainsFunc(silent, func(name string) bool { return !s.mayBeDown(name) }) {
		return startThem
	}
	if s.allGone(silent) {
		return join(
			startThem,
			run(", or run ", holdfast("recover")).when(api.IfLost),
			prose(" if the loss is permanent"),
		)
	}
	return join(
		startThem,
		checkLoad(", or check "+plural(silent, "its", "their")+" load", silent...),
		checkNetworkOfEach(" and network", silent),
	)
}

// majorityLost reports whether there is evidence that the remaining members of an unserved volume
// cannot elect a leader. Missing files are no such evidence, because their disk may only be
// unmounted.
func (s *view) majorityLost(volume *api.VolumeStatus) bool {
	electing := volume.UnservedFor > 0 && volume.UnservedFor < takeoverGrace+s.ElectionSlack
	if electing {
		return false
	}

	// A replica counts as lost if its node is gone, or it is corrupt or may lack acknowledged data.
	incomplete := slices.Concat(nodesWithFault(volume, api.FaultRolledBack), nodesWithFault(volume, api.FaultPowerLost))
	isLost := func(name string) bool {
		damage := volume.FaultAt(api.FaultDamaged, name)
		corrupt := damage != nil && damage.Corrupt
		return s.isGone(name) || slices.Contains(incomplete, name) || corrupt
	}

	for _, name := range volume.ReplicaNodes() {
		if node := s.NodeNamed(name); node != nil && !node.Responds() && !isLost(name) {
			// The node may be about to return with the latest data.
			return false
		}
	}

	// A volume that waits for the only node with its latest data depends on that node alone.
	if awaited := awaitedDataNode(s, volume); awaited != nil {
		return awaited.Gone()
	}

	// Once half of the voters are lost, the rest are no majority.
	halfLost := func(voters []string) bool {
		left := slices.DeleteFunc(slices.Clone(voters), isLost)
		return len(voters) > 0 && 2*len(left) <= len(voters)
	}
	if len(volume.Voting.Voters) == 0 {
		return halfLost(volume.Members)
	}
	return halfLost(volume.Voting.Voters) || halfLost(volume.Voting.Outgoing)
}

// isReceiving reports whether a node is being sent a full copy of a volume.
func isReceiving(volume *api.VolumeStatus, node string) bool {
	return slices.ContainsFunc(volume.Replicas, func(replica api.ReplicaStatus) bool {
		return replica.Node == node && replica.Active && replica.FullCopy
	})
}
