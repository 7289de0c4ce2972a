package pace

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestSpan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var meter Meter
		for _, tt := range []struct {
			stall     time.Duration
			disturbed bool
		}{
			{600 * time.Millisecond, true},
			{400 * time.Millisecond, false},
			{0, false},
		} {
			meter.Ticked(time.Now().Add(time.Second-tt.stall), Timing{})
			span := meter.Begin()
			time.Sleep(time.Second)

			if span.Stalled() != tt.stall || span.Disturbed() != tt.disturbed {
				t.Errorf("got a stall of %v, disturbed %t; want %v, %t",
					span.Stalled(), span.Disturbed(), tt.stall, tt.disturbed)
			}
		}
	})
}
