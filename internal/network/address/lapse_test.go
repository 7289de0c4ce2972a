package address

import (
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/pace"
)

// TestLapse checks how long an address lasts without a lease, and that the node does nothing
// meanwhile that could take clients away from a successor.
func TestLapse(t *testing.T) {
	slow := new(pace.Meter)
	slow.Ticked(time.Time{}, pace.Timing{ElectionTimeout: pace.DefaultElectionTimeout + 3*time.Second})

	for name, tt := range map[string]struct {
		meter      *pace.Meter
		sole       bool
		carrierErr error
		lapse      time.Duration
		kept       bool
	}{
		"short":                     {lapse: 1500 * time.Millisecond, kept: true},
		"long":                      {lapse: 3 * time.Second},
		"short for slow nodes":      {meter: slow, lapse: 7 * time.Second, kept: true},
		"long for slow nodes":       {meter: slow, lapse: 9 * time.Second},
		"only copy":                 {sole: true, lapse: 11 * time.Minute, kept: true},
		"only copy with no carrier": {sole: true, carrierErr: errors.New("no tun"), lapse: 11 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var lapsed atomic.Bool
				mayHold := func() bool { return !lapsed.Load() }
				manager, fake := newTestManager(t, mayHold, withClient, func(cfg *Config, fake *fakeNetwork) {
					cfg.KeepDuringLapse = true
					cfg.Pace = tt.meter
					cfg.Sole = func() bool { return tt.sole }
					fake.carrierErr = tt.carrierErr
				})
				if err := manager.Acquire(t.Context()); err != nil {
					t.Fatal(err)
				}

				lapsed.Store(true)
				time.Sleep(tt.lapse)
				if held := manager.Describe().Held; fake.present() != tt.kept || held != tt.kept {
					t.Errorf("present: %t, held: %t; want both %t", fake.present(), held, tt.kept)
				}
				if frames, tickles := fake.counts(); frames != 2 || tickles != 1 {
					t.Errorf("%d frames and %d tickles, want only the 2 and 1 of Acquire", frames, tickles)
				}

				lapsed.Store(false)
				time.Sleep(time.Minute)
				if _, tickles := fake.counts(); !fake.present() || tickles == 1 {
					t.Errorf("after the lapse: present: %t, %d tickles; want the address and more tickles",
						fake.present(), tickles)
				}
			})
		})
	}
}

// TestNoAnswersWithoutLease checks that a process that wakes up ignores the queries that it finds.
func TestNoAnswersWithoutLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lapsed atomic.Bool
		manager, fake := newPeerManager(t, "fd00::64/64", func(cfg *Config, _ *fakeNetwork) {
			cfg.MayHold = func() bool { return !lapsed.Load() }
		})
		if err := manager.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}

		lapsed.Store(true)
		before, _ := fake.counts()
		fake.arrive(solicitationFrame(foreignMAC, manager.cfg.Prefix.Addr()))
		synctest.Wait()
		if after, _ := fake.counts(); after != before {
			t.Errorf("got %d answers, want none", after-before)
		}
	})
}

// TestSlowTickles checks that renewals do not wait for a round of tickles.
func TestSlowTickles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients = 20000
		manager, fake := newTestManager(t, func() bool { return true }, func(cfg *Config, fake *fakeNetwork) {
			fake.tickleTakes = 150 * time.Microsecond
			cfg.Clients = func() (uint16, []netip.AddrPort) {
				return 2049, slices.Repeat([]netip.AddrPort{netip.MustParseAddrPort("10.94.0.51:801")}, clients)
			}
		})
		if err := manager.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}

		for range 100 {
			if !fake.present() {
				t.Fatal("the address expired while clients were tickled")
			}
			time.Sleep(100 * time.Millisecond)
		}
		if tickles := fake.tickled.Load(); tickles != 2*clients {
			t.Errorf("%d tickles, want two for each of %d clients", tickles, clients)
		}
	})
}

// TestReminders checks that only the clients that have not connected are tickled after the address
// has expired on a hung holder.
func TestReminders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		prompt := netip.MustParseAddrPort("10.94.0.51:801")
		onOldHolder := netip.MustParseAddrPort("10.94.0.12:801")
		var returned atomic.Bool
		manager, fake := newTestManager(t, func() bool { return true }, func(cfg *Config, _ *fakeNetwork) {
			cfg.Clients = func() (uint16, []netip.AddrPort) { return 2049, []netip.AddrPort{prompt, onOldHolder} }
			cfg.Connected = func(client netip.AddrPort) bool { return client == prompt || returned.Load() }
		})
		if err := manager.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}

		time.Sleep(DefaultLifetime + time.Second/2)
		fake.tickled.Store(0)
		time.Sleep(time.Second)
		if got := fake.tickled.Swap(0); got != 1 {
			t.Errorf("after the old holder's address has expired: got %d tickles, want 1", got)
		}

		returned.Store(true)
		time.Sleep(time.Minute)
		if got := fake.tickled.Load(); got != 0 {
			t.Errorf("after all clients have connected: got %d tickles, want none", got)
		}
	})
}
