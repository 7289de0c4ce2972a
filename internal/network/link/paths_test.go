package link

import (
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"time"
)

func TestStuck(t *testing.T) {
	const large = 1
	passing := connHistory{latest: sample{ackedBytes: 100}}
	late := func(looks int) (s connHistory) {
		for range looks {
			s = s.withSample(sample{awaitingAck: true, timeouts: 1})
		}
		return s
	}

	unsent := func(windowOpen bool) (s connHistory) {
		for range stuckSamples {
			s = s.withSample(sample{hasUnsent: true, windowOpen: windowOpen})
		}
		return s
	}

	for name, test := range map[string]struct {
		steps []connHistory
		loss  float64
		want  []int
	}{
		"all is well":                           {[]connHistory{passing, passing}, 0, nil},
		"one is late":                           {[]connHistory{passing, late(stuckSamples - 1)}, 0, nil},
		"one is stuck":                          {[]connHistory{passing, late(stuckSamples)}, 0, []int{large}},
		"one is stuck, but packets are lost":    {[]connHistory{passing, late(stuckSamples)}, 0.2, nil},
		"stuck for longer than chance explains": {[]connHistory{passing, late(lossySamples)}, 0.2, []int{large}},
		"nothing gets through":                  {[]connHistory{late(9), late(9)}, 0, nil},
		"the other side is slow to read": {
			[]connHistory{passing, connHistory{}.withSample(sample{probes: 4})}, 0, nil,
		},
		"its own firewall blocks one": {[]connHistory{passing, unsent(true)}, 0, []int{large}},
		"the window is closed":        {[]connHistory{passing, unsent(false)}, 0, nil},
		"there are none":              {nil, 0, nil},
	} {
		if got := findStuck(test.steps, test.loss); !slices.Equal(got, test.want) {
			t.Errorf("%s: %v, want %v", name, got, test.want)
		}
	}
}

// TestMoved checks a connection that is stuck because a machine changed its address.
func TestMoved(t *testing.T) {
	was := endpoints{netip.MustParseAddr("10.0.0.11"), netip.MustParseAddr("10.0.0.99")}
	is := endpoints{was.local, netip.MustParseAddr("10.0.0.12")}
	steps := []connHistory{{latest: sample{ackedBytes: 100}, addrs: is}, {addrs: was}, {addrs: is}}

	if stuckDueToSize(steps, nil) {
		t.Error("packet size is blamed although no connection is stuck")
	}
	if stuckDueToSize(steps, []int{1}) {
		t.Error("packet size is blamed for a connection to a former address")
	}
	if !stuckDueToSize(steps, []int{1, 2}) {
		t.Error("packet size is not blamed although another connection between the same addresses works")
	}
}

// TestPausedMachine checks connections that resume one after the other.
func TestPausedMachine(t *testing.T) {
	waiting := sample{awaitingAck: true, timeouts: 3}
	steps := []connHistory{{before: waiting, latest: sample{ackedBytes: 100}}, {before: waiting, latest: waiting}}
	if stuckDueToSize(steps, []int{1}) {
		t.Error("packet size is blamed although all connections were stuck")
	}
}

func TestNeedlessRetransmissionsAreNoLoss(t *testing.T) {
	for duplicates, want := range map[uint64]float64{0: 0.1, 5: 0.05, 10: 0, 11: 0} {
		var window losses
		window.add(100, 10, 0)
		window.add(0, 0, duplicates)
		if got := window.resentFraction(); got != want {
			t.Errorf("%d of 10 retransmissions were needless: got a loss of %v, want %v", duplicates, got, want)
		}
	}
}

// TestTrials checks that large packets are used again once they get through, and that trials back
// off further with each relapse.
func TestTrials(t *testing.T) {
	now := time.Unix(0, 0)
	paths := NewPaths(slog.New(slog.DiscardHandler), nil /* meter */)
	paths.now = func() time.Time { return now }
	// due returns how long it takes until a trial is due.
	due := func() time.Duration {
		began := now
		for !paths.TrialDue(1) {
			now = now.Add(time.Second)
		}
		return now.Sub(began)
	}

	if paths.TrialDue(1) {
		t.Error("a trial is due although nothing was lost")
	}

	paths.recordFallback(1, 1)
	for i, want := range []time.Duration{1, 2, 4, 8, 16, 32, 60, 60} {
		if got := due(); got != want*time.Second {
			t.Errorf("trial %d after %v, want %v", i, got, want*time.Second)
		}
		paths.RecordTrial(1, false /* passed */)
	}

	due()
	paths.SkipTrial(1)
	pause := due()
	if pause != time.Minute || paths.Path(1).LargeLost {
		t.Errorf("after a skipped trial: got a pause of %v and %+v, want 1m and no LargeLost", pause, paths.Path(1))
	}

	paths.RecordTrial(1, true /* passed */)
	if paths.sizeIndexFor(1) != 0 {
		t.Error("large packets get through and are not used")
	}

	var pauses []time.Duration
	for range 14 {
		paths.recordFallback(1, 1)
		pauses = append(pauses, due())
		paths.RecordTrial(1, true /* passed */)
	}
	if !slices.IsSorted(pauses) || pauses[0] > 5*time.Second || pauses[13] != time.Hour {
		t.Errorf("got trials after %v, want pauses that grow from at most 5s to 1h", pauses)
	}

	now = now.Add(2 * time.Hour)
	paths.recordFallback(1, 1)
	if got := due(); got != time.Second {
		t.Errorf("after hours without a fault, a trial comes after %v, want 1s", got)
	}
}
