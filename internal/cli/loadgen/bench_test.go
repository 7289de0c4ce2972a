package loadgen

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func TestMeasure(t *testing.T) {
	seen := make([]int, 1000)
	r, err := measure(t.Context(), plan{inFlight: 8, count: len(seen)}, nil, func(_ context.Context, _, i int) error {
		seen[i]++
		return nil
	})
	if err != nil || r.Ops != len(seen) || r.Seconds <= 0 || r.Max < r.P50 {
		t.Errorf("%+v, %v", r, err)
	}
	if slices.ContainsFunc(seen, func(n int) bool { return n != 1 }) {
		t.Error("an operation was left out or repeated")
	}
	bad := errors.New("bad")
	if _, err := measure(t.Context(), plan{inFlight: 4, duration: time.Hour}, nil, func(_ context.Context, _, i int) error {
		if i == 100 {
			return bad
		}
		return nil
	}); !errors.Is(err, bad) {
		t.Errorf("error %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := measure(ctx, plan{inFlight: 1, count: 1}, nil, nil); !errors.Is(err, context.Canceled) {
		t.Errorf("error %v", err)
	}
}

func TestSamplesAreThinned(t *testing.T) {
	var s samples
	const n = 3*maxSamples + 17
	for i := range n {
		s.add(time.Duration(i))
	}
	if len(s.d) >= maxSamples || len(s.d) < maxSamples/4 || s.max != n-1 {
		t.Errorf("%d samples, max %d", len(s.d), s.max)
	}
	if got := s.d[len(s.d)/2]; got < n*2/5 || got > n*3/5 {
		t.Errorf("the median is %d of %d", got, n)
	}
}

func TestQuantile(t *testing.T) {
	var d []time.Duration
	for i := range 1000 {
		d = append(d, time.Duration(i+1)*time.Millisecond)
	}
	for q, want := range map[float64]float64{0: 1, 0.5: 500, 0.9: 900, 0.99: 990, 0.999: 999, 1: 1000} {
		if got := quantile(d, q); got != want {
			t.Errorf("quantile %v is %v, want %v", q, got, want)
		}
	}
	if quantile(nil, 0.5) != 0 {
		t.Error("quantile of nothing")
	}
}

func TestParseStat(t *testing.T) {
	const fields = " S 1 2 3 4 5 6 7 8 9 10 150 50 7 8"
	for _, name := range []string{"(x)", "(a b)", "(a) (b)", "()))"} {
		var u Usage
		if err := u.parseStat([]byte("77 " + name + fields)); err != nil || u != (Usage{CPUSeconds: 2, Faults: 7}) {
			t.Errorf("%s: %+v, %v", name, u, err)
		}
	}
	for _, bad := range []string{"", "77", "77 (x) S 1 2"} {
		if err := new(Usage).parseStat([]byte(bad)); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
}

func TestUsage(t *testing.T) {
	if err := (Processes{1 << 30}).check(); err == nil {
		t.Error("a process that is not there is accepted")
	}
	self := Processes{os.Getpid()}
	before := self.Usage()
	if err := os.WriteFile(filepath.Join(t.TempDir(), "f"), make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	u := self.Usage().Since(before)
	if u.Calls == 0 || u.Written < 1<<20 || before.Switches == 0 || before.Faults == 0 {
		t.Errorf("writing a MiB used %+v, after %+v", u, before)
	}
}

func TestSelectCases(t *testing.T) {
	cases, err := selectCases([]string{"stat", "seq-read"})
	var names []string
	for _, c := range cases {
		names = append(names, c.name)
	}
	if want := []string{"seq-write", "seq-read", "small-files", "stat"}; err != nil || !slices.Equal(names, want) {
		t.Errorf("%v, %v", names, err)
	}
	if _, err := selectCases([]string{"nothing"}); err == nil {
		t.Error("an unknown case is accepted")
	}
}
