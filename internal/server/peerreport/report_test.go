package peerreport

import (
	"slices"
	"testing"

	"holdfast/internal/raft/core"
	"holdfast/internal/volume"
)

func TestReport(t *testing.T) {
	space := Space{
		Free: 1 << 40, Total: 1 << 41, Reserve: 3, Files: 4, AllFiles: 5, Below: true, Exhausted: true,
		Ceiling: 6, Brim: 7, Share: 8, LogEnd: 9,
		Fast: FastSpace{Free: 10, Total: 11, Reserve: 12, Files: 13, AllFiles: 14, Below: true, Ceiling: 15, Brim: 16},
	}
	want := Report{
		Space:       space,
		DigestIndex: 77,
		Digest:      volume.Digest{1, 2, 3},
		Missing:     2,
		Fetched:     3,
		Rate:        4,
		Checked:     5,
		Repaired:    6,
		Lost:        7,
		Digesting:   true,
	}
	for _, want := range []Report{
		want,
		{DigestIndex: 5, Unreadable: true},
		{Damaged: true, NoSpace: true, View: "view", Reaches: 2},
		{Obstacles: 1 << 40},
	} {
		if got, ok := Decode(want.Encode()); !ok || got != want {
			t.Errorf("Decode: got %+v, %t; want %+v, true", got, ok, want)
		}
	}

	want.Obstacles = 1<<64 - 1
	b := want.Encode()
	if len(b) > core.MaxReportBytes {
		t.Errorf("a report has %d bytes, want at most %d", len(b), core.MaxReportBytes)
	}

	later := slices.Concat(b, []byte("of a later release"))
	if got, ok := Decode(later); !ok || got != want {
		t.Errorf("with an unknown field: got %+v, %t; want %+v, true", got, ok, want)
	}
}

func FuzzDecodeReport(f *testing.F) {
	f.Add((&Report{Obstacles: 3}).Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		r, ok := Decode(b)
		if !ok {
			return
		}
		if again, ok := Decode(r.Encode()); !ok || again != r {
			t.Errorf("after a round trip: got %+v, %t; want %+v, true", again, ok, r)
		}
	})
}
