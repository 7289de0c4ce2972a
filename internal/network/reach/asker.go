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

	"holdfast/internal/wire/rpc"
)

// AskEvery is how often a volume's address is asked.
const AskEvery = 500 * time.Millisecond

const (
	// askTimeout is how long one question may take.
	askTimeout = 600 * time.Millisecond
	// renewAfter is for how many questions a connection is kept: new clients need new connections.
	renewAfter = 30
	// nfsVersion is one that every volume speaks.
	nfsVersion = 4
)

// Asker asks a volume's address whether it answers, as a client does: by the interface that
// clients' networks are behind.
type Asker struct {
	// Address is the volume's, and Device this machine's interface towards it; empty: any.
	Address netip.AddrPort
	Device  string

	timeout time.Duration // in place of askTimeout, for tests
	conn    *rpc.Conn
	used    int
	ends    sync.WaitGroup // the connection's reader
}

// Ask asks once. It fails if the answer takes longer than a moment.
func (a *Asker) Ask(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(a.timeout, askTimeout))
	defer cancel()
	if a.conn == nil || a.conn.Err() != nil || a.used >= renewAfter {
		a.Close()
		if err := a.dial(ctx); err != nil {
			return err
		}
	}
	a.used++
	if _, err := a.conn.Call(ctx, rpc.ProgNFS, nfsVersion, 0, &rpc.Auth{}, nil); err != nil {
		a.Close()
		return fmt.Errorf("ask %s as a client: %w", a.Address, err)
	}
	return nil
}

func (a *Asker) dial(ctx context.Context) error {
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
	nc, err := d.DialContext(ctx, "tcp", a.Address.String())
	if err != nil {
		return fmt.Errorf("connect to %s as a client: %w", a.Address, err)
	}
	a.conn, a.used = rpc.NewConn(nc, rpc.ConnConfig{}), 0
	conn := a.conn
	a.ends.Go(func() { _ = conn.Run() }) // why it ended, the next question tells
	return nil
}

// Close gives the connection up.
func (a *Asker) Close() {
	if a.conn != nil {
		a.conn.Reset()
		a.ends.Wait()
		a.conn = nil
	}
}

// Questions counts what became of the questions, to tell what a member says of the address.
type Questions struct {
	answered, failed int // in a row
}

// Note takes the outcome of one.
func (q *Questions) Note(ok bool) {
	if ok {
		q.answered, q.failed = q.answered+1, 0
	} else {
		q.answered, q.failed = 0, q.failed+1
	}
}

// Answer is what they amount to.
func (q *Questions) Answer() Answer {
	switch {
	case q.answered > 0:
		return Answered
	case q.failed >= 2:
		return Silent
	}
	return NotAsked
}
