package wait

import (
	"testing"
	"time"
)

func TestUntilBeat(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct{ now, period, want time.Duration }{
		{0, 20, 20}, {25, 20, 15}, {0, 100, 120}, {110, 100, 10}, {120, 100, 80}, {521, 500, 479},
	} {
		if got := untilBeat(tt.now*ms, tt.period*ms); got != tt.want*ms {
			t.Errorf("at %d ms with a period of %d ms: %v, want %d ms", tt.now, tt.period, got, tt.want)
		}
	}
}
