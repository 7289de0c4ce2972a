package address

import (
	"bytes"
	"errors"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

var (
	foreignMAC = net.HardwareAddr{2, 0, 0, 0, 0, 0x66}
	nodeMAC    = net.HardwareAddr{2, 0, 0, 0, 0, 0x0b}
	nodeIP     = netip.MustParseAddr("10.94.0.12")
)

// neighbors answers address queries with the MAC addresses in table.
func neighbors(table map[netip.Addr]net.HardwareAddr) func(*message) []byte {
	return func(m *message) []byte {
		if mac := table[m.target]; mac != nil {
			answer := *m
			answer.mac = macAddr(testMAC)
			return answerFrame(mac, &answer)
		}
		return nil
	}
}

// newPeerManager creates a manager that may hold prefix, in a cluster with another node at nodeIP.
func newPeerManager(t *testing.T, prefix string, change ...func(*Config, *fakeNetwork)) (*Manager, *fakeNetwork) {
	t.Helper()
	withPeer := func(c *Config, _ *fakeNetwork) {
		c.Prefix = netip.MustParsePrefix(prefix)
		c.Peers = func() []netip.Addr { return []netip.Addr{nodeIP} }
	}
	change = append([]func(*Config, *fakeNetwork){withPeer}, change...)
	return newTestManager(t, func() bool { return true }, change...)
}

// TestProbe checks how Acquire handles probe replies, and how long it takes.
func TestProbe(t *testing.T) {
	ip := netip.MustParseAddr("10.94.0.100")
	for _, tt := range []struct {
		name  string
		table map[netip.Addr]net.HardwareAddr
		ahead time.Duration // how long before Acquire the probe is sent; 0 for no early probe
		takes time.Duration
		taken bool
	}{
		{name: "nobody", takes: probeWait, taken: true},
		{name: "nobody, asked ahead", ahead: 100 * time.Millisecond, taken: true},
		{
			name:  "nobody, asked just before",
			ahead: 5 * time.Millisecond,
			takes: probeWait - 5*time.Millisecond,
			taken: true,
		},
		{name: "nobody, asked long before", ahead: 2 * time.Second, takes: probeWait, taken: true},
		{name: "a node that hangs", table: map[netip.Addr]net.HardwareAddr{ip: nodeMAC, nodeIP: nodeMAC}, taken: true},
		{
			name:  "a foreign host",
			table: map[netip.Addr]net.HardwareAddr{ip: foreignMAC, nodeIP: nodeMAC},
			takes: probeWait,
		},
		{
			name:  "a foreign host, probed in advance",
			table: map[netip.Addr]net.HardwareAddr{ip: foreignMAC},
			ahead: 100 * time.Millisecond,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				manager, fake := newPeerManager(t, "10.94.0.100/24")
				fake.answer = neighbors(tt.table)
				if tt.ahead > 0 {
					manager.Probe()
					time.Sleep(tt.ahead)
				}

				start := time.Now()
				err := manager.Acquire(t.Context())
				if took := time.Since(start); took != tt.takes {
					t.Errorf("took %v, want %v", took, tt.takes)
				}

				d := manager.Describe()
				if tt.taken {
					if err != nil || !d.Held || !fake.present() || d.Conflict != nil {
						t.Errorf("got %v, %+v, present=%v; want the address held and present, without a conflict",
							err, d, fake.present())
					}
					return
				}

				var conflict *ConflictError
				if !errors.As(err, &conflict) || !bytes.Equal(conflict.MAC, foreignMAC) ||
					!strings.Contains(err.Error(), foreignMAC.String()) {
					t.Errorf("got %v, want a ConflictError that names %v", err, foreignMAC)
				}
				if fake.present() || d.Held || d.Conflict == nil || !bytes.Equal(d.Conflict.MAC, foreignMAC) {
					t.Errorf("got %+v, present=%v; want the address neither held nor present, and a conflict with %v",
						d, fake.present(), foreignMAC)
				}

				// The foreign host goes away.
				fake.answer = nil
				if err := manager.Acquire(t.Context()); err != nil || manager.Describe().Conflict != nil {
					t.Errorf("second attempt: got the error %v and the conflict %+v, want neither",
						err, manager.Describe().Conflict)
				}
			})
		})
	}
}

// TestDefense checks that a held address is defended, at a limited rate, against a foreign host
// that announces it or answers probes for it, and that the conflict is cleared when the host is
// gone.
func TestDefense(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		manager, fake := newPeerManager(t, "10.94.0.100/24")
		if err := manager.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second) // wait out the initial announcements
		announced := func() int {
			fake.mu.Lock()
			defer fake.mu.Unlock()
			n := 0
			for _, s := range fake.sent {
				if s.claim == manager.cfg.Prefix.Addr() {
					n++
				}
			}
			return n
		}

		before := announced()
		claim := arpAnnouncement(foreignMAC, manager.cfg.Prefix.Addr(), arpReply)
		for range 40 { // for 4 s
			fake.arrive(claim)
			time.Sleep(100 * time.Millisecond)
		}

		c := manager.Describe().Conflict
		if c == nil || !bytes.Equal(c.MAC, foreignMAC) || !c.Last.After(c.Since) {
			t.Fatalf("got the conflict %+v, want a lasting one with %v", c, foreignMAC)
		}
		if n := announced() - before; n < 12 || n > 16 {
			t.Errorf("%d frames in 4 s, want a request and a reply each %v", n, defendEvery)
		}
		if !manager.Describe().Held {
			t.Fatal("the address was released to a foreign host")
		}

		time.Sleep(conflictExpiry + watchEvery)
		if c := manager.Describe().Conflict; c != nil {
			t.Errorf("got the conflict %+v, want none with a host that answers no probe", c)
		}

		// From now on the host answers probes, which shows that it is still present.
		fake.mu.Lock()
		fake.answer = neighbors(map[netip.Addr]net.HardwareAddr{manager.cfg.Prefix.Addr(): foreignMAC})
		fake.mu.Unlock()
		before = announced()
		time.Sleep(time.Minute)
		if n := announced() - before; n < 116 || n > 122 {
			t.Errorf("%d frames in a minute, want two for each answer", n)
		}
		if c := manager.Describe().Conflict; c == nil || time.Since(c.Last) > watchEvery {
			t.Errorf("got the conflict %+v, want one that was seen within %v", c, watchEvery)
		}

		fake.mu.Lock()
		fake.answer = nil
		fake.mu.Unlock()
		time.Sleep(conflictExpiry + watchEvery)
		if c := manager.Describe().Conflict; c != nil {
			t.Errorf("got the conflict %+v, want none after the foreign host has left", c)
		}
	})
}

// TestReassert checks that a hung node whose kernel claims the address is not a conflict, but
// causes the address to be announced again.
func TestReassert(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		manager, fake := newPeerManager(t, "10.94.0.100/24")
		fake.answer = neighbors(map[netip.Addr]net.HardwareAddr{nodeIP: nodeMAC})
		if err := manager.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)

		fake.mu.Lock()
		before := fake.frames
		fake.mu.Unlock()
		fake.arrive(arpAnnouncement(nodeMAC, manager.cfg.Prefix.Addr(), arpRequest))
		synctest.Wait()

		fake.mu.Lock()
		defer fake.mu.Unlock()
		if fake.frames != before+2 {
			t.Errorf("%d frames, want an announcement", fake.frames-before)
		}
		if c := manager.currentConflict(); c != nil {
			t.Errorf("got the conflict %+v, want none with a node", c)
		}
	})
}

// TestAnswers checks that the sentry answers queries for a held address when the kernel does not.
func TestAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		manager, fake := newPeerManager(t, "fd00::64/64", func(c *Config, _ *fakeNetwork) { c.Peers = nil })
		client := message{mac: macAddr(foreignMAC), source: netip.MustParseAddr("fd00::33")}
		probeFrame := solicitationFrame(foreignMAC, manager.cfg.Prefix.Addr())
		if err := manager.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}
		if d := manager.Describe(); d.Carrier != "holdfast0" || d.Device != "eth0" || !fake.isGuarded() {
			t.Errorf("got %+v, guarded=%v; want the carrier holdfast0 for eth0, guarded", d, fake.isGuarded())
		}

		time.Sleep(5 * time.Second)
		fake.mu.Lock()
		fake.sent = nil
		fake.mu.Unlock()
		fake.arrive(probeFrame)
		fake.arrive(solicitationFrame(foreignMAC, client.source)) // a query for another address
		synctest.Wait()

		fake.mu.Lock()
		if len(fake.sent) != 1 || fake.sent[0].claim != manager.cfg.Prefix.Addr() {
			t.Errorf("got the answers %+v, want one for the held address", fake.sent)
		}
		fake.mu.Unlock()

		if err := manager.Release(); err != nil {
			t.Error(err)
		}
		if fake.isGuarded() {
			t.Error("after Release, the guard still lets out packets from the address")
		}
	})
}

// TestPlainWithoutSentry checks that if no sentry can answer for an address on a carrier, the
// address is placed where the kernel answers for it.
func TestPlainWithoutSentry(t *testing.T) {
	manager, fake := newPeerManager(t, "fd00::64/64")
	fake.listenErr = errors.New("no packet sockets here")
	if err := manager.Acquire(t.Context()); err != nil {
		t.Fatal(err)
	}
	if fake.where != "eth0 fd00::64/64" || manager.Describe().Carrier != "eth0" {
		t.Errorf("placed as %q with the carrier %q, want fd00::64/64 on eth0 itself",
			fake.where, manager.Describe().Carrier)
	}
}

// TestCheck checks that Check probes without taking the address.
func TestCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		manager, fake := newPeerManager(t, "10.94.0.100/24")
		fake.answer = neighbors(map[netip.Addr]net.HardwareAddr{manager.cfg.Prefix.Addr(): foreignMAC})

		d, err := manager.Check(t.Context())
		if err != nil || d.Conflict == nil || d.Held || fake.present() || d.Device != "eth0" {
			t.Errorf("got %v, %+v, present=%v; want a conflict on eth0, and the address not taken",
				err, d, fake.present())
		}
		if d.Carrier != "" {
			t.Errorf("Check created the carrier %s, want none", d.Carrier)
		}

		fake.answer = nil
		if d, err = manager.Check(t.Context()); err != nil || d.Conflict != nil {
			t.Errorf("without the foreign host: got %v, %+v; want no conflict", err, d)
		}
	})
}

// FuzzParseFrame checks that every frame is either rejected or parsed into a sensible message.
func FuzzParseFrame(f *testing.F) {
	v4 := netip.MustParseAddr("10.94.0.100")
	v6 := netip.MustParseAddr("fd00::64")
	for _, frame := range [][]byte{
		arpAnnouncement(testMAC, v4, arpRequest), arpProbe(testMAC, v4), advertisementFrame(testMAC, v6),
		solicitationFrame(testMAC, v6),
		answerFrame(testMAC, &message{target: v6, source: netip.MustParseAddr("fe80::1")}),
	} {
		f.Add(frame)
	}

	f.Fuzz(func(t *testing.T, frame []byte) {
		m, ok := parseFrame(frame)
		if !ok {
			return
		}

		if !m.claim.IsValid() && !m.target.IsValid() {
			t.Fatalf("%x was accepted with neither a claim nor a target", frame)
		}
		if m.target.IsValid() {
			if a, ok := parseFrame(answerFrame(testMAC, &m)); !ok || a.claim != m.target || a.mac != macAddr(testMAC) {
				t.Fatalf("the answer to %x says %+v, want that %v is at %v", frame, a, m.target, testMAC)
			}
		}
	})
}
