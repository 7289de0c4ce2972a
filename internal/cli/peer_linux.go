package cli

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"strings"

	"holdfast/internal/cluster/config"
)

// peer returns the host:port at which other nodes reach this node. given is the value of --peer. If
// it is empty or has no port, the rest comes from the listen address in the node's configuration
// file.
func (m *machine) peer(given string) string {
	if _, _, err := net.SplitHostPort(given); err == nil {
		return given
	}

	host, port, _ := net.SplitHostPort(m.o.local().Listen)
	if given != "" {
		// JoinHostPort adds the brackets of an IPv6 address itself.
		return net.JoinHostPort(strings.Trim(given, "[]"), port)
	}

	if ip, err := netip.ParseAddr(host); err == nil && ip.IsUnspecified() {
		// No node can connect to a wildcard address, so package join chooses the host.
		return net.JoinHostPort("", port)
	}
	return net.JoinHostPort(host, port)
}

// checkPeer returns an error if the service is about to be started and would not listen on the peer
// address.
func (m *machine) checkPeer(ctx context.Context, flags *newNodeFlags) error {
	peer := m.peer(flags.peer)
	listen := m.o.local().Listen
	if flags.noStart || listensAt(listen, peer) || !m.serviceInstalled(ctx) {
		return nil
	}
	return usagef("the other nodes would contact this node at %s, but the service listens on %s: "+
		"set it to the same address and port (`listen` in %s), or add --no-start if that address reaches it "+
		"another way",
		peer, listen, cmp.Or(m.o.localFile, config.DefaultLocalPath))
}

// listensAt reports whether a process bound to the listen address may be reachable at the peer
// address. It returns false only if the ports or the specific IP addresses differ.
func listensAt(listen, peer string) bool {
	listenHost, listenPort, listenErr := net.SplitHostPort(listen)
	peerHost, peerPort, peerErr := net.SplitHostPort(peer)
	if listenErr != nil || peerErr != nil {
		return true // invalid addresses are rejected elsewhere
	}
	if listenPort != peerPort {
		return false
	}

	listenIP, listenErr := netip.ParseAddr(listenHost)
	peerIP, peerErr := netip.ParseAddr(peerHost)
	if listenErr != nil || peerErr != nil {
		return true // an empty host or a host name may stand for any address
	}
	return listenIP.IsUnspecified() || listenIP == peerIP
}
