package report

import (
	"testing"
	"time"
)

func TestReadClock(t *testing.T) {
	const ms = time.Millisecond
	sent := time.Now()

	for _, tt := range []struct {
		name         string
		took, ahead  time.Duration // response time, and the other clock's reading relative to sent
		offset, half time.Duration
	}{
		{"at once", 0, 0, 0, 0},
		{"in the middle", 10 * ms, 5 * ms, 0, 5 * ms},
		{"at the beginning", 4000 * ms, 0, -2000 * ms, 2000 * ms},
		{"at the end", 4000 * ms, 4000 * ms, 2000 * ms, 2000 * ms},
		{"behind", 2 * ms, -time.Hour, -time.Hour - ms, ms},
		{"ahead", 2 * ms, time.Hour, time.Hour - ms, ms},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got := ReadClock(sent, sent.Add(tt.took), sent.Add(tt.ahead).Round(0))
			want := ClockReading{Offset: tt.offset, Uncertainty: tt.half}
			if got != want {
				t.Errorf("ReadClock: got %v, want %v", got, want)
			}
		})
	}

	// These offsets are outside the range of a Duration.
	for _, year := range []int{1, 9999} {
		reading := ReadClock(sent, sent, time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC))
		if reading.Offset.Abs() != maxOffset {
			t.Errorf("year %d: got %v, want the offset limited to %v", year, reading, maxOffset)
		}
	}
}
