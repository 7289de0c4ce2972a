package forward

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"holdfast/internal/base/platform"
)

// The PROXY protocol is defined by haproxy (doc/proxy-protocol.txt, versions 1 and 2). Most load
// balancers support it.
const (
	signatureV2 = "\r\n\r\n\x00\r\nQUIT\n"
	maxV1Bytes  = 107 // maximum length of a version 1 line, including CRLF
	maxV2Bytes  = 2048
)

// Fields of a version 2 header. The version and the command share a byte.
const (
	proxyVersion2 = 2

	commandLocal = 0 // the balancer's own connection
	commandProxy = 1 // a connection on behalf of a client

	tcpOverIPv4 = 0x11
	tcpOverIPv6 = 0x21

	portBytes = 2
)

// balancerTimeout is how long a balancer may take to send its header.
const balancerTimeout = 5 * time.Second

// errProxyHeader is returned when a balancer's connection does not start with a valid PROXY header.
var errProxyHeader = errors.New("no PROXY header")

// balancedConn is a connection that a balancer made on behalf of a client. It behaves like the
// balancer's socket, except for its addresses.
type balancedConn struct {
	platform.TCPConn
	client, local *net.TCPAddr
}

func (c *balancedConn) RemoteAddr() net.Addr { return c.client }
func (c *balancedConn) LocalAddr() net.Addr  { return c.local }

// NetConn returns the socket.
func (c *balancedConn) NetConn() net.Conn { return c.TCPConn }

// balancedSocket is a balancedConn that keeps a kernel socket's vectored and nonblocking writes.
type balancedSocket struct {
	*net.TCPConn
	balanced *balancedConn
}

func (s balancedSocket) RemoteAddr() net.Addr { return s.balanced.client }
func (s balancedSocket) LocalAddr() net.Addr  { return s.balanced.local }
func (s balancedSocket) NetConn() net.Conn    { return s.TCPConn }

// identify reads the PROXY header of a connection from a balancer, and returns a connection that
// reports the addresses in that header. It returns other connections unchanged. With an error it
// returns conn itself, so that the caller can reset it.
func (p *Proxy) identify(ctx context.Context, conn net.Conn) (net.Conn, error) {
	tcp, ok := conn.(platform.TCPConn)
	if !ok || !p.isBalancer(platform.AddrPort(conn.RemoteAddr()).Addr()) {
		return conn, nil
	}

	// The reset interrupts the read below, which does not watch ctx.
	stop := context.AfterFunc(ctx, func() { resetConn(conn) })
	defer stop()

	if err := conn.SetReadDeadline(time.Now().Add(balancerTimeout)); err != nil {
		return conn, err
	}
	client, local, err := readProxyHeader(conn)
	if err != nil {
		return conn, err
	}
	if err := conn.SetReadDeadline(time.Time{}); err != nil {
		return conn, err
	}

	if !client.IsValid() {
		return conn, nil // the balancer's own connection
	}
	balanced := &balancedConn{
		TCPConn: tcp,
		client:  net.TCPAddrFromAddrPort(client),
		local:   net.TCPAddrFromAddrPort(local),
	}

	// A real socket gets a wrapper that keeps its vectored and nonblocking writes available.
	if socket, ok := conn.(*net.TCPConn); ok {
		return balancedSocket{TCPConn: socket, balanced: balanced}, nil
	}
	return balanced, nil
}

func (p *Proxy) isBalancer(ip netip.Addr) bool {
	return slices.ContainsFunc(p.cfg.Balancers, func(n netip.Prefix) bool { return n.Contains(ip) })
}

// readProxyHeader reads a header of either version, and nothing beyond it. It returns invalid
// addresses and no error if the balancer connected on its own behalf, as for a health check.
func readProxyHeader(r io.Reader) (client, local netip.AddrPort, err error) {
	// Headers of both versions are longer than the version 2 signature.
	var start [len(signatureV2)]byte
	if _, err := io.ReadFull(r, start[:]); err != nil {
		return client, local, fmt.Errorf("%w: %w", errProxyHeader, err)
	}

	switch {
	case string(start[:]) == signatureV2:
		return readV2(r)
	case bytes.HasPrefix(start[:], []byte("PROXY ")):
		return readV1(r, start[:])
	}
	return client, local, errNoProxyHeader
}

// errNoProxyHeader means that a connection started with data other than a PROXY header. A
// balancer's health check sends no data, so it does not cause this error.
var errNoProxyHeader = fmt.Errorf("%w: the connection starts with other data", errProxyHeader)

// readV2 reads the part of a version 2 header that follows the signature.
func readV2(r io.Reader) (client, local netip.AddrPort, err error) {
	var fixed [4]byte // version and command, family and protocol, length
	if _, err := io.ReadFull(r, fixed[:]); err != nil {
		return client, local, fmt.Errorf("%w: %w", errProxyHeader, err)
	}

	version := fixed[0] >> 4
	command := fixed[0] & 0xf
	transport := fixed[1]
	length := int(binary.BigEndian.Uint16(fixed[2:]))
	if version != proxyVersion2 || length > maxV2Bytes {
		return client, local, fmt.Errorf("%w: version %d, %d bytes", errProxyHeader, version, length)
	}

	body := make([]byte, length)
	if _, err := io.ReadFull(r, body); err != nil {
		return client, local, fmt.Errorf("%w: %w", errProxyHeader, err)
	}

	switch command {
	case commandLocal:
		return client, local, nil
	case commandProxy:
		return parseV2Addresses(transport, body)
	default:
		return client, local, fmt.Errorf("%w: command %d", errProxyHeader, command)
	}
}

// parseV2Addresses parses the body of a version 2 header: two addresses, and then their ports.
func parseV2Addresses(transport byte, body []byte) (client, local netip.AddrPort, err error) {
	var ipBytes int
	switch transport {
	case tcpOverIPv4:
		ipBytes = net.IPv4len
	case tcpOverIPv6:
		ipBytes = net.IPv6len
	default:
		// The protocol is not TCP, or the balancer does not know it. The specification says to use
		// the connection's own addresses.
		return client, local, nil
	}
	if len(body) < 2*(ipBytes+portBytes) {
		return client, local, fmt.Errorf("%w: too short", errProxyHeader)
	}

	from, _ := netip.AddrFromSlice(body[:ipBytes])
	to, _ := netip.AddrFromSlice(body[ipBytes : 2*ipBytes])
	ports := body[2*ipBytes:]
	client = netip.AddrPortFrom(from.Unmap(), binary.BigEndian.Uint16(ports))
	local = netip.AddrPortFrom(to.Unmap(), binary.BigEndian.Uint16(ports[portBytes:]))
	return client, local, nil
}

// readV1 reads a line such as "PROXY TCP4 192.0.2.1 192.0.2.2 1023 2049\r\n" or "PROXY UNKNOWN
// ...\r\n". start holds the bytes already read.
func readV1(r io.Reader, start []byte) (client, local netip.AddrPort, err error) {
	line := append(make([]byte, 0, maxV1Bytes), start...)
	for !bytes.HasSuffix(line, []byte("\r\n")) {
		if len(line) == maxV1Bytes {
			return client, local, fmt.Errorf("%w: line too long", errProxyHeader)
		}

		// Read one byte at a time, because the data after the line belongs to the client.
		line = line[:len(line)+1]
		if _, err := io.ReadFull(r, line[len(line)-1:]); err != nil {
			return client, local, fmt.Errorf("%w: %w", errProxyHeader, err)
		}
	}

	// The line starts with "PROXY ", so it has at least two fields.
	fields := strings.Split(strings.TrimSuffix(string(line), "\r\n"), " ")
	transport := fields[1]
	if transport == "UNKNOWN" {
		return client, local, nil
	}
	isTCP := transport == "TCP4" || transport == "TCP6"
	if len(fields) != 6 || !isTCP {
		return client, local, fmt.Errorf("%w: %q", errProxyHeader, line)
	}

	// The two addresses come first, and then their ports.
	from, fromErr := parseAddrPort(fields[2], fields[4])
	to, toErr := parseAddrPort(fields[3], fields[5])
	if err := errors.Join(fromErr, toErr); err != nil {
		return client, local, fmt.Errorf("%w: %w", errProxyHeader, err)
	}
	return from, to, nil
}

func parseAddrPort(addr, port string) (netip.AddrPort, error) {
	ip, err := netip.ParseAddr(addr)
	if err != nil {
		return netip.AddrPort{}, err
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return netip.AddrPort{}, err
	}
	return netip.AddrPortFrom(ip.Unmap().WithZone(""), uint16(number)), nil
}
