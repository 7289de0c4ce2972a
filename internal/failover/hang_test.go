package failover

import (
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// TestHang checks that a machine with hung storage is reset only if that helps and harms nothing
// else, and that its group is reassigned no sooner than that of a lost machine.
func TestHang(t *testing.T) {
	for _, tt := range []struct {
		name, stays string
		needed      []string
		change      func(s *cluster.State, other *Report)
	}{
		{name: "is reset"},
		{name: "has the only copy of a volume", needed: []string{"home"}, stays: "home could not continue"},
		{name: "neither a watchdog", stays: "neither a watchdog", change: func(s *cluster.State, _ *Report) { s.Failover[0].WatchdogTimeout = 0 }},
		{name: "no other node", stays: "no other node", change: func(_ *cluster.State, r *Report) { r.Problem = "it stops" }},
		{name: "hangs for all", stays: "also hung on another node", change: func(s *cluster.State, r *Report) {
			s.Failover = append(s.Failover, cluster.FailoverGroup{Spec: config.NewGroup("y"), Holder: 2, Epoch: 4, WatchdogTimeout: time.Second})
			r.Groups = []GroupReport{{Name: "y", Epoch: 4, State: Running, Hangs: true}}
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := &cluster.State{
				Nodes:    []cluster.Node{{Number: 1, Name: "a", Role: cluster.RoleData}, {Number: 2, Name: "b", Role: cluster.RoleData}},
				Failover: []cluster.FailoverGroup{{Spec: config.NewGroup("x"), Holder: 1, Epoch: 3, WatchdogTimeout: 10 * time.Second}},
			}
			var other Report
			if tt.change != nil {
				tt.change(s, &other)
			}
			var a Arbiter
			a.Begin(1, 0)
			g := &s.Failover[0]
			said := GroupReport{Name: "x", Epoch: 3, State: Running, Hangs: true}
			var now, permitted time.Duration
			for now = time.Second; now < time.Minute; now += time.Second {
				if answer := a.Ask(s, 1, now, Report{Groups: []GroupReport{said}}); answer.For > 0 {
					permitted = now + answer.For
					if answer.Groups[0].Stop {
						said.State = Stopping
					}
				}
				a.Ask(s, 2, now, other)
				a.SetDependents(1, tt.needed)
				a.SetDependents(2, nil)
				for _, c := range a.Plan(s, now, time.Time{}) {
					g.Ending = true
					if c.GroupEnded == nil {
						continue
					}
					if tt.stays != "" || now <= permitted+g.WatchdogTimeout || c.GroupEnded.Failure == "" {
						t.Errorf("at %v, with a permission until %v: %+v", now, permitted, c.GroupEnded)
					}
					return
				}
			}
			if why := s.PlanGroups(a.Observe(s, now, time.Time{}))[0].Why; tt.stays == "" || g.Ending || permitted < now || !strings.Contains(why, tt.stays) {
				t.Errorf("with a permission until %v: %s", permitted, why)
			}
		})
	}
}
