package platformtest

import (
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

	inbox         net.Buffers
	finReceived   bool
	finSent       bool
	released      bool  // Close has reached the machine, which is later if the process is stopped
	smallSegments bool  // it uses small segments, which are not subject to Link.MTU
	resetOnClose  bool  // Close resets the connection
	err           error // set once the machine has forgotten the connection
	info          unix.TCPInfo
	tickledAt     time.Time

	queue         []segment     // sent, but not received yet
	deliveryTimer *time.Timer   // calls deliver when the first segment is due
	stalledFor    time.Duration // how long the first segment has been retransmitted

	keepAlive net.KeepAliveConfig // Interval times Count also limits stalledFor
	prober    *time.Timer         // sends the keepalive probes
}

// hasEnded reports whether the machine has forgotten the connection.
func (c *conn) hasEnded() bool { return c.err != nil }

// segment is the data of one write. An empty segment is a probe.
type segment struct {
	data        []byte
	fin         bool
	destination *Machine // nil if the segment is lost
	due         time.Time
}

func (s segment) isLost() bool { return s.destination == nil }

// newConn registers one end of a connection, and resets any older one with the same addresses.
func (p *Process) newConn(local, remote netip.AddrPort) *conn {
	created := &conn{socket: p.socket(local, remote), keepAlive: defaultKeepAlive}
	if old := p.conns[created.key()]; old != nil {
		old.end(syscall.ECONNRESET)
	}
	p.conns[created.key()] = created

	// The delay is arbitrary, because send resets the timer.
	created.deliveryTimer = p.net.after(time.Hour, created.deliver)
	created.prober = p.net.after(created.keepAlive.Idle, func() {
		if !created.hasEnded() {
			created.send(segment{})
			created.prober.Reset(created.keepAlive.Idle)
		}
	})
	return created
}

func (c *conn) key() [2]netip.AddrPort { return [2]netip.AddrPort{c.local, c.remote} }

func (c *conn) route() (*Machine, time.Duration) { return c.owner.routeFrom(c.local, c.remote) }

// carry returns the machine at which a segment arrives, given the machine to which it was routed.
// It returns nil if the segment is lost because it exceeds the link's MTU.
func (c *conn) carry(seg *segment, to *Machine) *Machine {
	mtu := c.owner.net.links[[2]*Machine{c.owner.Machine, to}].MTU
	if mtu > 0 && len(seg.data) > mtu && !c.smallSegments {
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

// configure applies a dialer's options to both ends. There is no real socket to inspect, so any
// socket option is taken to select small segments (see Link.MTU).
func (c *conn) configure(options *net.Dialer) {
	var probe optionProbe
	if options.Control != nil {
		_ = options.Control("tcp", c.remote.String(), &probe) // the probe does not fail
	}

	defer c.lock()()
	c.smallSegments = probe.used
	c.peer.smallSegments = probe.used
}

// end makes the machine forget the connection.
func (c *conn) end(why error) {
	if !c.hasEnded() {
		c.err = why
		delete(c.owner.conns, c.key())
		c.prober.Stop()
		c.changed.Broadcast()
	}
}

// send queues a segment for delivery.
func (c *conn) send(seg segment) {
	to, delay := c.route()
	seg.destination = c.carry(&seg, to)
	seg.due = time.Now().Add(delay)
	c.info.Rtt = uint32(2 * delay.Microseconds())
	c.queue = append(c.queue, seg)

	revealsLoss := c.queue[0].isLost() && to != nil && c.stalledFor == 0
	switch {
	case len(c.queue) == 1:
		c.deliveryTimer.Reset(delay)
	case revealsLoss:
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
		seg := &c.queue[i]
		seg.destination = c.carry(seg, to)
		seg.due = time.Now().Add(pause + delay)
	}
	c.deliveryTimer.Reset(pause + delay)
}

// deliver passes on the segments that are due, and handles retransmission timeouts.
func (c *conn) deliver() {
	for len(c.queue) > 0 {
		seg := &c.queue[0]

		// A lost segment is noticed only after the retransmission timeout. Adding the
		// time that it has been stalled doubles that timeout with each attempt.
		timeout := retransmitAfter + c.stalledFor
		left := time.Until(seg.due)
		if seg.isLost() {
			left += timeout
		}
		if left > 0 {
			c.deliveryTimer.Reset(left)
			return
		}

		if seg.isLost() {
			c.timeOut(timeout)
			continue
		}
		if accepted := c.arrive(*seg); !accepted {
			// The sender gets no acknowledgment, just as if the segment had been lost.
			seg.destination = nil
			continue
		}
		c.acknowledgeFirst()
	}

	// Once both ends have closed and everything is delivered, the connection is over.
	if c.released && c.finReceived {
		c.end(net.ErrClosed)
	}
}

// acknowledgeFirst removes the first segment from the queue, once the peer has taken it.
func (c *conn) acknowledgeFirst() {
	c.info.Bytes_acked += uint64(len(c.queue[0].data))
	c.queue[0] = segment{} // lets the garbage collector free the data
	c.queue = c.queue[1:]

	c.stalledFor = 0
	c.info.Retransmits = 0
	c.info.Retrans = 0
}

// timeOut handles an expired retransmission timeout: it retransmits, or gives up the connection.
// timeout is the length of the wait that has just ended.
func (c *conn) timeOut(timeout time.Duration) {
	giveUpAfter := c.keepAlive.Interval * time.Duration(c.keepAlive.Count)
	if c.hasEnded() || c.stalledFor+timeout >= giveUpAfter {
		c.queue = nil
		c.end(syscall.ETIMEDOUT)
		return
	}

	c.stalledFor += timeout
	c.info.Retransmits++
	c.retransmit(0 /* pause */)
}

// arrive hands a segment to the machine that it has reached, and reports whether the peer took it.
func (c *conn) arrive(seg segment) bool {
	peer := c.peer

	// The machine may have lost the address or its power while the segment was on its way.
	if !seg.destination.has(c.remote.Addr()) {
		return false
	}

	unknownConn := seg.destination != peer.owner.Machine || peer.hasEnded()
	dataAfterClose := peer.released && len(seg.data) > 0
	if unknownConn || dataAfterClose {
		c.resetBy(seg.destination)
		return false
	}

	if len(seg.data) > 0 {
		peer.inbox = append(peer.inbox, seg.data)
		peer.info.Bytes_received += uint64(len(seg.data))
	}
	peer.finReceived = peer.finReceived || seg.fin
	if peer.released && seg.fin && len(peer.queue) == 0 {
		// Both ends have closed, and the peer has nothing left to send.
		peer.end(net.ErrClosed)
	}
	peer.changed.Broadcast()
	return true
}

// resetBy has a machine send a reset to c. A reset is not retransmitted.
func (c *conn) resetBy(sender *Machine) {
	if to, delay := sender.routeFrom(c.remote, c.local); to == c.owner.Machine {
		sender.net.after(delay, func() {
			c.peer.deliver() // the reset does not overtake data
			c.end(syscall.ECONNRESET)
		})
	}
}

func (c *conn) Read(b []byte) (int, error) {
	defer c.lock()()

	if firstRead := c.lastTurn.IsZero(); firstRead {
		c.awaitTurn(setupCost)
	}

	err := c.await(readCost, func() bool { return len(c.inbox) > 0 || c.finReceived || c.hasEnded() })
	switch {
	case err != nil:
		return 0, opError("read", "tcp", c.remote, err)
	case len(c.inbox) > 0:
		n, _ := c.inbox.Read(b) // its EOF is not the connection's
		c.owner.cpu.charge(time.Duration(n) * byteCost)
		return n, nil
	case c.finReceived:
		return 0, io.EOF
	}
	return 0, opError("read", "tcp", c.remote, c.err)
}

func (c *conn) Write(data []byte) (int, error) {
	defer c.lock()()

	if err := c.checkWritable(); err != nil {
		return 0, opError("write", "tcp", c.remote, err)
	}

	seg := segment{data: slices.Clone(data)}
	c.owner.transmit(len(data), func() {
		if !c.hasEnded() && !c.finSent {
			c.info.Data_segs_out++
			c.send(seg)
		}
	})
	return len(data), nil
}

// checkWritable returns the error with which a write fails now, if any.
func (c *conn) checkWritable() error {
	if err := c.check(c.writeDeadline); err != nil {
		return err
	}
	if c.hasEnded() {
		return c.err
	}
	if c.finSent {
		return syscall.EPIPE
	}
	return nil
}

func (c *conn) sendFin() {
	if !c.finSent && !c.hasEnded() {
		c.finSent = true
		c.send(segment{fin: true})
	}
}

func (c *conn) CloseWrite() error {
	defer c.lock()()
	c.owner.whenRunning(c.sendFin)
	return nil
}

func (c *conn) Close() error {
	defer c.lock()()
	return c.close()
}

func (c *conn) close() error {
	return c.closeOnce(func() { c.owner.whenRunning(c.disconnect) })
}

// disconnect tells the peer that the connection has been closed.
func (c *conn) disconnect() {
	c.released = true

	// Linux also resets a connection that is closed with unread data.
	resets := c.resetOnClose || len(c.inbox) > 0
	if !c.hasEnded() && resets {
		c.peer.resetBy(c.owner.Machine)
		c.end(net.ErrClosed)
	}
	c.sendFin()
}

func (c *conn) SetLinger(seconds int) error {
	defer c.lock()()
	c.resetOnClose = seconds == 0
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
