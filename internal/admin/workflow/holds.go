package workflow

import (
	"context"

	"holdfast/client/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/cluster"
)

// These limits bound the holds in the cluster state.
const (
	maxHostName    = 253
	maxHeldVolumes = 1024
)

// ReportHold records which volumes' clients a machine's switch is holding back.
func (w Volumes) ReportHold(ctx context.Context, hold api.Hold) (api.Change, error) {
	printable := api.Printable(hold.Machine) == hold.Machine
	if hold.Machine == "" || len(hold.Machine) > maxHostName || !printable {
		return api.Change{}, invalid("the machine must be a host name")
	}
	for _, name := range hold.Volumes {
		if err := cluster.CheckName("volume", name); err != nil {
			return api.Change{}, invalid("%v", err)
		}
	}

	state, err := w.Cluster.State(ctx)
	if err != nil {
		return api.Change{}, err
	}

	// The request replaces the machine's earlier hold, so that one is not counted.
	held := len(hold.Volumes)
	for _, other := range report.Holds(state) {
		if other.Machine != hold.Machine {
			held += len(other.Volumes)
		}
	}
	if held > maxHeldVolumes {
		return api.Change{}, conflict("at most %d volumes can be switched at a time", maxHeldVolumes)
	}

	// The cluster stores a hold as open alerts, which these events raise and clear.
	for _, note := range report.HoldEvents(state, hold) {
		if _, err := w.do(ctx, cluster.Command{Note: &note}); err != nil {
			return api.Change{}, err
		}
	}
	return api.Change{Revision: state.Revision}, nil
}
