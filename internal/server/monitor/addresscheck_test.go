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
	none := errors.New("i/o timeout")
	for _, c := range []struct {
		name string
		// does lists the steps, one second apart.
		does []func(q *addressCheck)
		want reach.Answer
		// silent is the expected time without a response.
		silent         time.Duration
		never, suspect bool
	}{
		{name: "no node was asked", want: reach.NotAsked, never: true},
		{name: "it answers", does: []func(q *addressCheck){asks(nil), asks(nil)}, want: reach.Answered},
		{name: "a single question is lost", does: []func(q *addressCheck){asks(nil), asks(none)}, want: reach.NotAsked, silent: 2 * time.Second},
		{name: "it falls silent", does: []func(q *addressCheck){asks(nil), asks(none), asks(none)}, want: reach.Silent, silent: 3 * time.Second},
		{name: "it never answered", does: []func(q *addressCheck){asks(none), asks(none)}, want: reach.Silent, silent: 2 * time.Second, never: true},
		{
			name: "this node takes over", does: []func(q *addressCheck){asks(nil), asks(none), asks(none), (*addressCheck).lead},
			want: reach.NotAsked, silent: 4 * time.Second, suspect: true,
		},
		{
			name: "it took over a while ago", does: []func(q *addressCheck){asks(nil), asks(none), asks(none), (*addressCheck).lead, (*addressCheck).lead, (*addressCheck).lead},
			want: reach.NotAsked, silent: 6 * time.Second,
		},
		{name: "it takes over what answered", does: []func(q *addressCheck){asks(nil), (*addressCheck).lead}, want: reach.NotAsked},
		{name: "this node was cut off", does: []func(q *addressCheck){asks(nil), asks(none), asks(none), (*addressCheck).reset}, want: reach.NotAsked, silent: time.Second, never: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var q addressCheck
				q.reset()
				for _, do := range c.does {
					do(&q)
					<-time.After(time.Second)
				}
				s := q.status("b", "10.0.0.50:2049")
				if got := q.get(); got != c.want || q.suspect() != c.suspect || s.NeverResponded != c.never || (!s.OK && s.For != c.silent) {
					t.Errorf("%v, doubts %v, %+v", got, q.suspect(), s)
				}
			})
		})
	}
}

func asks(err error) func(q *addressCheck) { return func(q *addressCheck) { q.record(err) } }
