package relay

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"time"
)

const (
	// pingTimeout is many times the duration of a failover.
	pingTimeout = 10 * time.Second
	// firstReserved is the kernel's default for sunrpc.min_resvport.
	firstReserved = 665
)

// nullCall is the record of an NFSv4 NULL call without credentials (RFC 5531 sections 9 and 11).
var nullCall = [...]uint32{1<<31 | 40, 1, 0, 2, 100003, 4, 0, 0, 0, 0, 0}

// Ping returns an error, with a remedy, unless a leader answers through the relay at an address.
func Ping(ctx context.Context, at netip.AddrPort) error {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	for ; ctx.Err() == nil; pause(ctx, redialPause) {
		nc, err := dialReserved(ctx, at)
		if errors.Is(err, syscall.ECONNREFUSED) {
			return fmt.Errorf("no relay is listening at %s: check that the relay's pod is running on this node", at)
		}
		if err == nil && answers(ctx, nc) {
			return nil
		}
	}
	return errors.New("the Holdfast volume does not respond on this node: check `holdfast status`, and the log of this node's relay pod")
}

// answers makes one call, and closes the connection.
func answers(ctx context.Context, nc *net.TCPConn) bool {
	_ = nc.SetLinger(0) // reserved ports are too few to leave in TIME-WAIT
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { nc.Close() })()
	var mark uint32
	return binary.Write(nc, binary.BigEndian, nullCall) == nil && binary.Read(nc, binary.BigEndian, &mark) == nil
}

// dialReserved connects from a privileged port, if the process may use one.
func dialReserved(ctx context.Context, at netip.AddrPort) (nc *net.TCPConn, err error) {
	var d net.Dialer
	for port := uint16(firstReserved); port < firstUnprivileged; port++ {
		switch nc, err = d.DialTCP(ctx, "tcp4", netip.AddrPortFrom(at.Addr(), port), at); {
		case errors.Is(err, syscall.EACCES):
			return d.DialTCP(ctx, "tcp4", netip.AddrPort{}, at)
		case !errors.Is(err, syscall.EADDRINUSE):
			return nc, err
		}
	}
	return nil, err
}
