package replicas

import "testing"

func TestAbandonedMovesAreDropped(t *testing.T) {
	for _, tt := range []struct {
		name  string
		facts facts
		want  step
	}{
		{"of an open replica", facts{state: open, abandonedStaging: true}, stepDropStaging},
		{"of a deleted volume", facts{state: absent, assignment: unassigned, abandonedStaging: true}, stepDropStaging},
		{"its record", facts{state: open, abandonedRecord: true}, stepDropRecord},
		{"not on a hung disk", facts{state: open, disk: unavailable, abandonedRecord: true}, stepIdle},
		{"not by an old cluster state", facts{state: closed, assignment: undecided, abandonedStaging: true}, stepIdle},
		{
			"without delaying the opening",
			facts{state: closed, abandonedStaging: true, tried: steps(0).with(stepDropStaging)},
			stepOpen,
		},
	} {
		if got := next(tt.facts); got != tt.want {
			t.Errorf("%s: got step %d, want %d", tt.name, got, tt.want)
		}
	}
}
