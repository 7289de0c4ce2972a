package bench

import (
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/lab/work"
)

func second(n int) time.Time { return time.Unix(int64(n), 0) }

func TestRecovery(t *testing.T) {
	// The pause comes after two seconds.
	for _, test := range []struct {
		name  string
		rates []int
		want  string
	}{
		{name: "unharmed", rates: []int{10, 10, 10, 10, 10, 10}, want: "after 0 s"},
		{name: "a gap", rates: []int{10, 10, 0, 0, 10, 10, 10}, want: "after 2 s"},
		{name: "a relapse", rates: []int{10, 10, 10, 10, 10, 1, 1, 1}, want: "never"},
		{name: "down all along", rates: []int{0, 0, 0, 0, 0, 0}, want: "never"},
	} {
		var trace work.Trace
		for at, rate := range test.rates {
			trace = append(trace, work.Call{End: second(at)}) // completes nothing
			for range rate {
				trace = append(trace, work.Call{End: second(at), Completes: true})
			}
		}

		if got := recovery(trace, second(0), second(2), second(len(test.rates))); got != test.want {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}
}

func TestUnfinishedWaitCounts(t *testing.T) {
	trace := work.Trace{
		{Start: second(0), End: second(9), Completes: true},
		{Start: second(11), End: second(12), Completes: true},
		{Start: second(15), End: second(21)},
	}
	if got := trace.LongestWait(second(10), second(20)); got != 6*time.Second {
		t.Errorf("got %v, want 6s", got)
	}
}

func TestDescribeStatus(t *testing.T) {
	ok := api.Status{Verdict: api.Verdict{Severity: api.SeverityOK, Text: "fine."}}
	down := api.Status{
		Verdict: api.Verdict{Severity: api.SeverityDown, Text: "bad."},
		Alerts:  []api.Alert{{Code: "y"}, {Code: "x"}, {Code: "y"}},
	}
	history := statusHistory{
		{Asked: second(1), Status: down},
		{Asked: second(2), Error: "timeout"},
		{Asked: second(3), Status: down},
		{Asked: second(11), Status: ok},
		{Asked: second(12), Status: down},
		{Asked: second(13), Status: ok},
		{Asked: second(14), Status: ok},
	}

	const during = "- 2 of 3 times: DOWN: bad. (`x`, `y`)\n- 1 of 3 times: no answer\n- afterward: "
	for answers, want := range map[int]string{
		3: "not asked",
		4: "OK after 1 s",
		5: "not OK after 2 s: DOWN: bad. (`x`, `y`)",
		7: "OK after 3 s, and before that DOWN: bad. (`x`, `y`)",
	} {
		if got := history[:answers].describe(second(10)); got != during+want {
			t.Errorf("%d answers: got\n%s\nwant\n%s", answers, got, during+want)
		}
	}
}
