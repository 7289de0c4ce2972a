package config

import (
	"encoding/json"
	"testing"
	"time"
)

func TestTiming(t *testing.T) {
	ms := func(n float64) Duration { return Duration(n * float64(time.Millisecond)) }
	var timing Timing
	timing.Complete()
	if want := (Timing{Tick: ms(20), Election: 10, Lease: ms(180), Drift: ms(1.8)}); timing != want {
		t.Errorf("the default is %+v, want %+v", timing, want)
	}

	text, err := json.Marshal(timing)
	if want := `{"tick":"20ms","election":10,"lease":"180ms","drift":"1.8ms"}`; err != nil || string(text) != want {
		t.Errorf("encoded as %s, %v; want %s", text, err, want)
	}
	var decoded Timing
	if err := json.Unmarshal(text, &decoded); err != nil || decoded != timing {
		t.Errorf("decoded as %+v, %v; want %+v", decoded, err, timing)
	}

	for _, c := range []struct {
		timing Timing
		want   string
	}{
		{Timing{}, ""},
		{timing, ""},
		{Timing{Tick: ms(5)}, ""},
		{Timing{Tick: ms(0.5)}, "a tick must be between 1ms and 10s"},
		{Timing{Tick: -1}, "a tick must be between 1ms and 10s"},
		{Timing{Election: 3}, "the election timeout must be 4 to 1000 ticks"},
		{
			Timing{Lease: ms(199)},
			"the lease (199ms) plus the drift (1.99ms) must be shorter than the election timeout (200ms)",
		},
		{
			Timing{Lease: ms(70), Drift: ms(20)},
			"the lease (70ms) minus the drift (20ms) must be at least 3 ticks of 20ms",
		},
	} {
		before := c.timing
		err := c.timing.Validate()
		if got := textOfError(err); got != c.want {
			t.Errorf("%+v: got the error %q, want %q", c.timing, got, c.want)
		}
		if c.timing != before {
			t.Errorf("after Validate: got %+v, want still %+v", c.timing, before)
		}
	}
}

// textOfError returns the text of an error, or "" for nil.
func textOfError(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func TestLongTickWarning(t *testing.T) {
	for _, tt := range []struct {
		old, next time.Duration
		want      int
	}{
		{next: 10 * time.Second, want: 1},
		{next: 100 * time.Millisecond},
		{old: time.Second, next: time.Second},
		{old: time.Second},
	} {
		next := Spec{Tick: Duration(tt.next)}
		if got := next.Warnings(&Spec{Tick: Duration(tt.old)}, nil /* sharing */); len(got) != tt.want {
			t.Errorf("from %v to %v: got %q, want %d warnings", tt.old, tt.next, got, tt.want)
		}
	}
}
