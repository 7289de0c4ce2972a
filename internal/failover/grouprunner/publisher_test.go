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
			r.stops = r.stops + 1
		}
	})
	return nil
}

func (r *route) check(context.Context) (is condition, err error) {
	r.with(func() {
		switch {
		case r.started && r.fails != nil:
			is, err = failing, r.fails
		case r.started && r.to == "here":
			is = up
		default:
			is, err = down, errors.New("not here")
		}
	})
	return is, err
}

func (*route) limit(string) time.Duration { return time.Minute }

func startCloudAddress(t *testing.T, r *route) (*cloudAddress, error) {
	a := &cloudAddress{publisher: newPublisher("holdfast:test", r, slog.New(slog.DiscardHandler)), mayRun: func() bool { return true }}
	t.Cleanup(func() { _ = a.close() })
	return a, a.start(t.Context())
}

func TestPublisherRepairsWithoutStopping(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &route{}
		a, err := startCloudAddress(t, r)
		if st := a.status(); err != nil || !st.Published || st.For != 0 {
			t.Fatal(st, err)
		}
		steal := func(within time.Duration) {
			t.Helper()
			r.with(func() { r.to = "rival" })
			time.Sleep(within + time.Millisecond)
			r.with(func() {
				if r.to != "here" || r.stops != 0 {
					t.Errorf("after %v, the route leads to %s, and the agent was stopped %d times", within, r.to, r.stops)
				}
			})
		}
		steal(verifySoon)
		time.Sleep(time.Hour)
		for range maxRepairs {
			steal(verifyEvery)
		}
		if st := a.status(); !strings.Contains(st.Problem, "another machine") {
			t.Errorf("a rival is not reported: %+v", st)
		}
		time.Sleep(2 * lateCallWindow)
		if st := a.status(); st.Problem != "" {
			t.Errorf("the rival is gone: %+v", st)
		}
	})
}

func TestPublisherOutlastsFailingAPI(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &route{fails: errors.New("throttled")}
		a, err := startCloudAddress(t, r)
		if err != nil {
			t.Fatal(err)
		}
		expect := func(published bool, problem string) {
			t.Helper()
			if st := a.status(); st.Published != published || st.Problem != problem {
				t.Errorf("status: %+v", st)
			}
			if is, err := a.check(t.Context()); is != up || err != nil {
				t.Errorf("the group would be restarted: %v", err)
			}
		}
		time.Sleep(time.Hour)
		expect(false, "throttled")
		r.with(func() {
			if most := int(2*time.Hour/maxBackoff) + 20; r.starts > most {
				t.Errorf("%d attempts in an hour", r.starts)
			}
			r.fails = nil
		})
		time.Sleep(maxBackoff)
		expect(true, "")
		r.with(func() { r.fails = errors.New("unreachable") })
		time.Sleep(time.Minute)
		expect(true, "unreachable")
	})
}

func TestMisconfiguredCloudAddressFailsToStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if _, err := startCloudAddress(t, &route{fails: &unableError{"no such parameter"}}); err == nil {
			t.Error("the group started")
		}
	})
}

func TestVolumeAddressFollowsOrders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &route{}
		var (
			orders  []failover.PublishOrder
			reports []failover.PublishReport
			silence error
		)
		v := &volumeAddresses{open: func(*failover.PublishOrder) resource { return r }, cfg: &Config{
			Log: slog.New(slog.DiscardHandler),
			Publish: func(_ context.Context, got []failover.PublishReport) (o []failover.PublishOrder, err error) {
				r.with(func() { reports, o, err = got, orders, silence })
				return o, err
			},
		}}
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { v.run(ctx) })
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
			{"a successor", func() { r.to = "successor" }, time.Minute, 1, 1, false},
			{"a leader again", claim("2"), time.Minute, 2, 1, true},
			{"the node hangs", func() { silence = errors.New("timeout") }, time.Minute, 2, 2, false},
			{"the node is back", func() { silence = nil }, time.Minute, 3, 2, true},
			{"the volume is deleted", func() { orders = nil }, time.Minute, 3, 3, false},
		} {
			r.with(step.change)
			time.Sleep(step.lasts)
			r.with(func() {
				if published := len(reports) == 1 && reports[0].Published; r.starts != step.starts || r.stops != step.stops || published != step.published {
					t.Errorf("%s: %d starts, %d stops, reports %+v", step.name, r.starts, r.stops, reports)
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
		go p.keep(ctx, func() bool { return true }, nil)
		for _, answers := range []bool{false, true} {
			s.answers.Store(answers)
			time.Sleep(time.Minute)
			if st := p.status(); st.Published || st.Misdirected != answers {
				t.Errorf("the monitor answers: %v; status: %+v", answers, st)
			}
		}
	})
}
