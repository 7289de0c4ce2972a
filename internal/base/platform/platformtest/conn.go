package platformtest

import (
	"cmp"
	"io"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// retransmitAfter is the minimum retransmission timeout of Linux.
const retransmitAfter = 200 * time.Millisecond

// defaultKeepAlive is that of package net.
var defaultKeepAlive = net.KeepAliveConfig{Idle: 15 * time.Second, Interval: 15 * time.Second, Count: 9}

// conn is one end of a TCP connection.
type conn struct {
	socket
	peer *conn

	inbox       net.Buffers
	finReceived bool
	finSent     bool
	small       bool  // see Link.MTU
	abort       bool  // Close resets the connection
	err         error // set once the machine has forgotten the connection
	info        unix.TCPInfo
	tickled     time.Time

	queue   []segment // sent, but not received yet
	pump    *time.Timer
	stalled time.Duration // how long the first segment has been retransmitted

	keepAlive net.KeepAliveConfig // Interval times Count also limits stalled
	prober    *time.Timer
}

// segment is the data of one write. An empty segment is a probe.
type segment struct {
	data []byte
	fin  bool
	to   *Machine // nil if the segment is lost
	due  time.Time
}

func (p *Process) newConn(local, remote netip.AddrPort) *conn {
	c := &conn{socket: p.socket(local, remote), keepAlive: defaultKeepAlive}
	if old := p.conns[c.key()]; old != nil {
		old.end(syscall.ECONNRESET)
	}
	p.conns[c.key()] = c
	c.pump = p.net.after(time.Hour, c.deliver)
	c.prober = p.net.after(c.keepAlive.Idle, func() {
		if c.err == nil {
			c.send(segment{})
			c.prober.Reset(c.keepAlive.Idle)
		}
	})
	return c
}

func (c *conn) key() [2]netip.AddrPort { return [2]netip.AddrPort{c.local, c.remote} }

func (c *conn) route() (*Machine, time.Duration) { return c.owner.routeFrom(c.local, c.remote) }

// carry returns the machine to, or nil if a segment is too large for the link to it.
func (c *conn) carry(s *segment, to *Machine) *Machine {
	if mtu := c.owner.net.links[[2]*Machine{c.owner.Machine, to}].MTU; mtu > 0 && len(s.data) > mtu && !c.small {
		return nil
	}
	return to
}

// optionProbe is a socket that only notes whether it has been configured.
type optionProbe struct {
	syscall.RawConn
	used bool
}

func (o *optionProbe) Control(func(fd uintptr)) error {
	o.used = true
	return nil
}

// configure applies a dialer's options to both ends.
func (c *conn) configure(options *net.Dialer) {
	var probe optionProbe
	if options.Control != nil {
		_ = options.Control("tcp", c.remote.String(), &probe) // the probe does not fail
	}
	defer c.lock()()
	c.small, c.peer.small = probe.used, probe.used
}

// end makes the machine forget the connection.
func (c *conn) end(why error) {
	if c.err == nil {
		c.err = why
		delete(c.owner.conns, c.key())
		c.prober.Stop()
		c.changed.Broadcast()
	}
}

func (c *conn) send(s segment) {
	to, delay := c.route()
	s.to, s.due, c.info.Rtt = c.carry(&s, to), time.Now().Add(delay), uint32(2*delay.Microseconds())
	c.queue = append(c.queue, s)
	switch {
	case len(c.queue) == 1:
		c.pump.Reset(delay)
	case c.queue[0].to == nil && to != nil && c.stalled == 0:
		// The peer's acknowledgment of this segment reveals the loss at once (RFC 8985).
		c.retransmit(2 * delay)
	}
}

// retransmit sends all segments again, after a pause.
func (c *conn) retransmit(pause time.Duration) {
	c.info.Total_retrans++
	c.info.Retrans = 1
	c.info.Data_segs_out++
	to, delay := c.route()
	for i := range c.queue {
		c.queue[i].to, c.queue[i].due = c.carry(&c.queue[i], to), time.Now().Add(pause+delay)
	}
	c.pump.Reset(pause + delay)
}

// deliver passes on the segments that are due, and handles retransmission timeouts.
func (c *conn) deliver() {
	for len(c.queue) > 0 {
		s := &c.queue[0]
		timeout := retransmitAfter + c.stalled
		left := time.Until(s.due)
		if s.to == nil {
			left += timeout
		}
		switch {
		case left > 0:
			c.pump.Reset(left)
			return
		case s.to != nil && c.arrive(*s):
			c.info.Bytes_acked += uint64(len(s.data))
			*s = segment{}
			c.queue = c.queue[1:]
			c.stalled = 0
			c.info.Retransmits = 0
			c.info.Retrans = 0
		case s.to != nil:
			s.to = nil
		case c.err != nil || c.stalled+timeout >= c.keepAlive.Interval*time.Duration(c.keepAlive.Count):
			c.queue = nil
			c.end(syscall.ETIMEDOUT)
		default:
			c.stalled += timeout
			c.info.Retransmits++
			c.retransmit(0)
		}
	}
	if c.closed && c.finReceived {
		c.end(net.ErrClosed)
	}
}

// arrive hands a segment to the machine that it has reached, and reports whether the peer took it.
func (c *conn) arrive(s segment) bool {
	p := c.peer
	if !s.to.has(c.remote.Addr()) {
		return false
	}
	if s.to != p.owner.Machine || p.err != nil || (p.closed && len(s.data) > 0) {
		c.resetBy(s.to)
		return false
	}
	if len(s.data) > 0 {
		p.inbox = append(p.inbox, s.data)
		p.info.Bytes_received += uint64(len(s.data))
	}
	p.finReceived = p.finReceived || s.fin
	if p.closed && s.fin && len(p.queue) == 0 {
		p.end(net.ErrClosed)
	}
	p.changed.Broadcast()
	return true
}

// resetBy has a machine send a reset to c. A reset is not retransmitted.
func (c *conn) resetBy(m *Machine) {
	if to, delay := m.routeFrom(c.remote, c.local); to == c.owner.Machine {
		m.net.after(delay, func() {
			c.peer.deliver() // the reset does not overtake data
			c.end(syscall.ECONNRESET)
		})
	}
}

func (c *conn) Read(b []byte) (int, error) {
	defer c.lock()()
	err := c.await(func() bool { return len(c.inbox) > 0 || c.finReceived || c.err != nil })
	switch {
	case err == nil && len(c.inbox) > 0:
		n, _ := c.inbox.Read(b) // its EOF is not the connection's
		return n, nil
	case err == nil && c.finReceived:
		return 0, io.EOF
	}
	return 0, opError("read", "tcp", c.remote, cmp.Or(err, c.err))
}

func (c *conn) Write(b []byte) (int, error) {
	defer c.lock()()
	err := cmp.Or(c.check(c.writeDeadline), c.err)
	if err == nil && c.finSent {
		err = syscall.EPIPE
	}
	if err != nil {
		return 0, opError("write", "tcp", c.remote, err)
	}
	c.info.Data_segs_out++
	c.send(segment{data: slices.Clone(b)})
	return len(b), nil
}

func (c *conn) sendFin() {
	if !c.finSent && c.err == nil {
		c.finSent = true
		c.send(segment{fin: true})
	}
}

func (c *conn) CloseWrite() error {
	defer c.lock()()
	c.sendFin()
	return nil
}

func (c *conn) Close() error {
	defer c.lock()()
	return c.close()
}

func (c *conn) close() error {
	return c.closeOnce(func() {
		if c.err == nil && (c.abort || len(c.inbox) > 0) {
			c.peer.resetBy(c.owner.Machine)
			c.end(net.ErrClosed)
		}
		c.sendFin()
	})
}

func (c *conn) SetLinger(seconds int) error {
	defer c.lock()()
	c.abort = seconds == 0
	return nil
}

func (c *conn) SetKeepAliveConfig(config net.KeepAliveConfig) error {
	defer c.lock()()
	c.keepAlive = config
	c.prober.Reset(config.Idle)
	return nil
}

// TCPInfo returns the counters by which nodes judge their links, or nil after Close.
func (c *conn) TCPInfo() *unix.TCPInfo {
	defer c.lock()()
	if c.closed {
		return nil
	}
	c.info.Unacked = uint32(len(c.queue))
	return new(c.info)
}

func (c *conn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.local) }
func (c *conn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }
