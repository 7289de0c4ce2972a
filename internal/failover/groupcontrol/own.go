package groupcontrol

import (
	"fmt"
	"slices"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// ownDefinitions returns a copy of the leader's answer in which every group and fencing device
// definition is taken from this node's own cluster state. The definitions are executed as root
// and only the state is signed, so an answer is trusted only to name them.
//
// If a definition in the answer differs from the local one, one of the two nodes has outdated
// state. The item is then left out until a later answer, so that nothing is started from an
// outdated definition. A group that the machine already holds is never left out, because the runner
// would stop it. report tells which groups those are. If the local state lacks one of them, the
// whole answer is rejected with an error.
func ownDefinitions(state *cluster.State, report *failover.Report, answer failover.Answer) (failover.Answer, error) {
	own := failover.Answer{For: answer.For, Watchdog: answer.Watchdog}

	for _, order := range answer.Groups {
		group := state.FailoverGroup(order.Spec.Name)
		held := slices.ContainsFunc(report.Groups, func(r failover.GroupReport) bool {
			return r.Name == order.Spec.Name && r.Epoch == order.Epoch
		})
		if group == nil && held {
			return failover.Answer{}, fmt.Errorf("this node has not caught up with the definition of group %s yet",
				order.Spec.Name)
		}
		if group == nil {
			continue
		}

		if held || config.Same(&group.Spec, &order.Spec) {
			order.Spec = group.Spec
			own.Groups = append(own.Groups, order)
		}
	}

	for _, other := range answer.Others {
		if group := state.FailoverGroup(other.Spec.Name); group != nil && config.Same(&group.Spec, &other.Spec) {
			other.Spec = group.Spec
			own.Others = append(own.Others, other)
		}
	}

	for _, fence := range answer.Fences {
		if node := state.Node(fence.Node); node != nil && node.Fence.PowersOff() && node.Fence.Equal(fence.Device) {
			fence.Device = node.Fence
			own.Fences = append(own.Fences, fence)
		}
	}
	return own, nil
}
