package idmap

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// start runs a table until stop is called.
func start(t *testing.T, table *Table) (_ *Table, stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		table.Run(ctx)
	}()

	return table, func() {
		cancel()
		<-done
	}
}

// settle waits for a user's lookup and returns the groups.
func settle(table *Table, uid uint32) []uint32 {
	groups, settled := table.Groups(netip.Addr{}, uid)
	if settled != nil {
		Wait(context.Background(), settled)
		groups, _ = table.Groups(netip.Addr{}, uid)
	}
	return groups
}

// service is a name service that the test controls.
type service struct {
	groups []uint32
	err    error
	asked  atomic.Int64
	hangs  bool
}

func (s *service) lookup(ctx context.Context, _ query) ([]uint32, error) {
	s.asked.Add(1)
	if s.hangs {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return s.groups, s.err
}

func TestAnswersAreKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		table := New(slog.New(slog.NewTextHandler(&log, nil)))
		s := &service{groups: []uint32{1, 2}}
		table.lookup = s.lookup
		_, stop := start(t, table)
		defer stop()

		check := func(what string, want []uint32, asked int64) {
			t.Helper()
			got := settle(table, 7)
			synctest.Wait()
			if !slices.Equal(got, want) || s.asked.Load() != asked {
				t.Errorf("%s: %d after %d lookups, want %d after %d", what, got, s.asked.Load(), want, asked)
			}
		}

		check("first", []uint32{1, 2}, 1)
		s.groups = []uint32{3}
		check("again", []uint32{1, 2}, 1)

		time.Sleep(refreshAge)
		check("the old answer while a new one is had", []uint32{1, 2}, 2)
		check("the new one", []uint32{3}, 2)

		s.groups = nil
		s.err = errors.New("no id here")
		time.Sleep(refreshAge)
		check("while the service fails", []uint32{3}, 3)
		check("and does not answer", []uint32{3}, 3)
		if got := strings.Count(log.String(), "no id here"); got != 1 {
			t.Errorf("the log has the failure %d times, want once:\n%s", got, log.String())
		}
	})
}

// A hung name service delays a call only briefly, and does not delay calls whose lookups do not fit
// into the queue.
func TestServiceHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := New(slog.New(slog.DiscardHandler))
		table.lookup = (&service{hangs: true}).lookup
		_, stop := start(t, table)
		defer stop()

		began := time.Now()
		if groups := settle(table, 7); groups != nil || time.Since(began) != lookupTimeout {
			t.Errorf("got the groups %d after %s, want none after %s", groups, time.Since(began), lookupTimeout)
		}

		for uid := range uint32(2 * maxQueued) {
			table.Groups(netip.Addr{}, 1000+uid)
		}
		if _, settled := table.Groups(netip.Addr{}, 7*maxQueued); settled != nil {
			t.Error("a call waits for its lookup although the queue is full")
		}
	})
}

func TestFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broken := errors.New("the directory does not answer")
		table := New(slog.New(slog.DiscardHandler))
		table.lookup = func(_ context.Context, q query) ([]uint32, error) {
			if q.uid == 0 {
				return []uint32{0}, nil
			}
			return nil, broken
		}

		var running sync.WaitGroup
		running.Go(func() { table.Run(t.Context()) })
		t.Cleanup(running.Wait)

		for _, step := range []struct {
			uid   uint32
			after time.Duration
			want  error
		}{{1, retryDelay, broken}, {0, 0, nil}, {2, 3 * retryDelay, nil}} {
			table.Groups(netip.Addr{}, step.uid)
			time.Sleep(step.after)
			synctest.Wait()
			if table.Failure() != step.want {
				t.Errorf("%v after a lookup of user %d: %v, want %v", step.after, step.uid, table.Failure(), step.want)
			}
		}
	})
}
