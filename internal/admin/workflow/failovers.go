package workflow

import (
	"context"
	"slices"

	"holdfast/client/api"
)

// Failovers returns failover reports, newest first. It needs no majority.
func (e Env) Failovers(ctx context.Context, options api.FailoverOptions) ([]api.Failover, error) {
	state, err := e.Cluster.State(ctx)
	if err != nil {
		return nil, err
	}

	// A volume on a group's storage fails over with that group.
	group := options.Name
	if volume := state.Volume(options.Name); volume != nil && volume.OnGroup() {
		group = volume.Spec.Group
	}

	all := []api.Failover{} // not nil, so that its JSON is always a list
	for _, record := range slices.Backward(state.Reports) {
		matches := options.Name == "" || options.Name == record.Volume || group == record.Group
		withinLimit := options.Limit == 0 || uint64(len(all)) < options.Limit
		if matches && withinLimit {
			all = append(all, record.Failover)
		}
	}

	// A name that no longer exists is still accepted if it has reports.
	exists := state.Volume(options.Name) != nil || state.FailoverGroup(options.Name) != nil
	accepted := options.Name == "" || exists || len(all) > 0
	if !accepted {
		var names []string
		for i := range state.Volumes {
			names = append(names, state.Volumes[i].Spec.Name)
		}
		for i := range state.Failover {
			names = append(names, state.Failover[i].Spec.Name)
		}
		return nil, api.NotFound("volume or group", options.Name, names)
	}
	return all, nil
}
