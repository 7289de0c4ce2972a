package importer

import (
	"net/netip"
	"strconv"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// SetMatch sets c.Match from a client specification in another server's syntax. If Holdfast has no
// equivalent for the specification, the entry is marked as held.
func (c *Client) SetMatch(clients string) {
	c.Match = clients
	switch {
	case strings.HasPrefix(clients, "gss/"):
		// This is the old form of sec=.
		c.Match = "*"
		c.flavor = strings.TrimPrefix(clients, "gss/")
	case strings.ContainsAny(clients, "[]"):
		c.Hold("%s: character classes are not supported; add an entry for each name, or use ? to match any character",
			clients)
	default:
		c.Match = network(clients)
		if _, err := exportfs.ParseMatch(c.Match); err != nil {
			c.Hold("%v", err)
		}
	}
}

// SetKernelMatch is like SetMatch for the kernel NFS server, which compares wildcards with a
// client's address only if the client has no host name.
func (c *Client) SetKernelMatch(clients string) {
	c.SetMatch(clients)
	if prefix, ok := parseWildcardNetwork(clients); ok {
		c.Hold("%s: the kernel NFS server applies wildcards to host names, and prefers any entry for a network, "+
			"so this entry may never have applied. Uncomment it to give these rights to all of %v", clients, prefix)
	}
}

// network returns the canonical form of a network that is given by any of its addresses, with a
// netmask, or with wildcards: 10.1.2.3/255.255.0.0 and 10.1.*.* both become 10.1.0.0/16. Other text
// is returned unchanged.
func network(clients string) string {
	if prefix, ok := parseWildcardNetwork(clients); ok {
		return prefix.String()
	}

	addr, bits, _ := strings.Cut(clients, "/")
	ip, err := netip.ParseAddr(addr)
	if err != nil {
		return clients
	}

	length, err := strconv.Atoi(bits)
	if err != nil {
		// Let exportfs.ParseMatch convert the netmask to a prefix length, which is the same for any
		// address.
		m, err := exportfs.ParseMatch("0.0.0.0/" + bits)
		if err != nil || !ip.Is4() {
			return clients
		}
		length = m.Network.Bits()
	}

	prefix, err := ip.Prefix(length)
	if err != nil {
		return clients
	}
	return prefix.String()
}

// parseWildcardNetwork parses an IPv4 network whose trailing octets are *, such as 10.1.*.*.
func parseWildcardNetwork(clients string) (netip.Prefix, bool) {
	octets := strings.Split(clients, ".")
	known := len(octets)
	for known > 0 && octets[known-1] == "*" {
		octets[known-1] = "0"
		known--
	}

	partlyWild := 0 < known && known < len(octets)
	addr, err := netip.ParseAddr(strings.Join(octets, "."))
	if err != nil || !partlyWild {
		return netip.Prefix{}, false
	}
	return netip.PrefixFrom(addr, 8*known), true
}
