package loadgen

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestStep times operations of known lengths in virtual time.
func TestStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const micro = time.Microsecond
		m := &measurement{interrupted: t.Context().Err}

		got, err := m.step(200, 1 /* inFlight */, func(_, number int) error {
			time.Sleep(time.Duration(200-number) * micro)
			return nil
		})
		want := Timing{Count: 200, Took: 20100 * micro, Median: 100 * micro, P99: 198 * micro, Max: 200 * micro}
		if got != want || err != nil {
			t.Errorf("a step that reaches its count: got %+v and %v, want %+v", got, err, want)
		}

		got, err = m.step(200, 4 /* inFlight */, func(_, _ int) error {
			time.Sleep(time.Second)
			return nil
		})
		if got.Took != stepTime || got.PerSecond() != 4 || err != nil {
			t.Errorf("a step that runs out of time: got %+v and %v, want 4 a second for %v", got, err, stepTime)
		}
	})
}
