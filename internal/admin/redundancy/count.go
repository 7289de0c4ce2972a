package redundancy

import (
	"slices"
	"time"

	"holdfast/client/api"
)

// MaxLag is how far a copy may lag and still count in a rating.
const MaxLag = 5 * time.Second

// Purpose is what a member of a volume is counted for. Each purpose asks more than the one before.
type Purpose int

// The values of Purpose.
const (
	// ForRating asks for a voter that responds and is at most MaxLag behind.
	ForRating Purpose = iota
	// ForMajority asks for a voter that is in sync. A witness may lag, because it needs no data to
	// catch up.
	ForMajority
	// ForData asks for a voter that is in sync and stores the data.
	ForData
	// ForTakeover asks for a follower that the leader would choose in a planned transfer.
	ForTakeover
)

// Counts answers whether a member can be relied on for a purpose.
func Counts(replica *api.ReplicaStatus, purpose Purpose) Answer {
	if suffices(replica, purpose) {
		return yes
	}
	return no("the copy on node %s %s", replica.Node, shortcoming(replica, purpose))
}

// suffices decides for Counts. The rules that programs outside the server need as well are defined
// in the public client.
func suffices(replica *api.ReplicaStatus, purpose Purpose) bool {
	switch purpose {
	case ForRating:
		// A Behind of 0 gives no age, so it does not show that the copy is recent.
		slightlyBehind := !replica.FullCopy && replica.Behind != 0 && replica.Behind < MaxLag
		recent := replica.InSync || slightlyBehind || replica.Witness
		votes := replica.Active && !replica.Learner
		return votes && recent && !replica.Incomplete
	case ForMajority:
		return replica.Dependable()
	case ForData:
		return replica.Counts() && !replica.Witness
	default:
		return replica.Eligible()
	}
}

// shortcoming names the most serious reason why a member does not suffice for a purpose.
func shortcoming(replica *api.ReplicaStatus, purpose Purpose) string {
	switch {
	case replica.Witness && purpose >= ForData:
		return "is a witness, which stores no data"
	case !replica.Active:
		return "is not responding"
	case replica.FullCopy:
		return "is still being received"
	case replica.Incomplete:
		return "is incomplete"
	case replica.Learner:
		return "has no vote yet"
	case !replica.InSync:
		return "is behind"
	default:
		return "cannot take over"
	}
}

// Unconfirmed reports whether a node may have failed although leaders still report it as active.
// With slow timing, which a positive ElectionSlack indicates, leaders report their status without
// waiting for a heartbeat; see report.Inquire. A node that has not answered the status query is
// then not counted on.
func Unconfirmed(status *api.Status, name string) bool {
	node := status.NodeNamed(name)
	return status.ElectionSlack > 0 && node != nil && node.State == api.NodeSilent
}

// InStandbyOrLeaving reports whether an administrator has excluded a node from leadership, by
// putting it in standby or by starting its removal.
func InStandbyOrLeaving(status *api.Status, node string) bool {
	return slices.ContainsFunc(status.Nodes, func(n api.NodeStatus) bool {
		excluded := n.Standby || n.Leaving
		return n.Name == node && excluded
	})
}
