package join

import (
	"fmt"
	"net/netip"
	"strings"

	"holdfast/internal/network/address"
)

// CheckOwn refuses an address at which other nodes are to reach this one, host:port, if this
// machine does not have it. What a name stands for the other nodes know better: where they reach
// this one by translated addresses, it has a name.
func CheckOwn(peer string) error {
	at, err := netip.ParseAddrPort(peer)
	if err != nil {
		return nil
	}
	own, err := address.Own()
	if err != nil {
		return nil // nothing is known against it
	}
	return foreign(own, at.Addr())
}

func foreign(own []netip.Prefix, ip netip.Addr) error {
	if address.Has(own, ip) {
		return nil
	}
	var has []string
	for _, p := range own {
		if p.Addr().IsGlobalUnicast() {
			has = append(has, p.Addr().String())
		}
	}
	text := "no other"
	if len(has) > 0 {
		text = strings.Join(has, ", ")
	}
	return fmt.Errorf("this machine does not have the address %s, where the other nodes would look for it: it has %s", ip, text)
}
