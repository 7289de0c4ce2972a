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

	"holdfast/internal/base/platform"
	"holdfast/internal/wire/rpc"
)

// ProbeInterval is how often a volume's address is probed.
const ProbeInterval = 500 * time.Millisecond

const (
	// probeTimeout is the time limit for one probe.
	probeTimeout = 600 * time.Millisecond
	// renewAfter is the number of probes after which the Prober reconnects, to check that new
	// clients can still connect.
	renewAfter = 30
	// nfsVersion is an NFS version that every volume supports.
	nfsVersion = 4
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

// Probe sends one probe. It fails if no reply arrives within probeTimeout.
func (a *Prober) Probe(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(a.timeout, probeTimeout))
	defer cancel()
	if a.conn == nil || a.conn.Err() != nil || a.probeCount >= renewAfter {
		a.Close()
		if err := a.dial(ctx); err != nil {
			return err
		}
	}
	a.probeCount++
	if _, err := a.conn.Call(ctx, rpc.ProgNFS, nfsVersion, 0, &rpc.Auth{}, nil); err != nil {
		a.Close()
		return fmt.Errorf("probe %s as a client: %w", a.Address, err)
	}
	return nil
}

func (a *Prober) dial(ctx context.Context) error {
	d := net.Dialer{KeepAlive: -1, Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		if a.Device == "" {
			return nil
		}
		if cErr := c.Control(func(fd uintptr) { err = unix.BindToDevice(int(fd), a.Device) }); cErr != nil {
			return cErr
		}
		return err
	}}
	nc, err := platform.From(ctx).Dial(ctx, "tcp", a.Address.String(), d)
	if err != nil {
		return fmt.Errorf("connect to %s as a client: %w", a.Address, err)
	}
	a.conn = rpc.NewConn(nc, rpc.ConnConfig{})
	a.probeCount = 0
	conn := a.conn
	a.reader.Go(func() { _ = conn.Run() }) // the next probe reports any failure
	return nil
}

// Close closes the connection.
func (a *Prober) Close() {
	if a.conn != nil {
		a.conn.Reset()
		a.reader.Wait()
		a.conn = nil
	}
}

// ProbeHistory counts probe outcomes, from which a member derives its report about the address.
type ProbeHistory struct {
	answered, failed int // consecutive outcomes
}

// Record records the outcome of one probe.
func (q *ProbeHistory) Record(ok bool) {
	if ok {
		q.answered = q.answered + 1
		q.failed = 0
	} else {
		q.answered = 0
		q.failed = q.failed + 1
	}
}

// Answer summarizes the recorded outcomes.
func (q *ProbeHistory) Answer() Answer {
	switch {
	case q.answered > 0:
		return Answered
	case q.failed >= 2:
		return Silent
	}
	return NotAsked
}
