package groupcontrol

import (
	"fmt"
	"slices"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// ownDefinitions returns a copy of the leader's answer in which every group and fencing device
// definition is taken from s, this node's own cluster state. The definitions are executed as root
// and only the state is signed, so an answer is trusted only to name them.
//
// If a definition in the answer differs from the local one, one of the two nodes has outdated
// state. The item is then left out until a later answer, so that nothing is started from an
// outdated definition. A group that the machine already holds is never left out, because the runner
// would stop it.
func ownDefinitions(s *cluster.State, report *failover.Report, a failover.Answer) (failover.Answer, error) {
	own := failover.Answer{For: a.For, Watchdog: a.Watchdog}
	for _, o := range a.Groups {
		g := s.FailoverGroup(o.Spec.Name)
		has := slices.ContainsFunc(report.Groups, func(r failover.GroupReport) bool { return r.Name == o.Spec.Name && r.Epoch == o.Epoch })
		switch {
		case g != nil && (has || config.Same(&g.Spec, &o.Spec)):
			o.Spec = g.Spec
			own.Groups = append(own.Groups, o)
		case has:
			return failover.Answer{}, fmt.Errorf("this node has not caught up with the definition of group %s yet", o.Spec.Name)
		}
	}
	for _, o := range a.Others {
		if g := s.FailoverGroup(o.Spec.Name); g != nil && config.Same(&g.Spec, &o.Spec) {
			o.Spec = g.Spec
			own.Others = append(own.Others, o)
		}
	}
	for _, f := range a.Fences {
		if n := s.Node(f.Node); n != nil && n.Fence.PowersOff() && n.Fence.Equal(f.Device) {
			f.Device = n.Fence
			own.Fences = append(own.Fences, f)
		}
	}
	return own, nil
}
