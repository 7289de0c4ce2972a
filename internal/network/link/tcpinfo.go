package link

import (
	"context"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
)

// sample holds the kernel's statistics for one connection at one point in time.
type sample struct {
	// sent and resent count data segments. Both include retransmissions.
	sent, resent uint64
	// duplicates counts the retransmissions that the peer reported as needless (RFC 2883). A busy
	// machine causes them by acknowledging late.
	duplicates                uint64
	ackedBytes, receivedBytes uint64 // bytes
	// awaitingAck reports whether sent data is unacknowledged. timeouts counts consecutive
	// unsuccessful retransmissions, and probes counts consecutive unanswered keepalives.
	awaitingAck      bool
	timeouts, probes int
	// recovering reports whether a segment is known to be lost. While later, smaller segments
	// arrive, the kernel keeps resending it without any timeout (RFC 8985).
	recovering bool
	hasUnsent  bool // data is waiting for its first transmission
	windowOpen bool // the peer has room for a segment; always false before Linux 5.4
	rtt        time.Duration
}

// tcpInfo returns the statistics of the socket, or of a simulated connection. It returns nil if the
// connection is closed or is not TCP.
func (w *wire) tcpInfo() (info *unix.TCPInfo) {
	if w.isKernelSocket() {
		_ = w.raw.Control(func(fd uintptr) {
			if got, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				info = got
			}
		})
	} else if virtual, ok := w.Conn.(interface{ TCPInfo() *unix.TCPInfo }); ok {
		info = virtual.TCPInfo()
	}
	return info
}

// tcpStats queries the kernel. It returns false if the connection is closed.
func (c *Conn) tcpStats() (sample, bool) { return c.wire.tcpStats() }

func (w *wire) tcpStats() (sample, bool) {
	info := w.tcpInfo()
	if info == nil {
		return sample{}, false
	}

	return sample{
		sent:          uint64(info.Data_segs_out),
		resent:        uint64(info.Total_retrans),
		duplicates:    uint64(info.Dsack_dups),
		ackedBytes:    info.Bytes_acked,
		receivedBytes: info.Bytes_received,
		recovering:    info.Lost > 0 || info.Retrans > 0,
		awaitingAck:   info.Unacked > 0,
		timeouts:      int(info.Retransmits),
		probes:        int(info.Probes),
		hasUnsent:     info.Notsent_bytes > 0,
		windowOpen:    info.Snd_wnd > info.Snd_mss,
		rtt:           time.Duration(info.Rtt) * time.Microsecond,
	}, true
}

// connHistory holds two consecutive samples of a connection.
type connHistory struct {
	before, latest sample
	lastProgress   sample // the last sample that showed progress
	addrs          endpoints
	receiveOnly    bool // it was accepted for Raft messages, which flow one way
	stalledSamples int  // consecutive samples with retransmissions but no progress
}

// endpoints holds the local and remote address of a connection.
type endpoints struct{ local, remote netip.Addr }

func (c *Conn) endpoints() endpoints {
	ip := func(a net.Addr) netip.Addr {
		if tcp, ok := a.(*net.TCPAddr); ok {
			return tcp.AddrPort().Addr().Unmap()
		}
		return netip.Addr{}
	}
	return endpoints{local: ip(c.LocalAddr()), remote: ip(c.RemoteAddr())}
}

// withSample returns the step that results from a new sample.
func (s connHistory) withSample(now sample) connHistory {
	s.before = s.latest
	s.latest = now

	// Progress restarts the count, even if the connection has stalled again since.
	if now.ackedBytes != s.before.ackedBytes {
		s.stalledSamples = 0
	}
	if now.stalled() {
		s.stalledSamples++
	} else {
		s.stalledSamples = 0
	}
	return s
}

// arrivalPoll is the polling interval of AwaitArrival. The kernel provides no notification.
const arrivalPoll = 20 * time.Millisecond

// AwaitArrival waits until the peer's machine has received everything that was written.
func (c *Conn) AwaitArrival(ctx context.Context) error {
	for {
		stats, ok := c.tcpStats()
		if !ok {
			return net.ErrClosed
		}
		if !stats.outstanding() {
			return nil
		}

		if !wait.Pause(ctx, arrivalPoll) {
			return ctx.Err()
		}
	}
}

// late reports whether an acknowledgment from the peer is overdue.
func (s *sample) late() bool { return s.timeouts > 0 || s.probes > 0 }

// outstanding reports whether any written data has yet to be sent or acknowledged.
func (s *sample) outstanding() bool { return s.awaitingAck || s.hasUnsent }

// stalled reports whether written data is waiting for a segment that was lost.
func (s *sample) stalled() bool {
	if !s.awaitingAck {
		// TCP does not count a packet as sent if this machine's own firewall drops it. It neither
		// awaits an acknowledgment nor retransmits, and the data just stays in the queue.
		return s.hasUnsent && s.windowOpen
	}
	return s.timeouts > 0 || s.recovering
}

// progressed reports whether data was acknowledged between the two samples and nothing is overdue.
func (s *connHistory) progressed() bool {
	return s.latest.ackedBytes > s.before.ackedBytes && !s.latest.late()
}

// idle reports whether nothing was sent in either direction between the two samples.
func (s *connHistory) idle() bool {
	return !s.latest.outstanding() && s.latest.sent == s.before.sent && s.latest.receivedBytes == s.before.receivedBytes
}

const (
	// stuckSamples is the number of consecutive samples with retransmissions but no progress after
	// which a connection counts as stuck. These samples are stuckPause apart.
	stuckSamples = 3
	// lossySamples replaces stuckSamples on a path with random loss, where reconnecting takes more
	// packets than waiting.
	lossySamples = 8
	// lossyShare is the retransmission rate at which random loss is enough to explain a stuck
	// connection.
	lossyShare = 0.04
)

// findStuck returns the indexes of the stuck connections to a node. A connection is stuck if it
// makes no progress while another connection does. Typically the stuck connections are sending
// large segments and the others small packets. steps has one element for each connection, and loss
// is the fraction of the path's segments that were recently retransmitted.
func findStuck(steps []connHistory, loss float64) (indexes []int) {
	progressed := false
	for i := range steps {
		progressed = progressed || steps[i].progressed()
	}
	if !progressed {
		return nil
	}

	// On a path with random loss, reconnecting takes more packets than waiting a little longer.
	limit := stuckSamples
	if loss >= lossyShare {
		limit = lossySamples
	}

	for i := range steps {
		if steps[i].stalledSamples >= limit {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// stuckDueToSize reports whether packet size is the likely reason that a connection is stuck. It is
// if another connection between the same two addresses is making progress. Otherwise the cause may
// be that a machine has changed its address. stuck holds the indexes into steps of the stuck
// connections.
func stuckDueToSize(steps []connHistory, stuck []int) bool {
	for _, i := range stuck {
		for _, other := range steps {
			// After a pause of the peer's machine, the connections resume one after the other.
			unaffected := other.progressed() && !other.before.stalled()
			if unaffected && other.addrs == steps[i].addrs {
				return true
			}
		}
	}
	return false
}

// lossWindow is the number of samples over which the loss rate is computed. lossSegments is the
// minimum number of segments that must have been sent in that window.
const (
	lossWindow   = 10
	lossSegments = 50
)

// losses counts segments over the most recent samples.
type losses struct {
	sent, resent, duplicates [lossWindow]uint64
	newestIndex              int
}

// add records how many segments were sent, retransmitted and reported as duplicates according to
// one poll, in place of the oldest counts in the window.
func (l *losses) add(sent, resent, duplicates uint64) {
	l.newestIndex = (l.newestIndex + 1) % lossWindow
	l.sent[l.newestIndex] = sent
	l.resent[l.newestIndex] = resent
	l.duplicates[l.newestIndex] = duplicates
}

// resentFraction returns the fraction of segments that had to be retransmitted, or 0 if too few
// were sent to tell.
func (l *losses) resentFraction() float64 {
	var sent, resent, duplicates uint64
	for i := range l.sent {
		sent += l.sent[i]
		resent += l.resent[i]
		duplicates += l.duplicates[i]
	}

	if sent < lossSegments || resent < duplicates {
		return 0
	}
	return min(float64(resent-duplicates)/float64(sent), 1)
}
