package workflow

import (
	"context"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
)

// SetChecklist replaces the set of the checklist's dismissed items.
func (e Env) SetChecklist(ctx context.Context, request api.ChecklistRequest) (api.Change, error) {
	if err := request.Check(); err != nil {
		return api.Change{}, err
	}

	if slices.Contains(request.Dismissed, api.ChecklistDelegations) {
		state, err := e.Cluster.State(ctx)
		if err != nil {
			return api.Change{}, err
		}
		if state.Version < clusterversion.SuggestedDelegations {
			return api.Change{}, conflict("the item delegations can be dismissed once the upgrade is final: " +
				"upgrade all nodes, and run `holdfast node finalize-upgrade`")
		}
	}
	return e.do(ctx, cluster.Command{SetChecklist: &cluster.SetChecklist{Dismissed: request.Dismissed}})
}

// ReportDrill records that a volume has passed a drill.
func (e Env) ReportDrill(ctx context.Context, name string, _ api.None) (api.Change, error) {
	state, _, err := e.volume(ctx, name)
	if err != nil {
		return api.Change{}, err
	}

	// Until the upgrade is final, the state has no place for it, and the checklist does not ask.
	if state.Version < clusterversion.Checklist {
		return api.Change{Revision: state.Revision}, nil
	}
	return e.do(ctx, cluster.Command{DrillPassed: &cluster.DrillPassed{Volume: name}})
}
