package link

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// look is what the kernel says of one connection at a moment.
type look struct {
	// sent and resent count segments with data, those sent again among both.
	sent, resent    uint64
	acked, received uint64 // bytes
	// waiting: something that was sent is not acknowledged. timeouts is how often in a row it was
	// sent again in vain, probes how many keepalives in a row got no answer.
	waiting          bool
	timeouts, probes int
	unsent           bool // something waits to be sent for the first time
	rtt              time.Duration
}

// look asks the kernel; false: the connection is closed.
func (c *Conn) look() (l look, ok bool) {
	if c.wire.raw == nil {
		return l, false
	}
	var info *unix.TCPInfo
	var err error
	if ctl := c.wire.raw.Control(func(fd uintptr) { info, err = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO) }); ctl != nil || err != nil {
		return l, false
	}
	return look{
		sent: uint64(info.Data_segs_out), resent: uint64(info.Total_retrans), acked: info.Bytes_acked, received: info.Bytes_received,
		waiting: info.Unacked > 0, timeouts: int(info.Retransmits), probes: int(info.Probes), unsent: info.Notsent_bytes > 0, rtt: time.Duration(info.Rtt) * time.Microsecond,
	}, true
}

// step is a connection at two looks, one after the other.
type step struct {
	before, now look
	reckoned    look // the last one at which something had passed
	between     ends
	vain        int // at how many looks in a row something was sent again, and nothing had arrived
}

// ends are the addresses between which a connection goes.
type ends struct{ here, there netip.Addr }

func (c *Conn) ends() ends {
	ip := func(a net.Addr) netip.Addr {
		if tcp, ok := a.(*net.TCPAddr); ok {
			return tcp.AddrPort().Addr().Unmap()
		}
		return netip.Addr{}
	}
	return ends{ip(c.LocalAddr()), ip(c.RemoteAddr())}
}

// next returns what follows when the connection is looked at again.
func (s step) next(now look) step {
	s.before, s.now = s.now, now
	if now.waiting && now.timeouts > 0 && now.acked == s.before.acked {
		s.vain++
	} else {
		s.vain = 0
	}
	return s
}

// arrivalPoll is how often AwaitArrival asks: the kernel announces nothing.
const arrivalPoll = 20 * time.Millisecond

// AwaitArrival waits until the other side's machine has all that was written.
func (c *Conn) AwaitArrival(ctx context.Context) error {
	for {
		l, ok := c.look()
		if !ok {
			return net.ErrClosed
		}
		if !l.waiting && !l.unsent {
			return nil
		}
		select {
		case <-time.After(arrivalPoll):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// late reports whether the other side is slow to acknowledge something, or does not at all.
func (l *look) late() bool { return l.timeouts > 0 || l.probes > 0 }

// passes reports whether something arrived between the looks, and nothing is stuck.
func (s *step) passes() bool { return s.now.acked > s.before.acked && !s.now.late() }

// idle reports whether nothing was sent between the looks, in either direction.
func (s *step) idle() bool {
	return !s.now.waiting && s.now.sent == s.before.sent && s.now.received == s.before.received
}

const (
	// stuckLooks is at how many looks in a row a connection must be late before it counts as stuck.
	// They come every stuckPause.
	stuckLooks = 3
	// lossyLooks is the same where packets are lost by chance: to connect again takes more of them
	// than to wait.
	lossyLooks = 8
	// lossyShare is the share of segments sent again from which on chance explains what is stuck.
	lossyShare = 0.04
)

// stuck returns which of a node's connections do not get through although others do, and what they
// send is small: the ones with large segments.
func stuck(steps []step, loss float64) (which []int) {
	passes := false
	for i := range steps {
		passes = passes || steps[i].passes()
	}
	if !passes {
		return nil
	}
	limit := stuckLooks
	if loss >= lossyShare {
		limit = lossyLooks
	}
	for i := range steps {
		if steps[i].vain >= limit {
			which = append(which, i)
		}
	}
	return which
}

// bySize reports whether the size of its packets is why one of those that are stuck is: others
// between the same two addresses are not. Where there are none, a machine may have moved.
func bySize(steps []step, stuck []int) bool {
	return slices.ContainsFunc(stuck, func(i int) bool {
		return slices.ContainsFunc(steps, func(s step) bool { return s.passes() && s.between == steps[i].between })
	})
}

// lossWindow is over how many looks the share of lost segments is reckoned, and lossSegments how
// many must have been sent in them to tell.
const (
	lossWindow   = 10
	lossSegments = 50
)

// losses counts segments over the last looks.
type losses struct {
	sent, resent [lossWindow]uint64
	at           int
}

func (l *losses) add(sent, resent uint64) {
	l.at = (l.at + 1) % lossWindow
	l.sent[l.at], l.resent[l.at] = sent, resent
}

// share is that of the segments that had to be sent again; 0 if too few were sent to tell.
func (l *losses) share() float64 {
	var sent, resent uint64
	for i := range l.sent {
		sent, resent = sent+l.sent[i], resent+l.resent[i]
	}
	if sent < lossSegments {
		return 0
	}
	return min(float64(resent)/float64(sent), 1)
}
