package nodestatus

import (
	"runtime"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/test/alerttest"
)

// TestAlertsOnTooManyVolumes does not run the volumes, because by definition they are more than
// this machine can handle.
func TestAlertsOnTooManyVolumes(t *testing.T) {
	state := &cluster.State{Volumes: make([]cluster.Volume, runtime.NumCPU()*volumesPerCPU+1)}
	for i := range state.Volumes {
		state.Volumes[i].Members = []uint64{1}
	}

	faults := func(name string) []api.Fault {
		id := new(identity.Identity)
		id.Node = 1
		id.Name = name
		return New(t.Context(), Config{Identity: id}).crowdFaults(state)
	}
	alerttest.ExpectAlert(t, alerttest.OfFaults(faults), "crowded")
}
