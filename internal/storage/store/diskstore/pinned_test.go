package diskstore

import "testing"

func TestJudgeRegion(t *testing.T) {
	// twoPieces returns 20 bytes of data, of which the second half is at the given offsets.
	twoPieces := func(logical, physical int64, flags uint32) []extent {
		return []extent{{physical: 1000, length: 10}, {logical: logical, physical: physical, length: 10, flags: flags}}
	}

	for _, tt := range []struct {
		name       string
		extents    []extent
		removed    int64
		busy, idle bool
	}{
		{name: "a removed file", removed: 100},
		{name: "a small hole", extents: twoPieces(12, 1012, 0)},
		{name: "a medium hole", extents: twoPieces(20, 1020, 0), idle: true},
		{name: "a large hole", extents: twoPieces(90, 1090, 0), busy: true, idle: true},
		{name: "rewritten", extents: twoPieces(90, 1010, 0)},
		{name: "truncated", extents: twoPieces(10, 1010, 0), removed: 10, idle: true},
		{name: "in a snapshot", extents: twoPieces(90, 1090, extentShared), removed: 80},
		{name: "reserved", extents: twoPieces(90, 1090, extentUnwritten)},
	} {
		pinned := pinnedSpace{regions: map[region]regionChanges{{}: {removed: tt.removed}}}
		busy := pinned.judge(region{}, tt.extents, false /* wantsSpace */)
		listed := len(pinned.due(true /* all */)) > 0
		idle := busy || (listed && pinned.judge(region{}, tt.extents, true /* wantsSpace */))
		if busy != tt.busy || idle != tt.idle {
			t.Errorf("%s: rewritten when busy and idle: got %v and %v, want %v and %v",
				tt.name, busy, idle, tt.busy, tt.idle)
		}
	}
}
