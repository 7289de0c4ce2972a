package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"syscall"

	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
)

// shortName returns the first label of a host name.
func shortName(host string) string {
	name, _, _ := strings.Cut(host, ".")
	return name
}

// peerAddress completes the address at which other nodes reach this node. given is the
// administrator's choice, and may lack the host, the port or both. If the host is missing,
// peerAddress uses the source address from which this machine would reach target, or that of the
// default route if target is empty.
func peerAddress(ctx context.Context, given, target string) (string, error) {
	host, port := given, DefaultPort
	if givenHost, givenPort, err := net.SplitHostPort(given); err == nil {
		host, port = givenHost, givenPort
	}
	if host == "" {
		found, err := platform.SourceAddr(ctx, cmp.Or(target, defaultRouteProbe))
		if err != nil {
			return "", ownAddressError(target, err)
		}
		host = found.String()
	}

	host = strings.Trim(host, "[]") // an IPv6 address without a port may still have its brackets
	if addr, err := netip.ParseAddr(host); err == nil && addr.IsUnspecified() {
		return "", fmt.Errorf("other nodes cannot reach the address %s; specify a reachable address with --peer", host)
	}

	peer := net.JoinHostPort(host, port)
	if err := cluster.CheckPeer(peer); err != nil {
		return "", fmt.Errorf("--peer: %w", err)
	}
	return peer, nil
}

// checkPeer rejects an address at which the other nodes could not reach this node. target, if set,
// is the address of the node to join.
func checkPeer(ctx context.Context, peer, target string) error {
	own, err := netip.ParseAddrPort(peer)
	if err != nil {
		return nil // a host name, which only the other nodes can check
	}

	host, _, _ := net.SplitHostPort(target)
	if other, err := netip.ParseAddr(host); err == nil && own.Addr().IsLoopback() && !other.IsLoopback() {
		return fmt.Errorf("%s is a loopback address, so the node at %s cannot use it to reach this node; "+
			"specify a network address with --peer", own.Addr(), target)
	}
	if err := CheckLocal(ctx, peer); err != nil {
		return fmt.Errorf(
			"%w. Specify one of this machine's addresses with --peer, or a host name if the machine is behind NAT", err)
	}

	listener, err := platform.Listen(ctx, "tcp", peer)
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("another process on this machine is already listening on %s; stop that process, "+
			"or give this node another port with --peer and with `listen` in its configuration file", peer)
	}
	if err != nil {
		return nil // the service may have more privileges, so leave this check to it
	}
	return listener.Close()
}

// ownAddressError adds context and advice to a failure to find the source address.
func ownAddressError(target string, err error) error {
	var unknown *net.DNSError
	if errors.As(err, &unknown) {
		return fmt.Errorf("resolve the node address %s: %w", target, err)
	}
	if target == "" && errors.Is(err, syscall.ENETUNREACH) {
		return errors.New(
			"this machine has no default route from which to detect its peer address; specify it with --peer")
	}
	return fmt.Errorf("detect this node's peer address: %w; specify it with --peer", err)
}

// defaultRouteProbe is a documentation address (RFC 5737). Nothing is sent to it; it only selects
// the default route.
const defaultRouteProbe = "192.0.2.1:9"
