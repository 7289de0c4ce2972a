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

func newPeerManager(t *testing.T, prefix string, change ...func(*Config, *fakeNetwork)) (*Manager, *fakeNetwork) {
	t.Helper()
	return newTestManager(t, func() bool { return true }, append([]func(*Config, *fakeNetwork){func(c *Config, _ *fakeNetwork) {
		c.Prefix = netip.MustParsePrefix(prefix)
		c.Peers = func() []netip.Addr { return []netip.Addr{nodeIP} }
	}}, change...)...)
}

// TestProbe checks how Acquire handles probe replies, and how long it takes.
func TestProbe(t *testing.T) {
	ip := netip.MustParseAddr("10.94.0.100")
	for _, c := range []struct {
		name  string
		table map[netip.Addr]net.HardwareAddr
		ahead time.Duration // how long before Acquire the probe is sent; 0 for no early probe
		takes time.Duration
		taken bool
	}{
		{name: "nobody", takes: probeWait, taken: true},
		{name: "nobody, asked ahead", ahead: 100 * time.Millisecond, taken: true},
		{name: "nobody, asked just before", ahead: 5 * time.Millisecond, takes: probeWait - 5*time.Millisecond, taken: true},
		{name: "nobody, asked long before", ahead: 2 * time.Second, takes: probeWait, taken: true},
		{name: "a node that hangs", table: map[netip.Addr]net.HardwareAddr{ip: nodeMAC, nodeIP: nodeMAC}, taken: true},
		{name: "a foreign host", table: map[netip.Addr]net.HardwareAddr{ip: foreignMAC, nodeIP: nodeMAC}, takes: probeWait},
		{name: "a foreign host, probed in advance", table: map[netip.Addr]net.HardwareAddr{ip: foreignMAC}, ahead: 100 * time.Millisecond},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m, f := newPeerManager(t, "10.94.0.100/24")
				f.answer = neighbors(c.table)
				if c.ahead > 0 {
					m.Probe()
					time.Sleep(c.ahead)
				}
				start := time.Now()
				err := m.Acquire(t.Context())
				if took := time.Since(start); took != c.takes {
					t.Errorf("took %v, want %v", took, c.takes)
				}
				d := m.Describe()
				if c.taken {
					if err != nil || !d.Held || !f.present() || d.Conflict != nil {
						t.Errorf("%v, %+v", err, d)
					}
					return
				}
				var conflict *ConflictError
				if !errors.As(err, &conflict) || !bytes.Equal(conflict.MAC, foreignMAC) || !strings.Contains(err.Error(), foreignMAC.String()) {
					t.Errorf("got %v", err)
				}
				if f.present() || d.Held || d.Conflict == nil || !bytes.Equal(d.Conflict.MAC, foreignMAC) {
					t.Errorf("%+v", d)
				}
				// The foreign host goes away.
				f.answer = nil
				if err := m.Acquire(t.Context()); err != nil || m.Describe().Conflict != nil {
					t.Errorf("second attempt: %v, %+v", err, m.Describe().Conflict)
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
		m, f := newPeerManager(t, "10.94.0.100/24")
		if err := m.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second) // wait out the initial announcements
		announced := func() int {
			f.mu.Lock()
			defer f.mu.Unlock()
			n := 0
			for _, s := range f.sent {
				if s.claim == m.cfg.Prefix.Addr() {
					n++
				}
			}
			return n
		}
		before := announced()
		claim := arpFrame(foreignMAC, m.cfg.Prefix.Addr(), arpReply)
		for range 40 { // for 4 s
			f.arrive(claim)
			time.Sleep(100 * time.Millisecond)
		}
		c := m.Describe().Conflict
		if c == nil || !bytes.Equal(c.MAC, foreignMAC) || !c.Last.After(c.Since) {
			t.Fatalf("conflict %+v", c)
		}
		if n := announced() - before; n < 12 || n > 16 {
			t.Errorf("%d frames in 4 s, want a request and a reply each %v", n, defendEvery)
		}
		if !m.Describe().Held {
			t.Fatal("the address was released to a foreign host")
		}
		time.Sleep(conflictExpiry + watchEvery)
		if c := m.Describe().Conflict; c != nil {
			t.Errorf("conflict %+v with one that answers no question", c)
		}
		// From now on the host answers probes, which shows that it is still present.
		f.mu.Lock()
		f.answer = neighbors(map[netip.Addr]net.HardwareAddr{m.cfg.Prefix.Addr(): foreignMAC})
		f.mu.Unlock()
		before = announced()
		time.Sleep(time.Minute)
		if n := announced() - before; n < 116 || n > 122 {
			t.Errorf("%d frames in a minute, want two for each answer", n)
		}
		if c := m.Describe().Conflict; c == nil || time.Since(c.Last) > watchEvery {
			t.Errorf("conflict %+v", c)
		}
		f.mu.Lock()
		f.answer = nil
		f.mu.Unlock()
		time.Sleep(conflictExpiry + watchEvery)
		if c := m.Describe().Conflict; c != nil {
			t.Errorf("conflict %+v after the foreign host has left", c)
		}
	})
}

// TestReassert checks that a hung node whose kernel claims the address is not a conflict, but
// causes the address to be announced again.
func TestReassert(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, f := newPeerManager(t, "10.94.0.100/24")
		f.answer = neighbors(map[netip.Addr]net.HardwareAddr{nodeIP: nodeMAC})
		if err := m.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		f.mu.Lock()
		before := f.frames
		f.mu.Unlock()
		f.arrive(arpFrame(nodeMAC, m.cfg.Prefix.Addr(), arpRequest))
		synctest.Wait()
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.frames != before+2 {
			t.Errorf("%d frames, want an announcement", f.frames-before)
		}
		if c := m.currentConflict(); c != nil {
			t.Errorf("conflict %+v with a node", c)
		}
	})
}

// TestAnswers checks that the sentry answers queries for a held address when the kernel does not.
func TestAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, f := newPeerManager(t, "fd00::64/64", func(c *Config, _ *fakeNetwork) { c.Peers = nil })
		client := message{mac: macAddr(foreignMAC), from: netip.MustParseAddr("fd00::33")}
		probeFrame := solicitationFrame(foreignMAC, m.cfg.Prefix.Addr())
		if err := m.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}
		if d := m.Describe(); d.Carrier != "holdfast0" || d.Device != "eth0" || !f.isGuarded() {
			t.Errorf("%+v, guarded %v", d, f.isGuarded())
		}
		time.Sleep(5 * time.Second)
		f.mu.Lock()
		f.sent = nil
		f.mu.Unlock()
		f.arrive(probeFrame)
		f.arrive(solicitationFrame(foreignMAC, client.from)) // a query for another address
		synctest.Wait()
		f.mu.Lock()
		if len(f.sent) != 1 || f.sent[0].claim != m.cfg.Prefix.Addr() {
			t.Errorf("answers: %+v", f.sent)
		}
		f.mu.Unlock()
		if err := m.Release(); err != nil {
			t.Error(err)
		}
		if f.isGuarded() {
			t.Error("packets from an address that is gone may leave")
		}
	})
}

// TestPlainWithoutSentry checks that if no sentry can answer for an address on a carrier, the
// address is placed where the kernel answers for it.
func TestPlainWithoutSentry(t *testing.T) {
	m, f := newPeerManager(t, "fd00::64/64")
	f.listenErr = errors.New("no packet sockets here")
	if err := m.Acquire(t.Context()); err != nil {
		t.Fatal(err)
	}
	if f.where != "eth0 fd00::64/64" || m.Describe().Carrier != "eth0" {
		t.Errorf("on %s", f.where)
	}
}

// TestCheck checks that Check probes without taking the address.
func TestCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, f := newPeerManager(t, "10.94.0.100/24")
		f.answer = neighbors(map[netip.Addr]net.HardwareAddr{m.cfg.Prefix.Addr(): foreignMAC})
		d, err := m.Check(t.Context())
		if err != nil || d.Conflict == nil || d.Held || f.present() || d.Device != "eth0" {
			t.Errorf("%v, %+v", err, d)
		}
		if d.Carrier != "" {
			t.Errorf("%s was made for a question", d.Carrier)
		}
		f.answer = nil
		if d, err = m.Check(t.Context()); err != nil || d.Conflict != nil {
			t.Errorf("%v, %+v", err, d)
		}
	})
}

// FuzzParseFrame checks that every frame is either rejected or parsed into a sensible message.
func FuzzParseFrame(f *testing.F) {
	v4 := netip.MustParseAddr("10.94.0.100")
	v6 := netip.MustParseAddr("fd00::64")
	for _, frame := range [][]byte{
		arpFrame(testMAC, v4, arpRequest), arpProbe(testMAC, v4), advertisementFrame(testMAC, v6), solicitationFrame(testMAC, v6),
		answerFrame(testMAC, &message{target: v6, from: netip.MustParseAddr("fe80::1")}),
	} {
		f.Add(frame)
	}
	f.Fuzz(func(t *testing.T, frame []byte) {
		m, ok := parseFrame(frame)
		if !ok {
			return
		}
		if !m.claim.IsValid() && !m.target.IsValid() {
			t.Fatalf("%x says nothing", frame)
		}
		if m.target.IsValid() {
			if a, ok := parseFrame(answerFrame(testMAC, &m)); !ok || a.claim != m.target || a.mac != macAddr(testMAC) {
				t.Fatalf("the answer to %x says %+v", frame, a)
			}
		}
	})
}
