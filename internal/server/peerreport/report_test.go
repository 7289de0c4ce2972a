package peerreport

import (
	"testing"

	"holdfast/internal/raft/core"
	"holdfast/internal/volume"
)

func TestReport(t *testing.T) {
	want := Report{Space: Space{1 << 40, 1 << 41, 3, 4, 5, true, true, 6, 7, 8, 9}, DigestIndex: 77, Digest: volume.Digest{1, 2, 3}, Missing: 2, Fetched: 3, Rate: 4, Checked: 5, Repaired: 6, Lost: 7, Digesting: true}
	for _, want := range []Report{want, {DigestIndex: 5, Unreadable: true}, {Damaged: true, NoSpace: true, View: "view", Reaches: 2}, {Obstacles: 1 << 40}} {
		if got, ok := Decode(want.Encode()); !ok || got != want {
			t.Errorf("%+v, %t", got, ok)
		}
	}
	want.Obstacles = 1<<64 - 1
	b := want.Encode()
	if len(b) > core.MaxReportBytes {
		t.Errorf("a report has %d bytes, at most %d are carried", len(b), core.MaxReportBytes)
	}
	later := append(b, "of a later release"...)
	if got, ok := Decode(later); !ok || got != want {
		t.Errorf("with a field that is not known: %+v, %t", got, ok)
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
			t.Errorf("%+v became %+v", r, again)
		}
	})
}
