package reach

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/wire/rpc"
)

// ProbeInterval is how often a volume's address is probed.
const ProbeInterval = 500 * time.Millisecond

const (
	// probeTimeout is the time limit for one probe.
	probeTimeout = 600 * time.Millisecond
	// probesPerConn is the number of probes after which the Prober reconnects, to check that new
	// clients can still connect.
	probesPerConn = 30
	// nfsVersion is an NFS version that every volume supports.
	nfsVersion = 4
	// procNull is the procedure that does nothing.
	procNull = 0
	// silentAfter is the number of consecutive failed probes after which the address counts as
	// silent.
	silentAfter = 2
)

// Prober checks whether a volume's address responds. It connects as a client would, through the
// interface that faces the client network.
type Prober struct {
	// Address is the volume's address. Device is the local interface that leads to it; if empty,
	// any interface is used.
	Address netip.AddrPort
	Device  string

	timeout    time.Duration // overrides probeTimeout in tests
	conn       *rpc.Conn
	probeCount int
	reader     sync.WaitGroup // the connection's reader
}

// Probe sends one probe. It fails if no reply arrives within probeTimeout, or a longer time while
// the nodes are slow.
func (p *Prober) Probe(ctx context.Context) error {
	ctx, cancel := pace.WithTimeout(ctx, cmp.Or(p.timeout, probeTimeout))
	defer cancel()

	if p.conn == nil || p.conn.Err() != nil || p.probeCount >= probesPerConn {
		p.Close()
		if err := p.dial(ctx); err != nil {
			return err
		}
	}

	p.probeCount++
	if _, err := p.conn.Call(ctx, rpc.ProgNFS, nfsVersion, procNull, &rpc.Auth{}, nil /* args */); err != nil {
		p.Close()
		return fmt.Errorf("probe %s as a client: %w", p.Address, err)
	}
	return nil
}

// dial opens a connection and starts its reader.
func (p *Prober) dial(ctx context.Context) error {
	dialer := net.Dialer{KeepAlive: -1 /* disabled */, Control: p.bindToDevice}
	socket, err := platform.From(ctx).Dial(ctx, "tcp", p.Address.String(), dialer)
	if err != nil {
		return fmt.Errorf("connect to %s as a client: %w", p.Address, err)
	}

	conn := rpc.NewConn(socket, rpc.ConnConfig{})
	p.conn = conn
	p.probeCount = 0
	p.reader.Go(func() { _ = conn.Run() }) // the next probe reports any failure
	return nil
}

// bindToDevice is a net.Dialer.Control function that restricts the socket to Device, if that is
// set.
func (p *Prober) bindToDevice(_, _ string, raw syscall.RawConn) error {
	if p.Device == "" {
		return nil
	}

	var bindErr error
	bind := func(fd uintptr) { bindErr = unix.BindToDevice(int(fd), p.Device) }
	if err := raw.Control(bind); err != nil {
		return err
	}
	return bindErr
}

// Close closes the connection.
func (p *Prober) Close() {
	if p.conn != nil {
		p.conn.Reset()
		p.reader.Wait()
		p.conn = nil
	}
}

// ProbeHistory counts probe outcomes, from which a member derives its report about the address.
type ProbeHistory struct {
	answeredInRow, failedInRow int // consecutive outcomes
}

// Record records the outcome of one probe.
func (h *ProbeHistory) Record(ok bool) {
	if ok {
		h.answeredInRow++
		h.failedInRow = 0
	} else {
		h.answeredInRow = 0
		h.failedInRow++
	}
}

// Answer summarizes the recorded outcomes.
func (h *ProbeHistory) Answer() Answer {
	switch {
	case h.answeredInRow > 0:
		return Answered
	case h.failedInRow >= silentAfter:
		return Silent
	}
	return NotAsked
}
