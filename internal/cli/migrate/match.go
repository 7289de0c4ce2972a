package migrate

import (
	"net/netip"
	"strconv"
	"strings"

	"holdfast/internal/nfs/export"
)

// Name says whom an entry is about: as another server names clients, which is more than Holdfast
// takes. Whom nothing here can stand for, holds the entry back.
func (c *Client) Name(who string) {
	c.Match = who
	group, netgroup := strings.CutPrefix(who, "@")
	switch {
	case strings.HasPrefix(who, "gss/"):
		c.Match = "*"
		c.Hold("%s: there is no Kerberos here; let clients in by their addresses", who)
	case netgroup:
		c.Hold("%s: there are no netgroups here; write an entry for each host that `getent netgroup %s` lists", who, group)
	case strings.ContainsAny(who, "[]"):
		c.Hold("%s: there are no lists of characters here; write an entry for each name, or ? for any character", who)
	default:
		c.Match = network(who)
		if _, err := export.ParseMatch(c.Match); err != nil {
			c.Hold("%v", err)
		}
	}
}

// network returns a network as one writes it that was given by any address in it, with a netmask or
// with wildcards: 10.1.2.3/255.255.0.0 and 10.1.*.* are 10.1.0.0/16. Other text it returns as it
// is.
func network(who string) string {
	if p, ok := starred(who); ok {
		return p.String()
	}
	addr, bits, _ := strings.Cut(who, "/")
	ip, err := netip.ParseAddr(addr)
	if err != nil {
		return who
	}
	length, err := strconv.Atoi(bits)
	if err != nil {
		// Any address has the prefix of the mask's network that export.ParseMatch finds out.
		m, err := export.ParseMatch("0.0.0.0/" + bits)
		if err != nil || !ip.Is4() {
			return who
		}
		length = m.Network.Bits()
	}
	p, err := ip.Prefix(length)
	if err != nil {
		return who
	}
	return p.String()
}

// starred reads an IPv4 network with a * for each last octet. Host names are matched with
// wildcards, so such an entry works with the kernel's server where a client has no name.
func starred(who string) (netip.Prefix, bool) {
	octets := strings.Split(who, ".")
	known := len(octets)
	for known > 0 && octets[known-1] == "*" {
		octets[known-1] = "0"
		known--
	}
	addr, err := netip.ParseAddr(strings.Join(octets, "."))
	if err != nil || known == 0 || known == len(octets) {
		return netip.Prefix{}, false
	}
	return netip.PrefixFrom(addr, 8*known), true
}
