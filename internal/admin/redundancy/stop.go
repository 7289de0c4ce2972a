package redundancy

import (
	"cmp"
	"slices"
	"strings"

	"holdfast/client/api"
)

// MayStop answers whether a volume would still be served if a node were stopped. It assumes that
// the nodes in away are stopped too.
func MayStop(status *api.Status, volume *api.VolumeStatus, node string, away []string) Answer {
	if answer := MayHandOver(status, volume, node); !answer.Yes {
		return answer
	}

	others := countOthers(status, volume, node, away)
	majority := others.majority()
	if status.Quorum.Pair {
		// A node of a pair releases its vote when it is stopped, so the other is a majority by
		// itself.
		majority = 1
	}
	if !others.nodeVotes || others.present >= majority {
		return yes
	}
	return no("%s", cmp.Or(others.whyAbsent, "the other copies are no majority"))
}

// MayRestart answers whether a node may close its copy of a volume and open it again at once. That
// is so if the other voters are a majority, or if waiting would bring none of them back.
func MayRestart(status *api.Status, volume *api.VolumeStatus, node string) Answer {
	if len(volume.Replicas) == 0 {
		// Another copy may be restarting at this moment. But copies that lack space may never elect
		// a leader until they have moved.
		if anyLacksSpace(status, volume) {
			return yes
		}
		return no("the volume has no leader")
	}

	// In a pair, the node keeps running, and so does not release its vote.
	others := countOthers(status, volume, node, nil /* away */)
	if !others.nodeVotes || others.present >= others.majority() || others.whyAwaited == "" {
		return yes
	}
	return no("%s", others.whyAwaited)
}

// tally is the count of a volume's voters other than one node.
type tally struct {
	nodeVotes       bool // that node is a voter too
	present, absent int
	whyAbsent       string // of the first one that is absent
	whyAwaited      string // of the first one that is absent although its disk has space
}

// majority returns the number of votes that the volume needs, if the node is a voter.
func (t tally) majority() int {
	voters := t.present + t.absent + 1
	return voters/2 + 1
}

// countOthers counts the voters that would remain without a node and those in away.
func countOthers(status *api.Status, volume *api.VolumeStatus, node string, away []string) tally {
	var others tally
	for i := range volume.Replicas {
		replica := &volume.Replicas[i]
		if replica.Learner {
			continue
		}
		if replica.Node == node {
			others.nodeVotes = true
			continue
		}

		answer := remains(status, volume, replica, away)
		if answer.Yes {
			others.present++
			continue
		}

		others.absent++
		others.whyAbsent = cmp.Or(others.whyAbsent, answer.Why)
		if !lacksSpace(volume, replica) {
			others.whyAwaited = cmp.Or(others.whyAwaited, answer.Why)
		}
	}
	return others
}

// remains answers whether a voter can be relied on to keep voting.
func remains(status *api.Status, volume *api.VolumeStatus, replica *api.ReplicaStatus, away []string) Answer {
	// Writes that wait for space look like a hang.
	hangs := hasReason(replica, api.ReasonDiskHangs) && !lacksSpace(volume, replica)

	switch {
	case slices.Contains(away, replica.Node):
		return no("node %s may be stopped too", replica.Node)
	case Unconfirmed(status, replica.Node):
		return no("node %s is not responding", replica.Node)
	case hangs:
		// The copy stays in sync for as long as its log is written, but that cannot last.
		return no("the disk of node %s is hung", replica.Node)
	default:
		return Counts(replica, ForMajority)
	}
}

// lacksSpace reports whether a running node says that the disk of its copy is full.
func lacksSpace(volume *api.VolumeStatus, replica *api.ReplicaStatus) bool {
	toldLeader := replica.Active && hasReason(replica, api.ReasonFullDisk)
	return toldLeader || volume.FaultAt(api.FaultNoSpace, replica.Node) != nil
}

// anyLacksSpace reports whether a member of a volume without a leader says that a disk is full.
func anyLacksSpace(status *api.Status, volume *api.VolumeStatus) bool {
	faults := slices.Clone(volume.Faults)
	for _, node := range status.Nodes {
		if slices.Contains(volume.Members, node.Name) {
			faults = append(faults, node.Faults...)
		}
	}
	return slices.ContainsFunc(faults, func(fault api.Fault) bool {
		return fault.Kind == api.FaultNoSpace || fault.Kind == api.FaultDiskFull
	})
}

func hasReason(replica *api.ReplicaStatus, code string) bool {
	return slices.ContainsFunc(replica.Reasons, func(reason api.Reason) bool { return reason.Code == code })
}

// MayHandOver answers whether a node could stop leading a volume, because another one would take
// over in a planned transfer, or because it does not lead.
func MayHandOver(status *api.Status, volume *api.VolumeStatus, node string) Answer {
	// Standby is checked separately, because the leader may not know about it yet.
	isSuccessor := func(replica api.ReplicaStatus) bool {
		return Counts(&replica, ForTakeover).Yes && !InStandbyOrLeaving(status, replica.Node)
	}
	if volume.Leader != node || slices.ContainsFunc(volume.Replicas, isSuccessor) {
		return yes
	}
	return no("%s", cmp.Or(Objections(volume), "no other node can take over"))
}

// Objections gives the leader's reasons against each data node that could not take over the volume
// in a planned transfer.
func Objections(volume *api.VolumeStatus) string {
	var texts []string
	for _, replica := range volume.Replicas {
		if !replica.Witness && !Counts(&replica, ForTakeover).Yes && len(replica.Reasons) > 0 {
			// The first reason is the most serious.
			texts = append(texts, replica.Reasons[0].Text)
		}
	}
	return strings.Join(texts, "; ")
}
