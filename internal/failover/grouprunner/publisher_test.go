package grouprunner

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/failover"
)

// route is a cloud's route, and the agent that directs it to the machine "here".
type route struct {
	mu            sync.Mutex
	to            string
	started       bool
	fails         error
	starts, stops int
}

func (r *route) with(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *route) start(context.Context) (err error) {
	r.with(func() {
		r.starts++
		r.started = true
		err = r.fails
		if err == nil {
			r.to = "here"
		}
	})
	return err
}

func (r *route) stop(context.Context) error {
	r.with(func() {
		if r.started {
			r.started = false
			r.stops++
		}
	})
	return nil
}

func (r *route) check(context.Context) (condition, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	switch {
	case r.started && r.fails != nil:
		return failing, r.fails
	case r.started && r.to == "here":
		return up, nil
	default:
		return down, errors.New("not here")
	}
}

func (*route) limit(string) time.Duration { return time.Minute }

func startCloudAddress(t *testing.T, cloud *route) (*cloudAddress, error) {
	floating := &cloudAddress{
		publisher: newPublisher("holdfast:test", cloud, slog.New(slog.DiscardHandler)),
		mayRun:    func() bool { return true },
	}
	t.Cleanup(func() { _ = floating.close() })

	err := floating.start(t.Context())
	return floating, err
}

func TestPublisherRepairsWithoutStopping(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cloud := &route{}
		floating, err := startCloudAddress(t, cloud)
		if status := floating.status(); err != nil || !status.Published || status.For != 0 {
			t.Fatalf("after the start: got %+v, %v; want it published, with For 0", status, err)
		}

		steal := func(within time.Duration) {
			t.Helper()
			cloud.with(func() { cloud.to = "rival" })
			time.Sleep(within + time.Millisecond)
			cloud.with(func() {
				if cloud.to != "here" || cloud.stops != 0 {
					t.Errorf("after %v: got a route to %q and %d stops, want \"here\" and none",
						within, cloud.to, cloud.stops)
				}
			})
		}
		steal(verifySoon)

		time.Sleep(time.Hour)
		for range maxRepairs {
			steal(verifyEvery)
		}
		if status := floating.status(); !strings.Contains(status.Problem, "another machine") {
			t.Errorf("after repeated repairs: got %+v, want a problem about another machine", status)
		}

		time.Sleep(2 * lateCallWindow)
		if status := floating.status(); status.Problem != "" {
			t.Errorf("after the rival has gone: got %+v, want no problem", status)
		}
	})
}

func TestPublisherOutlastsFailingAPI(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cloud := &route{fails: errors.New("throttled")}
		floating, err := startCloudAddress(t, cloud)
		if err != nil {
			t.Fatal(err)
		}

		expect := func(published bool, problem string) {
			t.Helper()
			if status := floating.status(); status.Published != published || status.Problem != problem {
				t.Errorf("got the status %+v, want published: %v and the problem %q", status, published, problem)
			}
			if got, err := floating.check(t.Context()); got != up || err != nil {
				t.Errorf("check: got %v, %v; want up (%v), so that the group is not restarted", got, err, up)
			}
		}

		time.Sleep(time.Hour)
		expect(false, "throttled")
		cloud.with(func() {
			if most := int(2*time.Hour/maxBackoff) + 20; cloud.starts > most {
				t.Errorf("got %d attempts in an hour, want at most %d", cloud.starts, most)
			}
			cloud.fails = nil
		})

		time.Sleep(maxBackoff)
		expect(true, "")

		cloud.with(func() { cloud.fails = errors.New("unreachable") })
		time.Sleep(time.Minute)
		expect(true, "unreachable")
	})
}

func TestMisconfiguredCloudAddressFailsToStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if _, err := startCloudAddress(t, &route{fails: &unableError{"no such parameter"}}); err == nil {
			t.Error("a misconfigured address started, want an error")
		}
	})
}

func TestVolumeAddressFollowsOrders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cloud := &route{}
		var (
			orders  []failover.PublishOrder
			reports []failover.PublishReport
			silence error
		)
		addresses := &volumeAddresses{open: func(*failover.PublishOrder) resource { return cloud }, cfg: &Config{
			Log: slog.New(slog.DiscardHandler),
			Publish: func(_ context.Context, got []failover.PublishReport) ([]failover.PublishOrder, error) {
				cloud.mu.Lock()
				defer cloud.mu.Unlock()
				reports = got
				return orders, silence
			},
		}}

		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { addresses.run(ctx) })

		claim := func(c string) func() {
			return func() { orders = []failover.PublishOrder{{Volume: "main", Agent: "a:b", Claim: c}} }
		}
		for _, step := range []struct {
			name          string
			change        func()
			lasts         time.Duration
			starts, stops int
			published     bool
		}{
			{"a follower", claim(""), time.Minute, 0, 0, false},
			{"a leader", claim("1"), time.Second, 1, 0, true},
			{"a lapse of the lease", claim(""), withdrawAfter / 2, 1, 0, false},
			{"the lease again", claim("1"), time.Minute, 1, 0, true},
			// Until the runner has heard of it, a check may still restore the route.
			{"deposed", claim(""), withdrawAfter / 2, 1, 0, false},
			{"a successor", func() { cloud.to = "successor" }, time.Minute, 1, 1, false},
			{"a leader again", claim("2"), time.Minute, 2, 1, true},
			{"the node hangs", func() { silence = errors.New("timeout") }, time.Minute, 2, 2, false},
			{"the node is back", func() { silence = nil }, time.Minute, 3, 2, true},
			{"the volume is deleted", func() { orders = nil }, time.Minute, 3, 3, false},
		} {
			cloud.with(step.change)
			time.Sleep(step.lasts)
			cloud.with(func() {
				published := len(reports) == 1 && reports[0].Published
				if cloud.starts != step.starts || cloud.stops != step.stops || published != step.published {
					t.Errorf("%s: got %d starts, %d stops, reports %+v; want %d, %d, published: %v",
						step.name, cloud.starts, cloud.stops, reports, step.starts, step.stops, step.published)
				}
			})
		}

		cancel()
		running.Wait()
	})
}

// scripted is an agent that cannot be started. Its monitor works only while answers is set.
type scripted struct {
	route
	answers, tried atomic.Bool
}

func (s *scripted) start(context.Context) error {
	s.tried.Store(true)
	return errors.New("throttled")
}

func (s *scripted) check(context.Context) (condition, error) {
	if !s.tried.Load() || s.answers.Load() {
		return down, errors.New("not here")
	}
	return failing, errors.New("throttled")
}

func TestMisdirectedNeedsEvidence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scripted{}
		p := newPublisher("holdfast:test", s, slog.New(slog.DiscardHandler))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go p.keepPublished(ctx, func() bool { return true }, nil)

		for _, answers := range []bool{false, true} {
			s.answers.Store(answers)
			time.Sleep(time.Minute)
			if status := p.status(); status.Published || status.Misdirected != answers {
				t.Errorf("got the status %+v, want it unpublished, and misdirected: %v", status, answers)
			}
		}
	})
}
