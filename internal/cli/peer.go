package cli

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"strings"

	"holdfast/internal/cluster/config"
)

// peer completes where the other nodes are to reach this one by what the machine's file says.
func (o *options) peer(given string) string {
	if _, _, err := net.SplitHostPort(given); err == nil {
		return given
	}
	host, port, _ := net.SplitHostPort(o.local().Listen)
	if ip, err := netip.ParseAddr(host); given != "" || err == nil && ip.IsUnspecified() {
		host = strings.Trim(given, "[]")
	}
	return net.JoinHostPort(host, port)
}

// checkPeer refuses an address at which the service, which is about to be started, would not
// listen.
func (o *options) checkPeer(ctx context.Context, flags *formFlags) error {
	peer, listen := o.peer(flags.peer), o.local().Listen
	if flags.noStart || listensAt(listen, peer) || !o.serviceInstalled(ctx) {
		return nil
	}
	return usagef("the other nodes would look for this one at %s, and the service listens at %s: give it the same address and port (`listen` in %s), or say --no-start if another way leads there",
		peer, listen, cmp.Or(o.localFile, config.DefaultLocalPath))
}

// listensAt reports whether a process that listens at an address is reached at peer.
func listensAt(listen, peer string) bool {
	at, port, err := net.SplitHostPort(listen)
	host, peerPort, peerErr := net.SplitHostPort(peer)
	if err != nil || peerErr != nil || port != peerPort {
		return err != nil || peerErr != nil // what is no address is refused elsewhere
	}
	own, err := netip.ParseAddr(at)
	other, peerErr := netip.ParseAddr(host)
	return err != nil || peerErr != nil || own.IsUnspecified() || own == other
}
