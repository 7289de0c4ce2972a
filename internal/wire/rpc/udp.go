package rpc

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"

	"holdfast/internal/base/platform"
	"holdfast/internal/wire/xdr"
)

// maxUDPReply is the size of the largest reply that UDPCall.Do receives whole.
const maxUDPReply = 2 << 10

// UDPCall is a call in one datagram, without credentials. It is never retransmitted, because only
// the caller knows whether that is safe. Each call has a random port and XID, which makes its reply
// hard to forge.
type UDPCall struct {
	From             netip.Addr // the zero value lets the kernel choose
	To               netip.AddrPort
	Prog, Vers, Proc uint32
	Args             []byte
}

// Send sends a call that has no reply.
func (c UDPCall) Send(ctx context.Context) error {
	conn, _, err := c.start(ctx)
	if err != nil {
		return err
	}
	return conn.Close()
}

// Do sends the call and waits for its results until ctx is done. A *ReplyError means that the call
// was not executed.
func (c UDPCall) Do(ctx context.Context) ([]byte, error) {
	conn, xid, err := c.start(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	// Closing the socket interrupts Read.
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()

	buf := make([]byte, maxUDPReply)
	for {
		n, err := conn.Read(buf)
		if err != nil {
			return nil, fmt.Errorf("rpc: awaiting a datagram: %w", errors.Join(ctx.Err(), err))
		}

		// A datagram with another XID is stray or forged, and the real reply may still come.
		replyXID, results, err := ParseReply(buf[:n])
		if replyXID == xid {
			return results, err
		}
	}
}

// start opens a socket and sends the call. The caller must close the socket.
func (c UDPCall) start(ctx context.Context) (conn net.Conn, xid uint32, err error) {
	dialer := net.Dialer{LocalAddr: &net.UDPAddr{IP: c.From.AsSlice()}}
	conn, err = platform.From(ctx).Dial(ctx, "udp", c.To.String(), dialer)
	if err != nil {
		return nil, 0, fmt.Errorf("rpc: opening a socket: %w", err)
	}

	xid = rand.Uint32()
	var e xdr.Encoder
	AppendCall(&e, xid, c.Prog, c.Vers, c.Proc, &Auth{Flavor: AuthNone})
	e.Raw(c.Args)

	if _, err := conn.Write(e.Bytes()); err != nil {
		_ = conn.Close()
		return nil, 0, fmt.Errorf("rpc: sending a datagram: %w", err)
	}
	return conn, xid, nil
}
