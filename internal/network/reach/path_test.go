package reach

import "testing"

func TestPings(t *testing.T) {
	// L: the large one is answered; s: only the small one; .: neither; x: there is no route.
	for history, want := range map[string]Path{
		"":                       PathUnknown,
		"........":               PathUnknown,
		"LL":                     PathClear,
		"LLLL...":                PathUnsure,
		"LLLL....":               PathSilent,
		"LLLL....LLL":            PathUnsure,
		"LLLL....LLLLLLLL":       PathClear,
		"LLLL.sss":               PathLargeLost,
		".sss":                   PathNarrow,
		"xxxx":                   PathNoRoute,
		"L.LL.sL.LLL.L..LL.L":    PathLossy,
		"L.LLLL.LLLLLLLLLLLLLLL": PathUnsure,
	} {
		var p Pings
		for _, c := range history {
			p.Note(c != 'x', c == 'L', c == 's')
		}
		if got := p.Path(); got != want {
			t.Errorf("%q: %d, want %d", history, got, want)
		}
	}
}
