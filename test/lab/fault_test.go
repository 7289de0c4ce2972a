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
		_ = to.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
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
	socketA := sockets["a"]
	socketB := sockets["b"]
	socketC := sockets["c"]

	const small, large, count = 100, 1450, 60 // as many as a socket holds
	for _, test := range []struct {
		name string
		drop Drop
		// How many datagrams arrive from a to b, and so on. ac is an upper bound.
		ab, ba, abLarge, ac, acMin int
	}{
		{"one direction", Drop{From: "a-peer"}, 0, count, 0, 0, 0},
		{"the other", Drop{To: "a-peer"}, count, 0, count, count, count},
		{"one link, one way", Drop{From: "a-peer", To: "b-peer"}, 0, count, 0, count, count},
		{"large ones", Drop{Above: 1400}, count, count, 0, count, count},
		{"half of what a sends to c", Drop{From: "a-peer", To: "c-peer", Percent: 50}, count, count, count, 50, 10},
		{"nothing", Drop{From: "a"}, count, count, count, count, count}, // a port on the other network
	} {
		for _, to := range []net.PacketConn{socketB, socketC} { // let them resolve each other's addresses
			arrived(t, socketA, to, small, 1)
		}

		heal, err := l.Net.Lose(test.drop)
		if err != nil {
			t.Fatal(err)
		}

		ab := arrived(t, socketA, socketB, small, count)
		ba := arrived(t, socketB, socketA, small, count)
		abLarge := arrived(t, socketA, socketB, large, count)
		if ab != test.ab || ba != test.ba || abLarge != test.abLarge {
			t.Errorf("%s: %d from a to b, %d back, %d large ones; want %d, %d, %d",
				test.name, ab, ba, abLarge, test.ab, test.ba, test.abLarge)
		}
		if ac := arrived(t, socketA, socketC, small, count); ac < test.acMin || ac > test.ac {
			t.Errorf("%s: %d from a to c, want %d to %d", test.name, ac, test.acMin, test.ac)
		}

		if err := heal(); err != nil {
			t.Fatal(err)
		}
		if ab := arrived(t, socketA, socketB, large, count); ab != count {
			t.Errorf("after %s: %d from a to b, want %d", test.name, ab, count)
		}
	}
}

// TestDiskHangs checks that writers block until any process thaws the disk, and that a harness that
// dies leaves no frozen disk.
func TestDiskHangs(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	disk, err := l.AddDisk("disk", 64<<20)
	if err != nil {
		t.Fatal(err)
	}

	hangs := func(thaw func() error) {
		t.Helper()
		if err := disk.Freeze(); err != nil {
			t.Fatal(err)
		}

		wrote := make(chan error, 1)
		go func() { wrote <- os.WriteFile(filepath.Join(disk.Dir, "f"), []byte("x"), 0o600) }()
		select {
		case err := <-wrote:
			t.Errorf("a write to a frozen disk returned %v, want it to block", err)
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
	hangs(disk.Thaw)

	heal := disk.Crawl(50 * time.Millisecond)
	start := time.Now()
	for range 5 {
		if err := os.WriteFile(filepath.Join(disk.Dir, "g"), []byte("x"), 0o600); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Millisecond) // longer than the window in which the disk is fast
	}
	if took := time.Since(start); took < 150*time.Millisecond {
		t.Errorf("five writes to a slow disk took %v, want at least 150ms", took)
	}
	if err := heal(); err != nil {
		t.Fatal(err)
	}

	// When the harness exits, the guard's input is closed.
	hangs(disk.guard.Close)
}
