package relay

import (
	"io"
	"testing"
	"testing/synctest"
	"time"
)

func TestErrands(t *testing.T) {
	const steps = 100
	for _, tt := range []struct {
		name        string
		takes       time.Duration
		least, most time.Duration // between two steps
	}{
		{"short ones are waited for", 15 * time.Millisecond, 15 * time.Millisecond, 15 * time.Millisecond},
		{"one ends as another takes over", 2 * lookEvery, lookEvery, 2 * lookEvery},
		{"long ones are left behind", time.Hour, lookEvery, 2 * lookEvery},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				taken, last := 0, time.Now()
				err := Run(func() (func(), error) {
					if since := time.Since(last); taken > 0 && (since < tt.least || since > tt.most) {
						t.Errorf("step %d comes after %v", taken, since)
					}
					time.Sleep(time.Duration(taken%4) * lookEvery) // for the next message
					last = time.Now()
					if taken++; taken >= steps {
						return nil, io.EOF
					}
					return func() { time.Sleep(tt.takes) }, nil
				})
				if err != io.EOF || time.Since(last) > 0 {
					t.Errorf("Run returns %v, %v after the last step", err, time.Since(last))
				}
				if time.Sleep(2 * time.Hour); taken != steps {
					t.Errorf("%d steps: who was left behind has read on", taken)
				}
			})
		})
	}
}

func TestStreak(t *testing.T) {
	var s Streak
	for range 2 {
		for i := 1; i < 2*longStreak; i++ {
			if got := s.Add(true); got != (i >= longStreak) {
				t.Errorf("after %d in a row: %v", i, got)
			}
		}
		if s.Add(false) {
			t.Error("a streak goes on that was broken")
		}
	}
}
