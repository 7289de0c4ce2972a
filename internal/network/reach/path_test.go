package reach

import "testing"

func TestPings(t *testing.T) {
	// L: the large ping is answered; s: only the small ping; .: neither; x: no route.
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
			p.Record(c != 'x', c == 'L', c == 's')
		}
		if got := p.Path(); got != want {
			t.Errorf("%q: %d, want %d", history, got, want)
		}
	}
}
