package address

import (
	"errors"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// fakeTables is a list of interfaces that a test can change.
type fakeTables struct {
	links  atomic.Pointer[[]iface]
	listed atomic.Int32
	events chan []event
}

func (f *fakeTables) interfaces() ([]iface, error) {
	f.listed.Add(1)
	return *f.links.Load(), nil
}

func (f *fakeTables) subscribe() (events, error) { return fakeEvents(f.events), nil }

// fakeEvents delivers the events that a test injects. A nil batch means that events were missed.
type fakeEvents chan []event

func (f fakeEvents) next() ([]event, error) {
	all, ok := <-f
	switch {
	case !ok:
		return nil, errors.New("closed")
	case all == nil:
		return nil, errOverrun
	default:
		return all, nil
	}
}

func (f fakeEvents) Close() error {
	close(f)
	return nil
}

// TestMonitorListsWhenNeeded checks that renewing or moving an address does not trigger a listing,
// and that missed changes are detected.
func TestMonitorListsWhenNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own := netip.MustParsePrefix("10.9.0.1/24")
		moving := netip.MustParsePrefix("10.9.0.100/32")
		fake := &fakeTables{events: make(chan []event)}
		fake.links.Store(&[]iface{
			{index: 2, name: "eth0", networks: []netip.Prefix{own}},
			{index: 3, name: "holdfast0", isCarrier: true},
		})

		watcher := newMonitor(fake, slog.New(slog.DiscardHandler))
		defer watcher.close()
		told := make(chan struct{}, 1)
		unwatch := watcher.watch(moving.Addr(), told)
		defer unwatch()
		_, changed, err := watcher.view()
		if err != nil {
			t.Fatal(err)
		}

		for range 100 {
			fake.events <- []event{{linkIndex: 2, added: own}, {linkIndex: 3, added: moving}}
		}
		time.Sleep(time.Second)
		if n := fake.listed.Load(); n != 1 || len(told) > 0 {
			t.Errorf("after renewals: listed %d times and told %d times, want 1 and 0", n, len(told))
		}

		fake.events <- []event{{linkIndex: 3, removed: moving}}
		synctest.Wait()
		if n := fake.listed.Load(); n != 1 || len(told) != 1 {
			t.Errorf("after the address was lost: listed %d times and told %d times, want 1 and 1", n, len(told))
		}
		<-told

		fake.links.Store(&[]iface{{index: 2, name: "eth0"}})
		fake.events <- nil
		<-changed
		synctest.Wait()
		if links, _, _ := watcher.view(); len(links) != 1 || len(links[0].networks) > 0 || len(told) != 1 {
			t.Errorf("after an overrun: got %+v, told %d times; want one link without networks, told once",
				links, len(told))
		}

		// A burst of changes is coalesced.
		before := fake.listed.Load()
		for range 100 {
			fake.events <- []event{{linkIndex: 2}}
		}
		time.Sleep(time.Second)
		if n := fake.listed.Load() - before; n > 2 {
			t.Errorf("listed %d times for a burst of changes, want at most 2", n)
		}
	})
}
