package address

import (
	"encoding/binary"
	"net/netip"
)

// message is the content of an ARP or neighbor discovery frame.
type message struct {
	mac    macAddr    // the sender's MAC address
	claim  netip.Addr // the address that the sender claims; invalid if none
	target netip.Addr // the address queried by a request or solicitation; invalid otherwise
	from   netip.Addr // source address of the query; unspecified for a probe
}

// Offsets in frames, and the minimum length of a neighbor discovery message.
const (
	etherHeader  = 14
	arpLength    = 28
	ipv6HeaderSz = 40
	neighborMin  = 24
)

// parseFrame parses an Ethernet frame. It returns false if the frame neither claims nor queries an
// address.
func parseFrame(f []byte) (message, bool) {
	if len(f) < etherHeader {
		return message{}, false
	}
	switch body := f[etherHeader:]; binary.BigEndian.Uint16(f[12:]) {
	case etherTypeARP:
		return parseARP(body)
	case etherTypeIPv6:
		return parseNeighbor(macAddr(f[6:12]), body)
	default:
		return message{}, false
	}
}

// parseARP parses an ARP packet. A request with a sender address is a claim, just like a reply (RFC
// 5227 section 2.4). A request without a sender address is a probe.
func parseARP(p []byte) (message, bool) {
	if len(p) < arpLength || string(p[:6]) != "\x00\x01\x08\x00\x06\x04" {
		return message{}, false
	}
	m := message{mac: macAddr(p[8:14]), from: netip.AddrFrom4([4]byte(p[14:18]))}
	if !m.from.IsUnspecified() {
		m.claim = m.from
	}
	if target := netip.AddrFrom4([4]byte(p[24:28])); binary.BigEndian.Uint16(p[6:]) == arpRequest && target != m.from && !target.IsUnspecified() {
		m.target = target
	}
	return m, m.claim.IsValid() || m.target.IsValid()
}

// parseNeighbor parses an IPv6 solicitation or advertisement, with the checks that RFC 4861 section
// 7.1 requires.
func parseNeighbor(sender macAddr, p []byte) (message, bool) {
	if len(p) < ipv6HeaderSz+neighborMin || p[0]>>4 != 6 || p[6] != protoICMPv6 || p[7] != 255 {
		return message{}, false
	}
	n := int(binary.BigEndian.Uint16(p[4:]))
	if n < neighborMin || n > len(p)-ipv6HeaderSz || n%2 != 0 {
		return message{}, false
	}
	from := netip.AddrFrom16([16]byte(p[8:24]))
	to := netip.AddrFrom16([16]byte(p[24:40]))
	icmp := p[ipv6HeaderSz : ipv6HeaderSz+n]
	if icmp[1] != 0 || checksum(pseudoHeader(from, to, protoICMPv6, n), icmp) != 0 {
		return message{}, false
	}
	target := netip.AddrFrom16([16]byte(icmp[8:24]))
	if target.IsMulticast() || target.IsUnspecified() {
		return message{}, false
	}
	switch icmp[0] {
	case icmpSolicitation:
		m := message{mac: linkOption(icmp[neighborMin:], optSourceMAC, sender), target: target, from: from}
		if !from.IsUnspecified() {
			m.claim = from
		}
		return m, true
	case icmpAdvertisement:
		return message{mac: linkOption(icmp[neighborMin:], optTargetMAC, sender), claim: target}, true
	default:
		return message{}, false
	}
}

// linkOption returns the MAC address in the option of the given kind. If there is no such option,
// it returns the fallback passed as the last argument.
func linkOption(options []byte, kind byte, otherwise macAddr) macAddr {
	for len(options) >= 8 && options[1] > 0 && int(options[1])*8 <= len(options) {
		if options[0] == kind {
			return macAddr(options[2:8])
		}
		options = options[int(options[1])*8:]
	}
	return otherwise
}
