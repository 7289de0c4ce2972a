package cli

import (
	"testing"

	"holdfast/internal/admin/api"
)

func TestGroupEnded(t *testing.T) {
	for _, x := range []struct {
		name    string
		groups  []api.GroupStatus
		settled bool
		done    bool
		fails   bool
	}{
		{"deleted", []api.GroupStatus{{Name: "db", State: api.GroupRunning}}, true, true, false},
		{"stopped", []api.GroupStatus{{Name: "web", State: api.GroupOff}}, true, true, false},
		{"still runs", []api.GroupStatus{{Name: "web", State: api.GroupRunning}}, true, false, false},
		{"stops", []api.GroupStatus{{Name: "web", State: api.GroupStopping}}, true, false, false},
		{"nobody knows yet", []api.GroupStatus{{Name: "web", State: api.GroupUnknown}}, true, false, false},
		{"seems stuck at first", []api.GroupStatus{{Name: "web", State: api.GroupSilent, Stuck: true}}, false, false, false},
		{"its node is lost", []api.GroupStatus{{Name: "web", State: api.GroupSilent, Stuck: true}}, true, false, true},
	} {
		if _, done, err := groupEnded(x.groups, "web", x.settled); done != x.done || (err != nil) != x.fails {
			t.Errorf("%s: %v, %v", x.name, done, err)
		}
	}
}
