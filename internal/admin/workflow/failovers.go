package workflow

import (
	"context"
	"slices"

	"holdfast/client/api"
)

// Failovers returns failover reports, newest first. It needs no majority.
func (e Env) Failovers(ctx context.Context, o api.FailoverOptions) ([]api.Failover, error) {
	s, err := e.Cluster.State(ctx)
	if err != nil {
		return nil, err
	}
	group := o.Name
	if v := s.Volume(o.Name); v != nil && v.OnGroup() {
		group = v.Spec.Group
	}
	all := []api.Failover{}
	for _, r := range slices.Backward(s.Reports) {
		if (o.Name == "" || o.Name == r.Volume || group == r.Group) && (o.Limit == 0 || uint64(len(all)) < o.Limit) {
			all = append(all, r.Failover)
		}
	}
	if o.Name != "" && len(all) == 0 && s.Volume(o.Name) == nil && s.FailoverGroup(o.Name) == nil {
		var names []string
		for i := range s.Volumes {
			names = append(names, s.Volumes[i].Spec.Name)
		}
		for i := range s.Failover {
			names = append(names, s.Failover[i].Spec.Name)
		}
		return nil, api.NotFound("volume or group", o.Name, names)
	}
	return all, nil
}
