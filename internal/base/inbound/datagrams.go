package inbound

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
)

const (
	// controlBytes is large enough for an IP_PKTINFO or IPV6_PKTINFO message.
	controlBytes = 128
	// readPause is the delay after a failed read. It keeps a persistent error from causing a busy
	// loop.
	readPause = 10 * time.Millisecond
)

// Datagram is a received UDP datagram. Its slices are valid only until the handler returns.
type Datagram struct {
	From    netip.AddrPort
	Data    []byte
	Control []byte // the socket's control messages
	Favored bool   // see ServeDatagramsFavoring
}

// ServeDatagrams calls handle for each datagram, one at a time. It drops datagrams that are longer
// than maxBytes or that exceed a rate limit, either for the sender's network or for the whole
// socket. When ctx is done, it closes conn and returns nil. It returns an error only if conn was
// closed by other code.
func ServeDatagrams(ctx context.Context, conn platform.UDPConn, maxBytes int, handle func(Datagram)) error {
	return ServeDatagramsFavoring(ctx, conn, maxBytes, func([]byte) bool { return false }, handle)
}

// ServeDatagramsFavoring is like ServeDatagrams, but has separate and higher limits for datagrams
// that favored accepts, so that a flood of others cannot displace them. favored must require
// a secret, because the source address proves nothing.
func ServeDatagramsFavoring(
	ctx context.Context, conn platform.UDPConn, maxBytes int, favored func(data []byte) bool, handle func(Datagram),
) error {
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	defer conn.Close()

	ordinaryLimiter := newLimiter()
	favoredLimiter := newFavoredLimiter()
	data := make([]byte, maxBytes)
	control := make([]byte, controlBytes)

	for {
		dataLen, controlLen, flags, from, err := conn.ReadMsgUDPAddrPort(data, control)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("receive datagrams: %w", err)
		case err != nil:
			// The socket is still usable, for example after an ICMP error about a reply.
			wait.Pause(ctx, readPause)
			continue
		case flags&unix.MSG_TRUNC != 0:
			continue // longer than maxBytes
		}

		datagram := Datagram{From: from, Data: data[:dataLen], Control: control[:controlLen]}
		datagram.Favored = favored(datagram.Data)

		limiter := ordinaryLimiter
		if datagram.Favored {
			limiter = favoredLimiter
		}
		if limiter.allow(from.Addr().Unmap(), time.Now()) {
			handle(datagram)
		}
	}
}
