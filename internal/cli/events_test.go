package cli

import (
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/wire/predecessor"
)

func TestStatusRemindsAfterSwitch(t *testing.T) {
	for stage, want := range map[predecessor.Stage]bool{
		predecessor.Copying:   false,
		predecessor.Withdrawn: false,
		predecessor.Switched:  true,
		predecessor.Retired:   true,
	} {
		status := &api.Status{
			Volumes:   []api.VolumeStatus{{Predecessor: &api.PredecessorStatus{Stage: stage}}},
			Checklist: []api.ChecklistItem{{Code: "backup"}, {Code: "zones", Dismissed: true}},
		}

		var out strings.Builder
		err := printStatusCluster(&options{out: &out}, status)
		if err != nil || strings.Contains(out.String(), "checklist: backup. ") != want {
			t.Errorf("stage %s: got %q and error %v, want a reminder = %t", stage, out.String(), err, want)
		}
	}
}
