// Package platform is the seam between a node and its machine: the network, the clocks and
// subprocesses. Production code runs on OS. Tests run whole nodes on package platformtest, under
// testing/synctest, which supplies the timers of package time.
//
// The Platform travels in the context, because every dial, lookup and subprocess needs a context
// anyway, also where net/http makes the call. test/policy checks that no code goes around it.
package platform

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"os/exec"

	"holdfast/internal/base/clock"
	"holdfast/internal/base/wait"
)

// Platform is a machine. Its methods are safe for concurrent use, and behave like the functions
// of packages net and os/exec.
type Platform interface {
	clock.Clock

	Listen(ctx context.Context, network, address string, options net.ListenConfig) (net.Listener, error)
	ListenUDP(ctx context.Context, network, address string, options net.ListenConfig) (UDPConn, error)
	Dial(ctx context.Context, network, address string, options net.Dialer) (net.Conn, error)
	// CheckPort checks whether a TCP listener could bind to an address, which the machine need not
	// have. It opens no listener, so no client can connect meanwhile.
	CheckPort(at netip.AddrPort) error

	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
	LookupAddr(ctx context.Context, addr string) (names []string, err error)

	Interfaces() ([]net.Interface, error)
	// Addrs returns the addresses of an interface, or of all if it is nil, each with its network.
	Addrs(of *net.Interface) ([]netip.Prefix, error)

	Command(ctx context.Context, name string, args ...string) *exec.Cmd
}

// TCPConn is the part of *net.TCPConn that the connections of every Platform have.
type TCPConn interface {
	net.Conn
	CloseWrite() error
	SetLinger(seconds int) error
	SetKeepAliveConfig(net.KeepAliveConfig) error
}

// UDPConn is the part of *net.UDPConn that a server needs.
type UDPConn interface {
	net.Conn
	ReadMsgUDPAddrPort(b, oob []byte) (n, oobn, flags int, from netip.AddrPort, err error)
	WriteMsgUDPAddrPort(b, oob []byte, to netip.AddrPort) (n, oobn int, err error)
	SetReadBuffer(bytes int) error
}

type contextKey struct{}

// With returns a context whose work runs on p.
func With(ctx context.Context, p Platform) context.Context {
	return context.WithValue(ctx, contextKey{}, p)
}

// From returns the context's Platform, which is OS by default. In virtual time there is no default
// and From panics, so that code that has dropped its context cannot reach the real network.
func From(ctx context.Context) Platform {
	if p, ok := ctx.Value(contextKey{}).(Platform); ok {
		return p
	}
	if wait.InVirtualTime() {
		panic("platform: a context in virtual time must derive from platform.With")
	}
	return OS
}

// Listen listens on the context's Platform, with default options.
func Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return From(ctx).Listen(ctx, network, address, net.ListenConfig{})
}

// Dial connects from the context's Platform, with default options.
func Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return From(ctx).Dial(ctx, network, address, net.Dialer{})
}

// SourceAddr returns the address from which this machine reaches a host and port. It sends nothing:
// connecting a UDP socket only picks the route.
func SourceAddr(ctx context.Context, address string) (netip.Addr, error) {
	conn, err := Dial(ctx, "udp", address)
	if err != nil {
		return netip.Addr{}, err
	}
	defer conn.Close()

	local, err := netip.ParseAddrPort(conn.LocalAddr().String())
	return local.Addr(), err
}

// DialTLS is like Dial with TCP, followed by a TLS handshake. The server's name defaults to the
// host of the address.
func DialTLS(ctx context.Context, address string, config *tls.Config) (net.Conn, error) {
	conn, err := Dial(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}

	if config.ServerName == "" {
		config = config.Clone()
		config.ServerName, _, _ = net.SplitHostPort(address) // Dial has accepted it
	}

	secure := tls.Client(conn, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return secure, nil
}

// Lookup returns the addresses of a host, according to the context's Platform.
func Lookup(ctx context.Context, host string) ([]netip.Addr, error) {
	return From(ctx).LookupNetIP(ctx, "ip", host)
}

// Addrs returns all addresses of the context's Platform, each with its network.
func Addrs(ctx context.Context) ([]netip.Prefix, error) { return From(ctx).Addrs(nil) }

// Command prepares a subprocess on the context's Platform, as exec.CommandContext does.
func Command(ctx context.Context, name string, args ...string) *exec.Cmd {
	return From(ctx).Command(ctx, name, args...)
}

// AddrPort converts a TCP address, unmapped and without its zone. Others yield the zero value.
func AddrPort(addr net.Addr) netip.AddrPort {
	if tcp, ok := addr.(*net.TCPAddr); ok {
		addrPort := tcp.AddrPort()
		return netip.AddrPortFrom(addrPort.Addr().Unmap().WithZone(""), addrPort.Port())
	}
	return netip.AddrPort{}
}
