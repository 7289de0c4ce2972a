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
	source netip.Addr // source address of the query; unspecified for a probe
}

// Offsets in frames, and the minimum length of a neighbor discovery message.
const (
	etherHeaderBytes = 14
	arpBytes         = 28
	ipv4HeaderBytes  = 20
	ipv6HeaderBytes  = 40
	minNeighborBytes = 24
)

// parseFrame parses an Ethernet frame. It returns false if the frame neither claims nor queries an
// address.
func parseFrame(frame []byte) (message, bool) {
	if len(frame) < etherHeaderBytes {
		return message{}, false
	}

	// The header holds the destination, the source and the EtherType.
	sender := macAddr(frame[6:12])
	protocol := binary.BigEndian.Uint16(frame[12:])
	packet := frame[etherHeaderBytes:]
	switch protocol {
	case etherTypeARP:
		return parseARP(packet)
	case etherTypeIPv6:
		return parseNeighbor(sender, packet)
	default:
		return message{}, false
	}
}

// parseARP parses an ARP packet. A request with a sender address is a claim, just like a reply (RFC
// 5227 section 2.4). A request without a sender address is a probe.
func parseARP(packet []byte) (message, bool) {
	if len(packet) < arpBytes || string(packet[:6]) != arpEthernetIPv4 {
		return message{}, false
	}

	op := binary.BigEndian.Uint16(packet[6:])
	senderMAC := macAddr(packet[8:14])
	sender := netip.AddrFrom4([4]byte(packet[14:18]))
	target := netip.AddrFrom4([4]byte(packet[24:28]))

	msg := message{mac: senderMAC, source: sender}
	if !sender.IsUnspecified() {
		msg.claim = sender
	}
	// A request for the sender's own address is an announcement, not a query.
	if op == arpRequest && target != sender && !target.IsUnspecified() {
		msg.target = target
	}
	return msg, msg.claim.IsValid() || msg.target.IsValid()
}

// parseNeighbor parses an IPv6 solicitation or advertisement, with the checks that RFC 4861 section
// 7.1 requires.
func parseNeighbor(sender macAddr, packet []byte) (message, bool) {
	if len(packet) < ipv6HeaderBytes+minNeighborBytes {
		return message{}, false
	}

	version := packet[0] >> 4
	nextHeader := packet[6]
	hopLimit := packet[7]
	if version != 6 || nextHeader != protoICMPv6 || hopLimit != neighborHopLimit {
		return message{}, false
	}

	// The length must be even for checksum. That of a valid message is a multiple of 8.
	length := int(binary.BigEndian.Uint16(packet[4:]))
	if length < minNeighborBytes || length > len(packet)-ipv6HeaderBytes || length%2 != 0 {
		return message{}, false
	}

	from := netip.AddrFrom16([16]byte(packet[8:24]))
	to := netip.AddrFrom16([16]byte(packet[24:40]))
	icmp := packet[ipv6HeaderBytes : ipv6HeaderBytes+length]
	kind := icmp[0]
	code := icmp[1]

	// A message that contains its correct checksum sums to zero.
	if code != 0 || checksum(pseudoHeader(from, to, protoICMPv6, length), icmp) != 0 {
		return message{}, false
	}

	target := netip.AddrFrom16([16]byte(icmp[8:24]))
	if target.IsMulticast() || target.IsUnspecified() {
		return message{}, false
	}

	options := icmp[minNeighborBytes:]
	switch kind {
	case icmpSolicitation:
		msg := message{mac: linkOption(options, optSourceMAC, sender), target: target, source: from}
		if !from.IsUnspecified() {
			msg.claim = from
		}
		return msg, true
	case icmpAdvertisement:
		return message{mac: linkOption(options, optTargetMAC, sender), claim: target}, true
	default:
		return message{}, false
	}
}

// linkOption returns the MAC address in the option of the given kind. If there is no such option,
// it returns fallback.
func linkOption(options []byte, kind byte, fallback macAddr) macAddr {
	// An option starts with its kind and its length in units of 8 bytes (RFC 4861 section 4.6).
	const unit = 8
	for len(options) >= unit {
		length := int(options[1]) * unit
		if length == 0 || length > len(options) {
			break
		}

		if options[0] == kind {
			return macAddr(options[2:unit])
		}
		options = options[length:]
	}
	return fallback
}
