package join

import (
	"context"
	"fmt"
	"net/netip"
	"strings"

	"holdfast/internal/base/platform"
	"holdfast/internal/network/address"
)

// CheckLocal rejects a peer address (host:port) whose IP address this machine does not have. Host
// names are accepted, because only the other nodes know how they resolve; a node behind NAT uses a
// name.
func CheckLocal(ctx context.Context, peer string) error {
	addrPort, err := netip.ParseAddrPort(peer)
	if err != nil {
		return nil
	}

	own, err := platform.Addrs(ctx)
	if err != nil {
		return nil // the address cannot be checked, so accept it
	}
	return checkLocalAddress(own, addrPort.Addr())
}

func checkLocalAddress(own []netip.Prefix, ip netip.Addr) error {
	if address.Has(own, ip) {
		return nil
	}

	var routable []string
	for _, prefix := range own {
		if prefix.Addr().IsGlobalUnicast() {
			routable = append(routable, prefix.Addr().String())
		}
	}

	text := "no routable address"
	if len(routable) > 0 {
		text = strings.Join(routable, ", ")
	}
	return fmt.Errorf(
		"this machine does not have the address %s, which the other nodes would use to reach it; it has %s", ip, text)
}
