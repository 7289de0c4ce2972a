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
		{
			name:   "neither a watchdog",
			stays:  "neither a watchdog",
			change: func(s *cluster.State, _ *Report) { s.Failover[0].WatchdogTimeout = 0 },
		},
		{
			name:   "no other node",
			stays:  "no other node",
			change: func(_ *cluster.State, r *Report) { r.Problem = "it stops" },
		},
		{name: "hangs for all", stays: "also hung on another node", change: func(s *cluster.State, r *Report) {
			s.Failover = append(s.Failover, cluster.FailoverGroup{
				Spec:            config.NewGroup("y"),
				Holder:          2,
				Epoch:           4,
				WatchdogTimeout: time.Second,
			})
			r.Groups = []GroupReport{{Name: "y", Epoch: 4, State: Running, Hangs: true}}
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			state := &cluster.State{
				Nodes: []cluster.Node{
					{Number: 1, Name: "a", Role: cluster.RoleData},
					{Number: 2, Name: "b", Role: cluster.RoleData},
				},
				Failover: []cluster.FailoverGroup{
					{Spec: config.NewGroup("x"), Holder: 1, Epoch: 3, WatchdogTimeout: 10 * time.Second},
				},
			}
			var other Report
			if tt.change != nil {
				tt.change(state, &other)
			}

			var arbiter Arbiter
			arbiter.Begin(1, 0)
			group := &state.Failover[0]
			hung := GroupReport{Name: "x", Epoch: 3, State: Running, Hangs: true}

			var now, permitted time.Duration
			for now = time.Second; now < time.Minute; now += time.Second {
				if answer := arbiter.HandleRequest(state, 1, now, Report{Groups: []GroupReport{hung}}); answer.For > 0 {
					permitted = now + answer.For
					if answer.Groups[0].Stop {
						hung.State = Stopping
					}
				}
				arbiter.HandleRequest(state, 2, now, other)
				arbiter.SetDependents(1, tt.needed)
				arbiter.SetDependents(2, nil)

				for _, command := range arbiter.Plan(state, now, time.Time{}) {
					group.Ending = true
					if command.GroupEnded == nil {
						continue
					}

					if tt.stays != "" {
						t.Errorf("at %v: got the ending %+v, want the group to stay (%s)",
							now, command.GroupEnded, tt.stays)
					}
					reset := permitted + group.WatchdogTimeout
					if now <= reset || command.GroupEnded.Failure == "" {
						t.Errorf("got the ending %+v at %v, want one with a failure after %v",
							command.GroupEnded, now, reset)
					}
					return
				}
			}

			why := state.PlanGroups(arbiter.Observe(state, now, time.Time{}))[0].Why
			if tt.stays == "" {
				t.Errorf("the group stays (%s), want it ended within a minute", why)
			} else if group.Ending || permitted < now || !strings.Contains(why, tt.stays) {
				t.Errorf("got ending: %v, a lease until %v and the plan %q; want false, at least %v and %q",
					group.Ending, permitted, why, now, tt.stays)
			}
		})
	}
}
