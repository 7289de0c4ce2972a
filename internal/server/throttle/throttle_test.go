package throttle

import (
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/cluster/config"
)

const mib = 1 << 20

var ann, bob = netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")

// rig is a Limiter for the export /slow, whose requests are sent in the background.
type rig struct {
	*Limiter
	began   time.Time
	gone    chan struct{}
	running sync.WaitGroup

	mu      sync.Mutex
	passed  map[string][]time.Duration
	retries []time.Duration
	delayed map[Subject]int
}

func newRig(limit config.RateLimit, clients ...config.ClientLimit) *rig {
	r := &rig{
		began:   time.Now(),
		gone:    make(chan struct{}),
		passed:  map[string][]time.Duration{},
		delayed: map[Subject]int{},
	}
	r.Limiter = New(Config{
		MaxBytes: 256 * mib,
		Delayed:  func(s Subject) { r.delayed[s]++ },
		Forget:   func(s Subject) { delete(r.delayed, s) },
	})
	r.Configure(&config.VolumeSpec{
		Exports:      []config.Export{{Path: "/slow", Limit: limit}, {Path: "/fast"}},
		ClientLimits: clients,
	})
	return r
}

// send sends count writes, and notes under name when each has passed or must be sent again.
func (r *rig) send(name string, count int, client netip.Addr, export string, bytes int) {
	note := func(passed bool, retryIn time.Duration) {
		r.mu.Lock()
		defer r.mu.Unlock()

		elapsed := (time.Since(r.began) + retryIn).Round(time.Millisecond)
		if passed {
			r.passed[name] = append(r.passed[name], elapsed)
		} else {
			r.retries = append(r.retries, elapsed)
		}
	}

	for range count {
		ticket, retryIn := r.Enter(newRequest(client, export, bytes))
		if ticket == nil {
			note(retryIn == 0, retryIn)
			continue
		}
		r.running.Go(func() {
			note(ticket.Wait(r.gone), 0)
			ticket.Release()
		})
	}
	synctest.Wait()
}

// wantLast waits for all requests, and checks how many passed under name and when the last one did.
func (r *rig) wantLast(t *testing.T, name string, count int, want time.Duration) {
	t.Helper()
	r.running.Wait()
	if got := r.passed[name]; len(got) != count || got[count-1] != want {
		t.Errorf("%s passed at %v, want the last of %d at %v", name, got, count, want)
	}
}

func TestRates(t *testing.T) {
	for name, c := range map[string]struct {
		limit config.RateLimit
		bytes int
		last  time.Duration // of 41 requests
	}{
		"ops":               {config.RateLimit{Ops: 10}, 0, 3 * time.Second},
		"bytes":             {config.RateLimit{Bytes: 4 * mib}, mib, 9 * time.Second},
		"the lower of both": {config.RateLimit{Ops: 2, Bytes: 4 * mib}, mib, 19 * time.Second},
		"burst":             {config.RateLimit{Ops: 10, Burst: config.Duration(4 * time.Second)}, 0, 0},
		"no data":           {config.RateLimit{Bytes: mib}, 0, 0},
		"larger than the burst": {
			config.RateLimit{Bytes: 2 * mib, Burst: config.Duration(time.Millisecond)}, mib, 19999 * time.Millisecond,
		},
		"a burst without a limit": {config.RateLimit{Burst: 1}, mib, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRig(c.limit)
				r.send("slow", 41, ann, "/slow", c.bytes)
				r.send("fast", 41, ann, "/fast", c.bytes)
				r.wantLast(t, "slow", 41, c.last)
				r.wantLast(t, "fast", 41, 0)
			})
		})
	}
}

func TestBacklogHoldsUpNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(config.RateLimit{Ops: 1000, Bytes: 2 * mib})
		r.send("backlog", 50, ann, "/slow", mib)
		r.send("listing", 1, ann, "/slow", 0)
		r.send("other client", 1, bob, "/slow", mib)

		r.wantLast(t, "listing", 1, 0)
		r.wantLast(t, "other client", 1, 0)
		r.wantLast(t, "backlog", 50, 24*time.Second)
	})
}

func TestClientLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := func(s string) config.Network { return config.Network(netip.MustParsePrefix(s)) }
		r := newRig(config.RateLimit{Ops: 100}, config.ClientLimit{Match: network("10.0.0.2/32")}, config.ClientLimit{
			Match: network("10.0.0.0/8"),
			Ops:   1,
		})

		r.send("ann", 4, ann, "/slow", 0)
		r.send("ann", 4, ann, "/fast", 0)
		r.send("exempt", 50, bob, "/slow", 0)
		r.send("neighbor", 2, netip.MustParseAddr("10.0.0.3"), "/fast", 0)

		r.wantLast(t, "ann", 8, 6*time.Second)
		r.wantLast(t, "exempt", 50, 0)
		r.wantLast(t, "neighbor", 2, 0)
		if len(r.delayed) != 1 || r.delayed[Subject{Client: ann}] != 5 {
			t.Errorf("the delayed requests are %v, want only 5 of %v", r.delayed, ann)
		}

		time.Sleep(forgetAfter + 3*time.Second)
		r.Sweep()
		if len(r.delayed)+len(r.buckets)+len(r.lanes)+r.waitingBytes != 0 {
			t.Errorf("the sweep left the counts %v, the buckets %v, the lanes %v and %d bytes; want nothing",
				r.delayed, r.buckets, r.lanes, r.waitingBytes)
		}
	})
}

func TestExcessIsSentAgainAtTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(config.RateLimit{Bytes: 10 * mib})
		r.send("a", 11+63+3, ann, "/slow", mib) // the burst, what fits in memory, and three more
		r.wantLast(t, "a", 11+63, 6300*time.Millisecond)

		want := []time.Duration{100 * time.Millisecond, 200 * time.Millisecond, 300 * time.Millisecond}
		if !slices.Equal(r.retries, want) {
			t.Errorf("retries at %v, want %v", r.retries, want)
		}
	})
}

func TestLongestDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(config.RateLimit{Ops: 1})
		r.send("a", 34, ann, "/slow", 0)
		r.wantLast(t, "a", 32, MaxDelay)
		if !slices.Equal(r.retries, []time.Duration{MaxDelay, MaxDelay}) {
			t.Errorf("retries at %v, want two at %v", r.retries, MaxDelay)
		}
	})
}

func TestClosedConnectionUsesNoAllowance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(config.RateLimit{Ops: 1})
		r.send("gone", 20, ann, "/slow", 0)
		close(r.gone)
		r.wantLast(t, "gone", 2, 0)

		r.gone = nil
		r.send("next", 1, ann, "/slow", 0)
		r.wantLast(t, "next", 1, time.Second)
	})
}

func BenchmarkEnter(b *testing.B) {
	r := newRig(config.RateLimit{Ops: 1 << 31})
	request := newRequest(ann, "/slow", 0)
	for b.Loop() {
		r.Enter(request)
	}
}
