package report

import (
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/cluster"
)

// TestGroupAlerts checks that without a leader all groups are reported as stopped, each with its
// own event.
func TestGroupAlerts(t *testing.T) {
	s := &api.Status{Quorum: api.Quorum{Leaderless: time.Minute}, Groups: []api.GroupStatus{
		{Name: "web", Node: "a", State: api.GroupUnknown},
		{Name: "mail", Node: "a", State: api.GroupUnknown},
		{Name: "off", State: api.GroupUnknown},
	}}
	alert.Fill(s)
	open := AlertsToRecord(s)

	got := ""
	for _, e := range Events(&cluster.State{}, open, open, s) {
		if e.Alert == "group-stopped" {
			got += e.Group + " "
		}
	}

	if got != "web mail " {
		t.Errorf("got events for the groups %q, want web and mail", got)
	}
}
