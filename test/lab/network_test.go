//go:build faults

package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// TestPartitions connects two nodes and breaks the connection in every way that the network
// supports.
func TestPartitions(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	a, err := lab.Net.AddNode("a", "10.94.0.11")
	if err != nil {
		t.Fatal(err)
	}
	b, err := lab.Net.AddNode("b", "10.94.0.12")
	if err != nil {
		t.Fatal(err)
	}

	// Datagrams test one direction at a time.
	listen := func(netns, addr string) (conn net.PacketConn) {
		t.Helper()
		err := inNamespace(netns, func() (err error) {
			conn, err = net.ListenPacket("udp4", addr)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		return conn
	}
	from := listen(a, "10.94.0.11:5000")
	defer from.Close()
	to := listen(b, "10.94.0.12:5000")
	defer to.Close()

	// drain discards the datagrams that are still in flight.
	drain := func(conn net.PacketConn) {
		_ = conn.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
		for {
			if _, _, err := conn.ReadFrom(make([]byte, 100)); err != nil {
				return
			}
		}
	}

	// arrives reports whether any of several datagrams arrives within the given time.
	arrives := func(from, to net.PacketConn, wait time.Duration) bool {
		got := make(chan bool, 1)
		_ = to.SetReadDeadline(time.Now().Add(wait))
		go func() {
			_, _, err := to.ReadFrom(make([]byte, 100))
			got <- err == nil
		}()

		tick := time.NewTicker(10 * time.Millisecond)
		defer tick.Stop()
		for {
			// An error here means that the link is down.
			_, _ = from.WriteTo([]byte("x"), to.LocalAddr())
			select {
			case ok := <-got:
				drain(to)
				return ok
			case <-tick.C:
			}
		}
	}

	expect := func(state string, there, back bool) {
		t.Helper()
		wait := func(want bool) time.Duration {
			if want {
				return longWait
			}
			return 200 * time.Millisecond
		}

		if got := arrives(from, to, wait(there)); got != there {
			t.Errorf("%s: datagrams from a reach b: got %v, want %v", state, got, there)
		}
		if got := arrives(to, from, wait(back)); got != back {
			t.Errorf("%s: datagrams from b reach a: got %v, want %v", state, got, back)
		}
	}

	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	expect("at first", true, true)

	must(lab.Net.LinkDown("a"))
	expect("link down", false, false)
	must(lab.Net.LinkUp("a"))
	expect("link up again", true, true)

	must(lab.Net.Cut("a"))
	expect("cut", false, false)
	must(lab.Net.Reconnect("a"))
	expect("repaired", true, true)

	if err := lab.Net.DropFrom("a"); err != nil {
		t.Fatalf("no one-way loss on this kernel: %v", err)
	}
	expect("one way", false, true)
	must(lab.Net.Pass("a"))
	expect("both ways again", true, true)

	must(lab.Net.DropTo("a"))
	expect("the other way", true, false)
	must(lab.Net.Pass("a"))
	expect("both ways at last", true, true)
}

// TestStaleNetworks checks that a new harness removes the namespaces and processes left by a killed
// harness.
func TestStaleNetworks(t *testing.T) {
	// Get an unused PID from a process that has just exited.
	gone := exec.Command("true")
	if err := gone.Run(); err != nil {
		t.Fatal(err)
	}

	stale := fmt.Sprintf("%s%d-1-hub", netnsPrefix, gone.Process.Pid)
	if err := ip("", "netns", "add", stale); err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(labsDir, fmt.Sprintf("%s%d-1", labPrefix, gone.Process.Pid))
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}

	left := exec.Command("ip", "netns", "exec", stale, "sleep", "600")
	if err := left.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- left.Wait() }()
	defer func() { _ = left.Process.Kill() }()

	// The process has to be in the namespace before it can be found there.
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	for {
		pids, err := exec.CommandContext(ctx, "ip", "netns", "pids", stale).Output()
		if err != nil {
			t.Fatal(err)
		}
		if len(pids) > 0 {
			break
		}
	}

	removeStale()
	select {
	case <-ended: //nolint:errcheck // a killed process always ends with an error
	case <-ctx.Done():
		t.Error("a process in a stale namespace still runs, want it killed")
	}
	for _, path := range []string{filepath.Join(netnsDir, stale), dir} {
		if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("stat %s after removeStale: got %v, want %v", path, err, os.ErrNotExist)
		}
	}
}

func TestBoot(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	start := time.Now()
	guests := bootGuests(t, lab, 2)
	t.Logf("two guests ready after %v", time.Since(start).Round(time.Millisecond))
	for _, g := range guests {
		if err := g.Run(t.Context(), "ping", nil, nil); err != nil {
			t.Error(err)
		}
	}

	if err := lab.Net.Cut(guests[0].Name); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if err := guests[0].Run(ctx, "ping", nil, nil); err == nil {
		t.Error("ping of a guest that is cut off: got an answer, want an error")
	}

	if err := lab.Net.Reconnect(guests[0].Name); err != nil {
		t.Fatal(err)
	}
	if err := guests[0].Run(t.Context(), "ping", nil, nil); err != nil {
		t.Errorf("ping after reconnecting: got %v, want an answer", err)
	}
}
