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
var nullCall = [...]uint32{
	1<<31 | 40,   // record mark: the last fragment, of 40 bytes
	1,            // transaction ID
	0,            // CALL
	2,            // RPC version
	100003, 4, 0, // NFS, version 4, NULL
	0, 0, // empty credential
	0, 0, // empty verifier
}

// Ping returns an error, with a remedy, unless a leader answers through the relay at an address.
func Ping(ctx context.Context, address netip.AddrPort) error {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()

	for ctx.Err() == nil {
		conn, err := dialReserved(ctx, address)
		if errors.Is(err, syscall.ECONNREFUSED) {
			return fmt.Errorf("no relay is listening at %s: check that the relay's pod is running on this node",
				address)
		}
		if err == nil {
			if answered := answers(ctx, conn); answered {
				return nil
			}
		}
		pause(ctx, redialPause)
	}
	return errors.New("the Holdfast volume does not respond on this node: check `holdfast status`, " +
		"and the log of this node's relay pod")
}

// answers reports whether a NULL call gets any reply. It closes the connection.
func answers(ctx context.Context, conn *net.TCPConn) bool {
	_ = conn.SetLinger(0) // Reserved ports are too few to leave in TIME-WAIT.
	defer conn.Close()
	unregister := context.AfterFunc(ctx, func() { conn.Close() })
	defer unregister()

	if err := binary.Write(conn, binary.BigEndian, nullCall); err != nil {
		return false
	}
	var recordMark uint32
	err := binary.Read(conn, binary.BigEndian, &recordMark)
	return err == nil
}

// dialReserved connects from the first free privileged port, as the relay demands. If the process
// may not use one, the kernel chooses the port.
func dialReserved(ctx context.Context, address netip.AddrPort) (conn *net.TCPConn, err error) {
	var dialer net.Dialer
	for port := uint16(firstReserved); port < firstUnprivileged; port++ {
		local := netip.AddrPortFrom(address.Addr(), port)
		conn, err = dialer.DialTCP(ctx, "tcp4", local, address)
		switch {
		case errors.Is(err, syscall.EACCES):
			return dialer.DialTCP(ctx, "tcp4", netip.AddrPort{}, address)
		case !errors.Is(err, syscall.EADDRINUSE):
			return conn, err
		}
	}
	return nil, err
}
