package auditlog

import (
	"testing"

	"holdfast/internal/cluster/event"
)

func TestMissingEvents(t *testing.T) {
	events := []event.Event{{Seq: 3}, {Seq: 7}, {Seq: 8}}
	for logged, want := range map[uint64]uint64{1: 4, 3: 3, 5: 1, 6: 0, 9: 0} {
		if got := missingEvents(events, logged); got != want {
			t.Errorf("after event %d: got %d missing events, want %d", logged, got, want)
		}
	}
}
