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
	at, err := netip.ParseAddrPort(peer)
	if err != nil {
		return nil
	}
	own, err := platform.Addrs(ctx)
	if err != nil {
		return nil // the address cannot be checked, so accept it
	}
	return checkLocalAddress(own, at.Addr())
}

func checkLocalAddress(own []netip.Prefix, ip netip.Addr) error {
	if address.Has(own, ip) {
		return nil
	}
	var has []string
	for _, p := range own {
		if p.Addr().IsGlobalUnicast() {
			has = append(has, p.Addr().String())
		}
	}
	text := "no routable address"
	if len(has) > 0 {
		text = strings.Join(has, ", ")
	}
	return fmt.Errorf("this machine does not have the address %s, which the other nodes would use to reach it; it has %s", ip, text)
}
