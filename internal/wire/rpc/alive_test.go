package rpc

import (
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestSilence checks that the kernel tracks when the peer last sent anything, and probes the peer
// on request.
func TestSilence(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	other, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	nc, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	c := NewConn(nc, ConnConfig{})
	defer c.Close()

	const quiet = 300 * time.Millisecond
	time.Sleep(quiet)
	if d, ok := c.Silence(); !ok || d < quiet/2 {
		t.Errorf("Silence after %v without traffic: got %v, %t, want at least %v", quiet, d, ok, quiet/2)
	}

	c.SetQuickProbes(true)
	for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		// Without a reply, the silence would exceed the probing time by at least quiet.
		probing := time.Since(began)
		if d, ok := c.Silence(); ok && d < probing+quiet/2 {
			break
		}
		if probing > time.Minute {
			t.Fatal("the silence lasts after a minute of probing, want a probe's answer to end it")
		}
	}

	c.SetQuickProbes(false)
	var idle int
	c.control(func(fd int) (err error) {
		idle, err = unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE)
		return err
	})
	if got := time.Duration(idle) * time.Second; got != keepAliveIdle {
		t.Errorf("probes start after %v, want %v as set by Tune", got, keepAliveIdle)
	}

	if d, ok := NewConn(pipe(t), ConnConfig{}).Silence(); ok {
		t.Errorf("Silence of a pipe: got %v, want it to be unknown", d)
	}
}

func pipe(t *testing.T) net.Conn {
	a, b := net.Pipe()
	t.Cleanup(func() {
		a.Close()
		b.Close()
	})
	return a
}
