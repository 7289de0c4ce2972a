package replica

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"
)

func TestTimeline(t *testing.T) {
	var line timeline
	reach := func(milestone int, last uint64, at int64) { line.reach(milestone, []raftpb.Entry{{Index: last}}, at) }
	reach(entryAccepted, 2, 10)
	reach(entryAccepted, 4, 20)
	reach(entryFlushed, 2, 30)
	reach(entryCommitted, 1, 70)
	reach(entryCommitted, 4, 80)
	reach(entryFlushed, 4, 90)
	for index, want := range map[uint64]Stages{1: {20, 40, 30}, 2: {20, 50, 20}, 3: {60, 0, 20}, 5: {}} {
		if got := line.stages(index, 100); got != want {
			t.Errorf("entry %d: %+v, want %+v", index, got, want)
		}
	}
	if line.forget(3); len(line.marks[entryAccepted]) != 1 || line.stages(4, 100) != (Stages{60, 0, 20}) {
		t.Errorf("after entry 3 was applied: %v", line.marks)
	}
}
