package address

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
)

// fakeNetwork is a network with one interface that expires addresses as the kernel does.
type fakeNetwork struct {
	mu      sync.Mutex
	expires time.Time // zero when the address is absent
	frames  int
	tickles int
	addErr  error
	where   string // device and prefix of the last add

	tickled     atomic.Int64  // clients, whereas tickles counts the calls
	tickleTakes time.Duration // for each client

	carrierErr error
	listenErr  error
	guardErr   error
	guarded    bool
	alone      bool                    // there is no other address in the network
	unplugged  atomic.Bool             // the interface has no link
	ports      []*fakePort             // the ports opened so far
	answer     func(m *message) []byte // the neighbors' reply to a query; may be nil
	sent       []message               // the messages in the frames sent
	listed     atomic.Int32            // how often the interfaces were listed
}

// fakePort delivers the frames that a test injects.
type fakePort struct {
	frames chan []byte
	closed chan struct{}
}

func (p *fakePort) Read(b []byte) (int, error) {
	select {
	case f := <-p.frames:
		return copy(b, f), nil
	case <-p.closed:
		return 0, io.ErrClosedPipe
	}
}

func (p *fakePort) Close() error {
	close(p.closed)
	return nil
}

func (p *fakePort) filter(_, _ []netip.Addr) error { return nil }

func (f *fakeNetwork) join(device, netip.Addr) (io.Closer, error) { return io.NopCloser(nil), nil }

func (f *fakeNetwork) route(_ device, to netip.Prefix, _ netip.Addr) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.where += " with " + to.String()
	return nil
}

func (f *fakeNetwork) unroute(device, netip.Prefix) error { return nil }

func (f *fakeNetwork) abortStranded([]netip.Addr) error { return nil }

func (f *fakeNetwork) subscribe() (events, error) { return make(fakeEvents), nil }

func (f *fakeNetwork) interfaces() ([]iface, error) {
	f.listed.Add(1)
	eth0 := iface{index: 2, name: "eth0", mac: net.HardwareAddr{2, 0, 0, 0, 0, 1}, up: !f.unplugged.Load()}
	if !f.alone {
		eth0.networks = []netip.Prefix{netip.MustParsePrefix("10.94.0.11/24"), netip.MustParsePrefix("fd00::b/64")}
	}
	return []iface{eth0}, nil
}

func (f *fakeNetwork) listen(device, uint16) (port, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.listenErr != nil {
		return nil, f.listenErr
	}

	p := &fakePort{frames: make(chan []byte, 16), closed: make(chan struct{})}
	f.ports = append(f.ports, p)
	return p, nil
}

func (f *fakeNetwork) macs() ([]net.HardwareAddr, error) { return nil, nil }

func (f *fakeNetwork) guard(device, netip.Addr, time.Duration) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.guarded = true
	return f.guardErr
}

func (f *fakeNetwork) isGuarded() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.guarded
}

func (f *fakeNetwork) closeGuard(device, netip.Addr) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.guarded = false
	return nil
}

func (f *fakeNetwork) unguard(netip.Addr) error { return nil }

func (f *fakeNetwork) Close() error { return nil }

func (f *fakeNetwork) answersForAll(device) bool { return true }

// arrive delivers a frame to the most recently opened port.
func (f *fakeNetwork) arrive(frame []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ports[len(f.ports)-1].frames <- frame
}

func (f *fakeNetwork) carrier() (device, io.Closer, error) {
	return device{index: 3, name: "holdfast0", isCarrier: true}, io.NopCloser(nil), f.carrierErr
}

func (f *fakeNetwork) add(d device, p netip.Prefix, lifetime time.Duration) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.where = d.name + " " + p.String()
	if f.addErr == nil {
		f.expires = time.Now().Add(lifetime)
	}
	return f.addErr
}

func (f *fakeNetwork) addCarried(d device, p netip.Prefix, _ netip.Addr, lifetime time.Duration) error {
	return f.add(d, p, lifetime)
}

func (f *fakeNetwork) remove(device, netip.Prefix) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.expires = time.Time{}
	return nil
}

func (f *fakeNetwork) send(_ device, frame []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.frames++
	sent, ok := parseFrame(frame)
	if !ok {
		return nil
	}
	f.sent = append(f.sent, sent)

	if f.answer != nil {
		if reply := f.answer(&sent); reply != nil {
			f.ports[len(f.ports)-1].frames <- reply
		}
	}
	return nil
}

func (f *fakeNetwork) tickle(_ netip.AddrPort, clients []netip.AddrPort) error {
	time.Sleep(time.Duration(len(clients)) * f.tickleTakes)

	f.mu.Lock()
	defer f.mu.Unlock()
	f.tickles++
	f.tickled.Add(int64(len(clients)))
	return nil
}

// counts returns how many frames were sent, and how often clients were tickled.
func (f *fakeNetwork) counts() (frames, tickles int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.frames, f.tickles
}

func (f *fakeNetwork) present() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return time.Now().Before(f.expires)
}

// newTestManager creates a manager on its own fake network, after applying the change functions.
func newTestManager(t *testing.T, mayHold func() bool, change ...func(*Config, *fakeNetwork)) (*Manager, *fakeNetwork) {
	t.Helper()
	cfg := Config{
		Prefix: netip.MustParsePrefix("10.94.0.100/24"), Device: "eth0", Lifetime: 2 * time.Second, MayHold: mayHold,
		Logger: slog.New(slog.DiscardHandler),
	}
	fake := &fakeNetwork{}
	for _, apply := range change {
		apply(&cfg, fake)
	}

	cfg.Host = newHost(fake, cfg.Logger)
	manager, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { closeManager(t, manager) })
	return manager, fake
}

func closeManager(t *testing.T, m *Manager) {
	t.Helper()
	if err := errors.Join(m.Close(), m.host.Close()); err != nil {
		t.Error(err)
	}
}

// withClient configures one client to tickle.
func withClient(c *Config, _ *fakeNetwork) {
	c.Clients = func() (uint16, []netip.AddrPort) {
		return 2049, []netip.AddrPort{netip.MustParseAddrPort("10.94.0.51:801")}
	}
}

func TestManagerKeepsAndReleases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		manager, fake := newTestManager(t, func() bool { return true }, withClient)
		if err := manager.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}
		if !fake.present() || !manager.Describe().Held {
			t.Fatal("the address is not there after Acquire")
		}

		for range 20 {
			time.Sleep(time.Second)
			if !fake.present() {
				t.Fatal("the address ran out while it was held")
			}
		}
		rounds := 1 + len(announceAfter)
		if fake.frames != 2*rounds || fake.tickles != rounds {
			t.Errorf("%d frames and %d tickles, want %d and %d", fake.frames, fake.tickles, 2*rounds, rounds)
		}

		// The lease lapsed briefly and has been regained.
		if err := manager.Acquire(t.Context()); err != nil || fake.frames != 2*rounds {
			t.Errorf("acquiring a held address: got the error %v and %d frames, want neither",
				err, fake.frames-2*rounds)
		}

		if err := manager.Release(); err != nil {
			t.Fatal(err)
		}
		if fake.present() || manager.Describe().Held {
			t.Error("the address is there after Release")
		}
	})
}

// TestFlush imitates `ip addr flush`, which removes the address in rounds until it is gone, and
// checks that the flush terminates.
func TestFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		manager, fake := newTestManager(t, func() bool { return true })
		if err := manager.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)

		rounds := 0
		for ; fake.present() && rounds < 10; rounds++ {
			_ = fake.remove(device{}, manager.cfg.Prefix)
			manager.host.monitor.mu.Lock()
			manager.host.monitor.notifyLocked(manager.cfg.Prefix.Addr())
			manager.host.monitor.mu.Unlock()
			synctest.Wait()
		}
		if rounds != 2 {
			t.Errorf("it took %d rounds, want 2: the address is back at once the first time only", rounds)
		}

		time.Sleep(retakeEvery)
		synctest.Wait()
		if !fake.present() {
			t.Error("the address is not back after the flush")
		}
	})
}

// TestPluggedIn checks that the address is announced again when the link returns, because clients
// miss announcements sent just as the cable is pulled.
func TestPluggedIn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		manager, fake := newTestManager(t, func() bool { return true }, withClient)
		if err := manager.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}

		for _, unplugged := range []bool{true, false} {
			fake.unplugged.Store(unplugged)
			wait.Notify(manager.host.monitor.dirty)
			<-time.After(10 * time.Second)
			if _, tickles := fake.counts(); !unplugged && tickles != 2*(1+len(announceAfter)) {
				t.Errorf("%d tickles, want those of the beginning and as many again", tickles)
			}
		}
	})
}

// TestManagerRegains checks that an address that temporarily may not be held, as after a pause of
// the process, is removed at the next renewal. As soon as it may be held again, it is restored and
// announced and its clients are tickled, without a call to Acquire.
func TestManagerRegains(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var leads atomic.Bool
		leads.Store(true)
		manager, fake := newTestManager(t, leads.Load, withClient)
		if err := manager.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}

		for range 2 {
			time.Sleep(10 * time.Second)
			leads.Store(false)
			time.Sleep(time.Second)
			if fake.present() || manager.Describe().Held {
				t.Fatal("the address is still there although it may not be held")
			}

			time.Sleep(10 * time.Second)
			frames, tickles := fake.counts()
			leads.Store(true)
			time.Sleep(mayHoldPollInterval)
			if !fake.present() || !manager.Describe().Held {
				t.Fatal("the address is not back although it may be held again")
			}
			if nowFrames, nowTickles := fake.counts(); nowFrames != frames+2 || nowTickles != tickles+1 {
				t.Errorf("%d frames and %d tickles when it came back, want 2 and 1",
					nowFrames-frames, nowTickles-tickles)
			}
		}

		if err := manager.Release(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if fake.present() {
			t.Error("the address came back after Release")
		}
	})
}

func TestManagerEndsWithContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		manager, fake := newTestManager(t, func() bool { return true })
		ctx, cancel := context.WithCancel(t.Context())
		if err := manager.Acquire(ctx); err != nil {
			t.Fatal(err)
		}

		cancel()
		synctest.Wait()
		if fake.present() || manager.Describe().Held {
			t.Error("the address outlived its context")
		}
	})
}

func TestManagerAcquireFails(t *testing.T) {
	manager, fake := newTestManager(t, func() bool { return true })
	fake.addErr = errors.New("no")
	if err := manager.Acquire(t.Context()); !errors.Is(err, fake.addErr) {
		t.Errorf("got %v, want the network's error %q", err, fake.addErr)
	}
	if manager.Describe().Held {
		t.Error("the address is described as held although it could not be added")
	}
}

func TestNewRejects(t *testing.T) {
	valid := Config{
		Host:    NewHost(platform.OS, slog.New(slog.DiscardHandler)),
		Prefix:  netip.MustParsePrefix("10.94.0.100/24"),
		MayHold: func() bool { return true },
	}
	for name, change := range map[string]func(*Config){
		"no host":              func(c *Config) { c.Host = nil },
		"no address":           func(c *Config) { c.Prefix = netip.Prefix{} },
		"no way to ask":        func(c *Config) { c.MayHold = nil },
		"lifetime too short":   func(c *Config) { c.Lifetime = 500 * time.Millisecond },
		"lifetime not seconds": func(c *Config) { c.Lifetime = 2500 * time.Millisecond },
	} {
		c := valid
		change(&c)
		if _, err := New(c); err == nil {
			t.Errorf("%s: got no error, want one", name)
		}
	}

	if _, err := New(valid); err != nil {
		t.Error(err)
	}
}

// TestManagerPlaces checks where the address is placed.
func TestManagerPlaces(t *testing.T) {
	for _, tt := range []struct {
		prefix     string
		carrierErr error
		alone      bool
		want       string
	}{
		{"10.94.0.100/24", nil, false, "holdfast0 10.94.0.100/32"},
		{"10.94.0.100/24", nil, true, "eth0 10.94.0.100/32 with 10.94.0.0/24"},
		{"10.94.0.100/24", errors.New("no tun here"), false, "eth0 10.94.0.100/32"},
		{"fd00::64/64", nil, false, "holdfast0 fd00::64/128"},
		{"fd00::64/64", nil, true, "eth0 fd00::64/64"},
	} {
		manager, fake := newTestManager(t, func() bool { return true }, func(cfg *Config, fake *fakeNetwork) {
			cfg.Prefix = netip.MustParsePrefix(tt.prefix)
			fake.carrierErr = tt.carrierErr
			fake.alone = tt.alone
		})

		if err := manager.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}
		if fake.where != tt.want {
			t.Errorf("%s: on %s, want %s", tt.prefix, fake.where, tt.want)
		}

		if err := manager.Release(); err != nil {
			t.Error(err)
		}
		if fake.present() {
			t.Errorf("%s is there after Release", tt.prefix)
		}
	}
}

// TestManyClientsAreTickledLessOften checks the rate limit on tickles. Each round takes CPU time
// away from the clients that are reconnecting.
func TestManyClientsAreTickledLessOften(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		manager, fake := newTestManager(t, func() bool { return true }, func(c *Config, _ *fakeNetwork) {
			c.Clients = func() (uint16, []netip.AddrPort) {
				return 2049, slices.Repeat([]netip.AddrPort{netip.MustParseAddrPort("10.94.0.51:801")}, 20000)
			}
		})
		if err := manager.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}

		time.Sleep(10 * time.Second)
		if tickles := fake.tickled.Load(); tickles != 2*20000 {
			t.Errorf("%d tickles, want only the first and the last round", tickles)
		}
	})
}

func (*fakeNetwork) translateGuests([]facedAddress) error { return nil }

func (*fakeNetwork) guestAddresses(int, func(macAddr) bool) ([]netip.Addr, error) { return nil, nil }
