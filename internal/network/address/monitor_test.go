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
	switch all, ok := <-f; {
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
		f := &fakeTables{events: make(chan []event)}
		f.links.Store(&[]iface{{index: 2, name: "eth0", networks: []netip.Prefix{own}}, {index: 3, name: "holdfast0", isCarrier: true}})
		m := newMonitor(f, slog.New(slog.DiscardHandler))
		defer m.close()
		told := make(chan struct{}, 1)
		defer m.watch(moving.Addr(), told)()
		_, changed, err := m.view()
		if err != nil {
			t.Fatal(err)
		}
		for range 100 {
			f.events <- []event{{link: 2, added: own}, {link: 3, added: moving}}
		}
		time.Sleep(time.Second)
		if n := f.listed.Load(); n != 1 || len(told) > 0 {
			t.Errorf("listed %d times, told %d times, for nothing", n, len(told))
		}
		f.events <- []event{{link: 3, removed: moving}}
		synctest.Wait()
		if n := f.listed.Load(); n != 1 || len(told) != 1 {
			t.Errorf("listed %d times, told %d times, when the address was lost", n, len(told))
		}
		<-told
		f.links.Store(&[]iface{{index: 2, name: "eth0"}})
		f.events <- nil
		<-changed
		synctest.Wait()
		if links, _, _ := m.view(); len(links) != 1 || len(links[0].networks) > 0 || len(told) != 1 {
			t.Errorf("after an overrun: %+v, told %d times", links, len(told))
		}
		// A burst of changes is coalesced.
		before := f.listed.Load()
		for range 100 {
			f.events <- []event{{link: 2}}
		}
		time.Sleep(time.Second)
		if n := f.listed.Load() - before; n > 2 {
			t.Errorf("listed %d times for changes at once", n)
		}
	})
}
