package core

import (
	"testing"
	"time"
)

// TestFollowerKeepsUp checks that a follower that is always a few entries behind counts as in sync,
// until it stops acknowledging.
func TestFollowerKeepsUp(t *testing.T) {
	const step = int64(time.Millisecond)
	var a acks
	now, last := step, uint64(10)
	a.record(now, last, last)

	for range 300 {
		now += step
		last++
		a.record(now, last-5, last)
		if !a.recent(now) {
			t.Fatalf("the follower is not in sync at entry %d", last)
		}
	}

	if a.recent(now + keepUpTime) {
		t.Error("a silent follower is still in sync")
	}
}
