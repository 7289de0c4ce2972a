package address

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"
)

// sendTimeout is how long one packet may wait for the interface.
const sendTimeout = 100 * time.Millisecond

// Tickle sends each client one TCP acknowledgment from the server's address that belongs to no
// connection. The client replies with the sequence numbers that its connection expects (RFC 9293
// section 3.10.7.4, RFC 5961 section 5). This machine, which now has the address but not the
// connection, responds with a reset, and the client reconnects immediately instead of at its next
// retransmission. A tickle for a connection that does exist here is answered and ignored. Tickle
// requires CAP_NET_RAW.
//
// Clients in a different address family than the server are skipped. All errors are joined, so an
// unreachable client does not prevent the others from being tickled.
func Tickle(server netip.AddrPort, clients []netip.AddrPort) error {
	server = unmap(server)
	family := unix.AF_INET
	if server.Addr().Is6() {
		family = unix.AF_INET6
	}

	// IPPROTO_RAW implies that the caller supplies the IP header (raw(7)).
	fd, err := unix.Socket(family, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return fmt.Errorf("open raw socket: %w", err)
	}
	defer unix.Close(fd)

	// The socket buffer holds a few hundred packets, so sending thousands means waiting for the
	// interface.
	timeout := unix.NsecToTimeval(sendTimeout.Nanoseconds())
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &timeout); err != nil {
		return fmt.Errorf("set raw socket timeout: %w", err)
	}

	var errs []error
	for _, client := range clients {
		client = unmap(client)
		if client.Addr().Is4() != server.Addr().Is4() {
			continue
		}

		err := unix.Sendto(fd, ticklePacket(server, client), 0, rawSockaddr(client))
		if errors.Is(err, unix.EAGAIN) {
			// The interface is not sending, so each further client could cost another timeout.
			errs = append(errs, fmt.Errorf("sending timed out after %v", sendTimeout))
			break
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("tickle %s: %w", client, err))
		}
	}
	return errors.Join(errs...)
}

// unmap converts an IPv4-mapped IPv6 address, as dual-stack listeners report it, to IPv4.
func unmap(a netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(a.Addr().Unmap().WithZone(""), a.Port())
}

// rawSockaddr returns a packet's destination. Raw sockets have no port, and IPv6 requires it to be
// zero.
func rawSockaddr(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is4() {
		return &unix.SockaddrInet4{Addr: a.Addr().As4()}
	}
	return &unix.SockaddrInet6{Addr: a.Addr().As16()}
}
