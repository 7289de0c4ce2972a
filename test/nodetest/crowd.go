package nodetest

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

const (
	// A crowd's machines have the addresses from .210 up.
	firstCrowdHost = 210
	crowdMachines  = 8

	// redialPause is how long a client of a crowd waits after losing its connection.
	redialPause = 100 * time.Millisecond

	// lastFragment is the flag in the mark of an RPC record that has only one fragment.
	lastFragment = 1 << 31
)

// Crowd is a large number of NFSv3 clients that are almost idle. Each has its own connection, and
// restores it soon after a loss, so every failover brings a storm of connections.
type Crowd struct {
	address  string
	interval time.Duration
	request  []byte
	served   atomic.Int64
	cancel   context.CancelFunc
	clients  sync.WaitGroup
}

// Crowd connects size clients, each of which sends a GETATTR on connecting and then once in each
// interval. They stay until Stop is called or the test ends. A cluster can have one crowd, and only
// in virtual time.
func (c *Cluster) Crowd(size int, interval time.Duration) *Crowd {
	c.T.Helper()
	root := c.Mount("3", "/data").Root()
	ctx, cancel := context.WithCancel(c.ctx)
	crowd := &Crowd{address: c.Addr, interval: interval, request: getattrRecord(root), cancel: cancel}
	c.T.Cleanup(crowd.Stop)

	var machines []context.Context
	for i := range crowdMachines {
		machines = append(machines, c.NewMachine(firstCrowdHost+i).Context(ctx))
	}
	for i := range size {
		phase := interval * time.Duration(i) / time.Duration(size)
		crowd.clients.Go(func() { crowd.runClient(machines[i%crowdMachines], phase) })
	}

	Await(c.T, func() bool { return crowd.Served() == size }, func() string { return "the crowd is not served" })
	return crowd
}

// getattrRecord returns a GETATTR call with its record mark.
func getattrRecord(handle nfsclient.Handle) []byte {
	const xid, version, procGetattr = 1, 3, 1
	call := xdr.NewEncoder(nil)
	rpc.AppendCall(call, xid, rpc.ProgNFS, version, procGetattr, &rpc.Auth{Flavor: rpc.AuthSys})
	call.String(string(handle))

	mark := binary.BigEndian.AppendUint32(nil, lastFragment|uint32(len(call.Bytes())))
	return append(mark, call.Bytes()...)
}

// Served returns how many clients have had a reply on their current connection.
func (c *Crowd) Served() int { return int(c.served.Load()) }

// Stop disconnects the clients.
func (c *Crowd) Stop() {
	c.cancel()
	c.clients.Wait()
}

// runClient keeps one client connected until ctx ends. phase is its place within each interval.
func (c *Crowd) runClient(ctx context.Context, phase time.Duration) {
	for ctx.Err() == nil {
		if conn, err := platform.Dial(ctx, "tcp", c.address); err == nil {
			c.useConn(ctx, conn, phase)
		}
		wait.Pause(ctx, redialPause)
	}
}

// useConn sends requests until the connection fails or ctx ends.
func (c *Crowd) useConn(ctx context.Context, conn net.Conn, phase time.Duration) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	if err := c.call(conn); err != nil {
		return
	}
	c.served.Add(1)
	defer c.served.Add(-1)

	for {
		// Waiting in a read lets the client notice a reset.
		due := time.Now().Add(-phase).Truncate(c.interval).Add(c.interval + phase)
		_ = conn.SetReadDeadline(due) // The read fails too.
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
		if err := c.call(conn); err != nil {
			return
		}
	}
}

// call sends the request, and waits for the reply for as long as Linux does.
func (c *Crowd) call(conn net.Conn) error {
	_ = conn.SetReadDeadline(time.Now().Add(time.Minute)) // The write fails too.
	if _, err := conn.Write(c.request); err != nil {
		return err
	}

	var mark uint32
	if err := binary.Read(conn, binary.BigEndian, &mark); err != nil {
		return err
	}
	_, err := io.CopyN(io.Discard, conn, int64(mark&^lastFragment))
	return err
}
