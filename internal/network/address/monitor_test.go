package address

import (
	"errors"
	"log/slog"
	"net/netip"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/platform"
)

// ip runs ip(8) in the namespace of the test.
func ip(t *testing.T, args string) {
	t.Helper()
	if out, err := exec.Command("ip", strings.Fields(args)...).CombinedOutput(); err != nil {
		t.Fatalf("ip %s: %v\n%s", args, err, out)
	}
}

func newTestHost(t *testing.T) *Host {
	h := NewHost(platform.OS, slog.New(slog.DiscardHandler))
	t.Cleanup(func() {
		if err := h.Close(); err != nil {
			t.Error(err)
		}
	})
	return h
}

// TestInterface checks that a caller of Host.Interface learns of every change immediately, through
// kernel events.
func TestInterface(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	h := newTestHost(t)
	prefix := netip.MustParsePrefix("10.9.0.100/24")
	now, changed, err := h.Interface(prefix, "")
	if de := (*DeviceError)(nil); !errors.As(err, &de) {
		t.Fatalf("without an interface: %+v, %v", now, err)
	}
	for _, c := range []struct {
		do   string
		want Interface
	}{
		{"link add v0 type veth peer name v1", Interface{}},
		{"addr add 10.9.0.1/24 dev v0", Interface{"v0", false}},
		{"link set v0 up", Interface{"v0", false}},
		{"link set v1 up", Interface{"v0", true}},
		{"link set v1 down", Interface{"v0", false}},
		{"link set v1 up", Interface{"v0", true}},
		{"link set v0 name lan0", Interface{"lan0", true}},
		{"addr flush dev lan0", Interface{}},
		{"route add 10.9.0.0/24 dev lan0", Interface{"lan0", true}},
		{"link del v1", Interface{}},
	} {
		start := time.Now()
		ip(t, c.do)
		for now != c.want || (err == nil) != (c.want != Interface{}) {
			select {
			case <-changed:
			case <-time.After(10 * time.Second):
				t.Fatalf("after ip %s: %+v, %v; want %+v", c.do, now, err, c.want)
			}
			now, changed, err = h.Interface(prefix, "")
		}
		t.Logf("ip %s: known after %v", c.do, time.Since(start).Round(time.Millisecond))
	}
}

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
		own, moving := netip.MustParsePrefix("10.9.0.1/24"), netip.MustParsePrefix("10.9.0.100/32")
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
