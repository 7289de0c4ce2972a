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

func TestStatusSuggests(t *testing.T) {
	for _, tt := range []struct {
		severity        api.Severity
		dismissed, want bool
	}{
		{severity: api.SeverityOK, want: true},
		{severity: api.SeverityOK, dismissed: true},
		{severity: api.SeverityRisk},
	} {
		item := api.ChecklistItem{Code: "delegations", Text: "Gain.", Price: "Waits.", Remedy: "Set it."}
		item.Suggestion = true
		item.Dismissed = tt.dismissed
		status := &api.Status{
			Verdict:   api.Verdict{Severity: tt.severity},
			Checklist: []api.ChecklistItem{{Code: "backup", Text: "No backup."}, item},
		}

		var out strings.Builder
		printSuggestions(&options{out: &out}, status)
		want := ""
		if tt.want {
			want = "\nSuggestion: Gain.\n  Price: Waits.\n  -> Set it.\n" +
				"  To hide this, run `holdfast doctor checklist --dismiss delegations`.\n"
		}
		if out.String() != want {
			t.Errorf("%+v: got %q, want %q", tt, out.String(), want)
		}
	}
}
