package address

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
)

// Protocol numbers used in frames and packets.
const (
	etherTypeARP  = 0x0806
	etherTypeIPv6 = 0x86dd
	protoTCP      = 6
	protoICMPv6   = 58
)

// Neighbor discovery messages and options (RFC 4861 section 4).
const (
	icmpSolicitation  = 135
	icmpAdvertisement = 136
	optSourceMAC      = 1
	optTargetMAC      = 2
)

// ARP operations (RFC 826).
const (
	arpRequest = 1
	arpReply   = 2
)

// arpEthernetIPv4 starts an ARP packet: the hardware type Ethernet, the protocol IPv4, and the
// lengths of their addresses.
const arpEthernetIPv4 = "\x00\x01\x08\x00\x06\x04"

const (
	// usualHopLimit is the hop limit, or time to live, of a packet that may be routed.
	usualHopLimit = 64
	// neighborHopLimit proves that no router has forwarded a message (RFC 4861 section 3.1).
	neighborHopLimit = 255
)

// minFrameBytes is the length of the shortest Ethernet frame, without its checksum.
const minFrameBytes = 60

// macAddr is an Ethernet address that can serve as a map key.
type macAddr [6]byte

func (a macAddr) String() string { return net.HardwareAddr(a[:]).String() }

var (
	broadcast   = macAddr{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
	allNodes    = netip.MustParseAddr("ff02::1")
	allNodesMAC = macAddr{0x33, 0x33, 0, 0, 0, 1}
)

// arpAnnouncement builds a broadcast announcement that ip is at mac (RFC 5227 section 3 and RFC
// 2002 section 4.6), with identical sender and target addresses. Some stacks honor only requests
// and some only replies, so both are sent. op selects the kind: arpRequest or arpReply.
func arpAnnouncement(mac net.HardwareAddr, ip netip.Addr, op uint16) []byte {
	// The target's MAC address is all zeros in a request, and repeats the sender's in a reply.
	targetMAC := make(net.HardwareAddr, 6)
	if op == arpReply {
		targetMAC = mac
	}
	return arp(broadcast, op, mac, ip, targetMAC, ip)
}

// arpProbe builds a query for ip that does not claim a sender address (RFC 5227 section 2.1.1).
func arpProbe(mac net.HardwareAddr, ip netip.Addr) []byte {
	return arp(broadcast, arpRequest, mac, netip.IPv4Unspecified(), make(net.HardwareAddr, 6), ip)
}

// arp builds an ARP frame (RFC 826). The frame's Ethernet destination is to, and the other
// parameters are the fields of the ARP packet.
func arp(
	to macAddr, op uint16, senderMAC net.HardwareAddr, sender netip.Addr, targetMAC net.HardwareAddr, target netip.Addr,
) []byte {
	frame := make([]byte, 0, minFrameBytes)
	frame = append(frame, to[:]...)
	frame = append(frame, senderMAC...)
	frame = binary.BigEndian.AppendUint16(frame, etherTypeARP)

	frame = append(frame, arpEthernetIPv4...)
	frame = binary.BigEndian.AppendUint16(frame, op)
	frame = append(frame, senderMAC...)
	frame = append(frame, sender.AsSlice()...)
	frame = append(frame, targetMAC...)
	frame = append(frame, target.AsSlice()...)
	return frame[:minFrameBytes] // padded with zeros
}

// Neighbor advertisement flags (RFC 4861 section 4.4).
const (
	flagSolicited = 0x40
	flagOverride  = 0x20
)

// advertisementFrame builds an unsolicited neighbor advertisement to all nodes that overrides their
// cache entries (RFC 4861 sections 4.4 and 7.2.6).
func advertisementFrame(mac net.HardwareAddr, ip netip.Addr) []byte {
	return advertisement(mac, ip, allNodesMAC, allNodes, flagOverride)
}

// answerFrame builds the reply to a request or solicitation for query.target (RFC 826, RFC 4861
// section 7.2.4). If the solicitation has no source address, as in duplicate address detection, the
// reply goes to all nodes.
func answerFrame(mac net.HardwareAddr, query *message) []byte {
	if query.target.Is4() {
		return arp(query.mac, arpReply, mac, query.target, query.mac[:], query.source)
	}
	if query.source.IsUnspecified() {
		return advertisementFrame(mac, query.target)
	}
	return advertisement(mac, query.target, query.mac, query.source, flagSolicited|flagOverride)
}

// advertisement builds a neighbor advertisement that ip is at mac (RFC 4861 section 4.4). The
// recipient has the MAC address toMAC and the IP address to.
func advertisement(mac net.HardwareAddr, ip netip.Addr, toMAC macAddr, to netip.Addr, flags byte) []byte {
	// The header holds the type, the code, the checksum, the flags and three reserved bytes.
	icmp := []byte{icmpAdvertisement, 0, 0, 0, flags, 0, 0, 0}
	icmp = append(icmp, ip.AsSlice()...)
	icmp = append(icmp, optTargetMAC, 1) // 8 bytes long
	icmp = append(icmp, mac...)
	return neighborFrame(mac, ip, toMAC, to, icmp)
}

// solicitationFrame builds a query for ip that does not claim a source address, as in duplicate
// address detection (RFC 4862 section 5.4.2).
func solicitationFrame(mac net.HardwareAddr, ip netip.Addr) []byte {
	return solicitation(mac, netip.IPv6Unspecified(), ip, nil /* options */)
}

// inquiryFrame builds a query for ip that is answered by unicast (RFC 4861 section 4.3). Its source
// is the link-local address derived from mac.
func inquiryFrame(mac net.HardwareAddr, ip netip.Addr) []byte {
	option := append([]byte{optSourceMAC, 1}, mac...) // 8 bytes long
	return solicitation(mac, linkLocal(mac), ip, option)
}

// linkLocal derives a link-local address from a MAC address (RFC 4291 appendix A).
func linkLocal(mac net.HardwareAddr) netip.Addr {
	const universalLocalBit = 2
	return netip.AddrFrom16([16]byte{
		0xfe, 0x80, 0, 0, 0, 0, 0, 0,
		mac[0] ^ universalLocalBit, mac[1], mac[2], 0xff, 0xfe, mac[3], mac[4], mac[5],
	})
}

// solicitation builds a neighbor solicitation for ip (RFC 4861 section 4.3). mac and from are the
// sender's addresses, and options holds encoded neighbor discovery options.
func solicitation(mac net.HardwareAddr, from, ip netip.Addr, options []byte) []byte {
	// The header holds the type, the code, the checksum and four reserved bytes.
	icmp := []byte{icmpSolicitation, 0, 0, 0, 0, 0, 0, 0}
	icmp = append(icmp, ip.AsSlice()...)
	icmp = append(icmp, options...)

	// A group's MAC address ends in the last four bytes of the group (RFC 2464 section 7).
	group := solicitedNode(ip).As16()
	toMAC := macAddr{0x33, 0x33, group[12], group[13], group[14], group[15]}
	return neighborFrame(mac, from, toMAC, netip.AddrFrom16(group), icmp)
}

// solicitedNode returns the multicast group to which solicitations for ip are sent (RFC 4291
// section 2.7.1).
func solicitedNode(ip netip.Addr) netip.Addr {
	group := netip.MustParseAddr("ff02::1:ff00:0").As16()
	target := ip.As16()

	// The group ends in the last three bytes of the address.
	copy(group[13:], target[13:])
	return netip.AddrFrom16(group)
}

// neighborFrame wraps a neighbor discovery message in a frame and fills in its checksum, which must
// be zero on entry.
func neighborFrame(mac net.HardwareAddr, from netip.Addr, toMAC macAddr, to netip.Addr, icmp []byte) []byte {
	sum := checksum(pseudoHeader(from, to, protoICMPv6, len(icmp)), icmp)
	binary.BigEndian.PutUint16(icmp[2:], sum)

	frame := slices.Concat(toMAC[:], []byte(mac))
	frame = binary.BigEndian.AppendUint16(frame, etherTypeIPv6)
	frame = append(frame, ipv6Header(from, to, protoICMPv6, neighborHopLimit, len(icmp))...)
	return append(frame, icmp...)
}

// ticklePacket builds an IP packet with a TCP segment from server to client that has only the ACK
// flag and an out-of-window sequence number.
func ticklePacket(server, client netip.AddrPort) []byte {
	// This is a TCP header without options (RFC 9293 section 3.1). Its sequence and acknowledgment
	// numbers stay zero.
	tcp := make([]byte, 20)
	binary.BigEndian.PutUint16(tcp[0:], server.Port())
	binary.BigEndian.PutUint16(tcp[2:], client.Port())
	tcp[12] = 5 << 4                           // length of the header, in words
	tcp[13] = 0x10                             // ACK
	binary.BigEndian.PutUint16(tcp[14:], 1024) // window

	from, to := server.Addr(), client.Addr()
	sum := checksum(pseudoHeader(from, to, protoTCP, len(tcp)), tcp)
	binary.BigEndian.PutUint16(tcp[16:], sum)

	if from.Is4() {
		return append(ipv4Header(from, to, protoTCP, len(tcp)), tcp...)
	}
	return append(ipv6Header(from, to, protoTCP, usualHopLimit, len(tcp)), tcp...)
}

// ipv4Header builds a header without options or fragmentation (RFC 791 section 3.1).
func ipv4Header(from, to netip.Addr, proto byte, payloadBytes int) []byte {
	src, dst := from.As4(), to.As4()
	header := []byte{
		0x45, 0, 0, 0, // version 4 and five words of header, type of service, total length
		0, 0, 0x40, 0, // identification, "don't fragment"
		usualHopLimit, proto, 0, 0, // the checksum is filled in last
	}
	header = append(header, src[:]...)
	header = append(header, dst[:]...)

	binary.BigEndian.PutUint16(header[2:], uint16(len(header)+payloadBytes))
	binary.BigEndian.PutUint16(header[10:], checksum(header))
	return header
}

// ipv6Header builds a header without extensions (RFC 8200 section 3).
func ipv6Header(from, to netip.Addr, proto, hopLimit byte, payloadBytes int) []byte {
	src, dst := from.As16(), to.As16()
	header := []byte{0x60, 0, 0, 0} // version 6, no traffic class or flow label
	header = binary.BigEndian.AppendUint16(header, uint16(payloadBytes))
	header = append(header, proto, hopLimit)
	header = append(header, src[:]...)
	return append(header, dst[:]...)
}

// pseudoHeader builds the pseudo-header that the checksums of TCP (RFC 9293 section 3.1) and ICMPv6
// (RFC 8200 section 8.1) cover. The IPv6 form also yields the correct sum for IPv4.
func pseudoHeader(from, to netip.Addr, proto byte, payloadBytes int) []byte {
	header := append(from.AsSlice(), to.AsSlice()...)
	header = binary.BigEndian.AppendUint32(header, uint32(payloadBytes))
	return append(header, 0, 0, 0, proto)
}

// checksum returns the Internet checksum (RFC 1071) of the concatenated pieces, each of which must
// have an even length.
func checksum(pieces ...[]byte) uint16 {
	var sum uint32
	for _, piece := range pieces {
		for i := 0; i+1 < len(piece); i += 2 {
			sum += uint32(piece[i])<<8 | uint32(piece[i+1])
		}
	}

	// In ones' complement addition, carries wrap around.
	for sum>>16 != 0 {
		sum = sum&0xffff + sum>>16
	}
	return ^uint16(sum)
}
