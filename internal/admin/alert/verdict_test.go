package alert

import (
	"testing"

	"holdfast/client/api"
)

// TestNextLoss checks that the verdict does not warn of data loss if all acknowledged data is on
// two disks.
func TestNextLoss(t *testing.T) {
	const stops = "volume main is being served, but another failure would stop it until a node returns. " +
		"Node c is not responding."
	const costs = "volume main is being served, but another failure would stop it or lose the latest data. " +
		"Node c is not responding."

	for _, tt := range []struct {
		name, want string
		down       []int
	}{
		{"one of three nodes is lost", stops, []int{2}},
		{"and another is behind", costs, []int{1, 2}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := healthy()
			silence(s, "c")
			v := &s.Volumes[0]
			v.Safety = api.SafetyNone
			for _, i := range tt.down {
				v.Replicas[i].InSync = false
			}
			v.Replicas[2].Active = false

			alerts, verdict := judged(s)
			if verdict.Text != tt.want {
				t.Errorf("got %q, want %q; alerts: %+v", verdict.Text, tt.want, alerts)
			}
		})
	}
}
