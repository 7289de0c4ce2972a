package monitor

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/network/reach"
)

// TestAsking checks that an address's silence is measured from its last response, regardless of
// which node leads.
func TestAsking(t *testing.T) {
	type steps []func(*addressCheck)
	answered := asks(nil)
	lost := asks(errors.New("i/o timeout"))
	lead := (*addressCheck).lead
	reset := (*addressCheck).reset

	for _, tt := range []struct {
		name string
		// does lists the steps, one second apart.
		does steps
		want reach.Answer
		// silent is the expected time without a response.
		silent         time.Duration
		never, suspect bool
	}{
		{name: "no node was asked", want: reach.NotAsked, never: true},
		{name: "it answers", does: steps{answered, answered}, want: reach.Answered},
		{name: "a single question is lost", does: steps{answered, lost}, want: reach.NotAsked, silent: 2 * time.Second},
		{name: "it falls silent", does: steps{answered, lost, lost}, want: reach.Silent, silent: 3 * time.Second},
		{name: "it never answered", does: steps{lost, lost}, want: reach.Silent, silent: 2 * time.Second, never: true},
		{
			name: "this node takes over", does: steps{answered, lost, lost, lead},
			want: reach.NotAsked, silent: 4 * time.Second, suspect: true,
		},
		{
			name: "it took over a while ago", does: steps{answered, lost, lost, lead, lead, lead},
			want: reach.NotAsked, silent: 6 * time.Second,
		},
		{name: "it takes over what answered", does: steps{answered, lead}, want: reach.NotAsked},
		{
			name: "this node was cut off", does: steps{answered, lost, lost, reset},
			want: reach.NotAsked, silent: time.Second, never: true,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var check addressCheck
				check.reset()
				for _, do := range tt.does {
					do(&check)
					<-time.After(time.Second)
				}

				status := check.status("b", "10.0.0.50:2049")
				if got := check.get(); got != tt.want || check.suspect() != tt.suspect {
					t.Errorf("got the answer %v and suspect %v, want %v and %v",
						got, check.suspect(), tt.want, tt.suspect)
				}
				if status.NeverResponded != tt.never {
					t.Errorf("NeverResponded: got %v, want %v", status.NeverResponded, tt.never)
				}
				if !status.OK && status.For != tt.silent {
					t.Errorf("silent for %v, want %v", status.For, tt.silent)
				}
			})
		})
	}
}

// asks returns a step in which a probe of the address ends with err.
func asks(err error) func(*addressCheck) {
	return func(check *addressCheck) { check.record(err) }
}
