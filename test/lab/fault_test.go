//go:build faults

package lab

import (
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// datagrams creates the named machines and opens a socket on each machine's second network.
func datagrams(t *testing.T, l *Lab, names ...string) map[string]net.PacketConn {
	t.Helper()
	all := make(map[string]net.PacketConn)
	for i, name := range names {
		addr := "10.94.0." + string(rune('1'+i))
		netns, err := l.Net.AddNode(name, addr)
		if err != nil {
			t.Fatal(err)
		}
		peer, _, err := l.Net.addPeerLink(name, netns, addr)
		if err != nil {
			t.Fatal(err)
		}
		err = inNamespace(netns, func() (err error) {
			all[name], err = net.ListenPacket("udp4", peer+":5000")
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { all[name].Close() })
	}
	return all
}

// arrived sends count datagrams of the given size and returns how many arrive.
func arrived(t *testing.T, from, to net.PacketConn, size, count int) (got int) {
	t.Helper()
	for range count {
		if _, err := from.WriteTo(make([]byte, size), to.LocalAddr()); err != nil {
			t.Fatal(err)
		}
	}
	for {
		to.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		if _, _, err := to.ReadFrom(make([]byte, size)); err != nil {
			return got
		}
		got++
	}
}

// TestLose drops packets in every way that a bridge supports.
func TestLose(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	sockets := datagrams(t, l, "a", "b", "c")
	a := sockets["a"]
	b := sockets["b"]
	c := sockets["c"]
	const small, large, count = 100, 1450, 60 // as many as a socket holds
	for _, s := range []struct {
		name                       string
		drop                       Drop
		ab, ba, abLarge, ac, acMin int
	}{
		{"one direction", Drop{From: "a-peer"}, 0, count, 0, 0, 0},
		{"the other", Drop{To: "a-peer"}, count, 0, count, count, count},
		{"one link, one way", Drop{From: "a-peer", To: "b-peer"}, 0, count, 0, count, count},
		{"large ones", Drop{Above: 1400}, count, count, 0, count, count},
		{"half of what a sends to c", Drop{From: "a-peer", To: "c-peer", Percent: 50}, count, count, count, 50, 10},
		{"nothing", Drop{From: "a"}, count, count, count, count, count}, // a port on the other network
	} {
		for _, to := range []net.PacketConn{b, c} { // let them resolve each other's addresses
			arrived(t, a, to, small, 1)
		}
		heal, err := l.Net.Lose(s.drop)
		if err != nil {
			t.Fatal(err)
		}
		if ab, ba, abLarge := arrived(t, a, b, small, count), arrived(t, b, a, small, count), arrived(t, a, b, large, count); ab != s.ab || ba != s.ba || abLarge != s.abLarge {
			t.Errorf("%s: %d from a to b, %d back, %d large ones; want %d, %d, %d", s.name, ab, ba, abLarge, s.ab, s.ba, s.abLarge)
		}
		if ac := arrived(t, a, c, small, count); ac < s.acMin || ac > s.ac {
			t.Errorf("%s: %d from a to c, want %d to %d", s.name, ac, s.acMin, s.ac)
		}
		if err := heal(); err != nil {
			t.Fatal(err)
		}
		if ab := arrived(t, a, b, large, count); ab != count {
			t.Errorf("after %s: %d from a to b", s.name, ab)
		}
	}
}

// TestDiskHangs checks that writers block until any process thaws the disk, and that a harness that
// dies leaves no frozen disk.
func TestDiskHangs(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	d, err := l.AddDisk("disk", 64<<20)
	if err != nil {
		t.Fatal(err)
	}
	hangs := func(thaw func() error) {
		t.Helper()
		if err := d.Freeze(); err != nil {
			t.Fatal(err)
		}
		wrote := make(chan error, 1)
		go func() { wrote <- os.WriteFile(filepath.Join(d.Dir, "f"), []byte("x"), 0o600) }()
		select {
		case err := <-wrote:
			t.Errorf("a write to a disk that hangs returns: %v", err)
			return
		case <-time.After(200 * time.Millisecond):
		}
		if err := thaw(); err != nil {
			t.Fatal(err)
		}
		select {
		case err := <-wrote:
			if err != nil {
				t.Error(err)
			}
		case <-time.After(longWait):
			t.Error("a write waits after the disk was thawed")
		}
	}
	hangs(d.Thaw)
	heal := d.Crawl(50 * time.Millisecond)
	start := time.Now()
	for range 5 {
		if err := os.WriteFile(filepath.Join(d.Dir, "g"), []byte("x"), 0o600); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Millisecond) // longer than the window in which the disk is fast
	}
	if took := time.Since(start); took < 150*time.Millisecond {
		t.Errorf("five writes to a slow disk take %v", took)
	}
	if err := heal(); err != nil {
		t.Fatal(err)
	}
	// When the harness exits, the guard's input is closed.
	hangs(d.guard.Close)
}
