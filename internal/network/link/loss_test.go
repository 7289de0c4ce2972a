//go:build integration

package link

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"testing"
	"time"

	"holdfast/internal/network/identity/identitytest"
	"holdfast/internal/network/link/linktest"
)

// watch polls paths until the test ends.
func watch(t *testing.T, paths *Paths) {
	done := make(chan struct{})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-time.After(paths.Poll()):
			case <-done:
				return
			}
		}
	}()

	t.Cleanup(func() {
		close(done)
		<-ended
	})
}

// ask writes size bytes and waits until all have been echoed.
func ask(c *Conn, size int) error {
	if err := c.WriteBuffers([][]byte{make([]byte, size)}); err != nil {
		return err
	}
	_, err := io.ReadFull(c, make([]byte, size))
	return err
}

// nodePair is two nodes with one connection that constantly carries small messages and another for
// large messages.
type nodePair struct {
	t             *testing.T
	addr          string
	dialer        *Dialer
	here, there   *Paths
	control, bulk *Conn
}

// newNodePair connects node 2 to node 1, which echoes all that it receives.
func newNodePair(t *testing.T) *nodePair {
	cluster := identitytest.New(t)
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	here, there := NewPaths(log, nil /* meter */), NewPaths(log, nil /* meter */)
	port := serve(t, cluster.Node(1), Options{Paths: there})
	raft := port.Listener(ProtoRaft)

	go func() {
		for {
			c, err := raft.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				_, _ = io.Copy(c, c)
			}()
		}
	}()

	watch(t, here)
	watch(t, there)
	dialer := &Dialer{Creds: cluster.Node(2), Paths: here, UserTimeout: time.Hour}
	nodes := &nodePair{t: t, addr: port.addr(), here: here, there: there, dialer: dialer}
	nodes.control = nodes.connect()
	nodes.bulk = nodes.connect()

	stop := make(chan struct{})
	t.Cleanup(func() {
		close(stop)
		nodes.control.Close()
		nodes.bulk.Close()
	})

	go func() {
		for ask(nodes.control, 100) == nil {
			select {
			case <-time.After(20 * time.Millisecond):
			case <-stop:
				return
			}
		}
	}()
	return nodes
}

func (p *nodePair) connect() *Conn {
	p.t.Helper()
	c, err := p.dialer.Dial(p.t.Context(), p.addr, 1, ProtoRaft)
	if err != nil {
		p.t.Fatal(err)
	}
	return c
}

// exchange sends a large request until it is answered, reconnecting whenever the connection breaks.
func (p *nodePair) exchange() {
	for ask(p.bulk, 20<<10) != nil {
		p.bulk.Close()
		p.bulk = p.connect()
	}
}

// TestLargePacketsAreLost checks that a sender of large packets recovers, on both existing and new
// connections, without the help of the kernel's timeout.
func TestLargePacketsAreLost(t *testing.T) {
	if !linktest.InNetwork(t) {
		return
	}

	for _, direction := range []string{"", "tcp dport %s ", "tcp sport %s "} {
		nodes := newNodePair(t)
		if direction != "" {
			_, port, _ := net.SplitHostPort(nodes.addr)
			direction = fmt.Sprintf(direction, port)
		}

		linktest.Lose(t, direction+"meta length > 1400")
		for range 10 {
			nodes.exchange()
		}

		// After a stall of this process, there is no recent arrival until the next small message.
		arrives := func() bool { return nodes.here.Path(1).Arrives && nodes.there.Path(2).Arrives }
		for end := time.Now().Add(time.Minute); !arrives(); time.Sleep(5 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("%q: the nodes do not reach each other: %+v, %+v",
					direction, nodes.here.Path(1), nodes.there.Path(2))
			}
		}

		// A dialer that has not detected the loss yet.
		nodes.dialer.Paths = NewPaths(slog.Default(), nil /* meter */)
		c := nodes.connect()
		if err := ask(c, 20<<10); err != nil {
			t.Errorf("%q: a new connection: %v", direction, err)
		}
		c.Close()

		nodes.dialer.Paths = nodes.here
		linktest.Lose(t)
	}
}

// TestLargePacketsAreBlocked checks that a sender recovers without the kernel's timeout if its own
// firewall drops large packets. TCP then retransmits nothing.
func TestLargePacketsAreBlocked(t *testing.T) {
	if !linktest.InNetwork(t) {
		return
	}

	nodes := newNodePair(t)
	linktest.Block(t, "meta length > 1400")
	defer linktest.Block(t)

	_ = nodes.bulk.SetDeadline(time.Now().Add(time.Minute))
	if err := ask(nodes.bulk, 4<<10); !errors.Is(err, net.ErrClosed) {
		t.Fatalf("got %v, want the stuck connection to be closed", err)
	}
	nodes.exchange()
}

// TestLossIsMeasured drops every fifth packet that carries data to a node.
func TestLossIsMeasured(t *testing.T) {
	if !linktest.InNetwork(t) {
		return
	}

	p := newNodePair(t)
	_, port, _ := net.SplitHostPort(p.addr)
	linktest.Lose(t, "tcp dport "+port+" meta length > 100 numgen inc mod 5 == 0")

	end := time.Now().Add(time.Minute)
	for {
		loss := p.here.Path(1).Loss
		if loss > 0.08 && loss < 0.4 {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("the measured loss is %.0f %%, want 8 to 40 %% for a real loss of 20 %%", loss*100)
		}
		p.exchange()
	}
	linktest.Lose(t)
}
