package address

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"

	"golang.org/x/sys/unix"
)

// echoHeaderBytes is the header size of an echo request or reply (RFC 792, RFC 4443 section 4).
const echoHeaderBytes = 8

// The message types of echo requests and replies.
const (
	icmpv4EchoRequest = 8
	icmpv4EchoReply   = 0
	icmpv6EchoRequest = 128
	icmpv6EchoReply   = 129
)

// echoIDOffset is the offset of the identifier and the sequence number in an echo message.
const echoIDOffset = 4

// Pinger sends ICMP echo requests to one machine, using the local routing table. It never blocks
// and causes no wakeups: replies stay in the kernel until Replies is called. It requires
// CAP_NET_RAW.
type Pinger struct {
	fd      int
	to      unix.Sockaddr
	request []byte // the large request
}

// NewPinger returns a Pinger whose large requests are IP packets of packetBytes bytes.
func NewPinger(to netip.Addr, packetBytes int) (*Pinger, error) {
	pinger := &Pinger{to: &unix.SockaddrInet6{Addr: to.As16()}}
	family := unix.AF_INET6
	protocol := unix.IPPROTO_ICMPV6
	ipHeaderBytes := ipv6HeaderBytes
	requestType := byte(icmpv6EchoRequest)
	replyType := uint32(icmpv6EchoReply)
	icmpOffset := uint32(0) // only IPv4 sockets receive the IP header
	if to.Is4() {
		pinger.to = &unix.SockaddrInet4{Addr: to.As4()}
		family = unix.AF_INET
		protocol = unix.IPPROTO_ICMP
		ipHeaderBytes = ipv4HeaderBytes
		requestType = icmpv4EchoRequest
		replyType = icmpv4EchoReply
		icmpOffset = ipv4HeaderBytes
	}

	// The identifier and the sequence number together distinguish our replies from all others.
	id := rand.Uint32()
	pinger.request = echoRequest(requestType, id, max(packetBytes-ipHeaderBytes, echoHeaderBytes))

	fd, err := unix.Socket(family, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, protocol)
	if err != nil {
		return nil, fmt.Errorf("open a socket to ping %s: %w", to, err)
	}
	pinger.fd = fd

	if err := attachFilter(fd, echoFilter(icmpOffset, replyType, id)); err != nil {
		closeErr := pinger.Close()
		return nil, errors.Join(fmt.Errorf("filter replies from %s: %w", to, err), closeErr)
	}
	return pinger, nil
}

// echoRequest builds an echo request of size bytes. The payload is all zeros, so the checksum is
// also valid for the header alone, which is the small request. For IPv6, the kernel replaces the
// checksum. id fills both the identifier and the sequence number.
func echoRequest(requestType byte, id uint32, size int) []byte {
	request := make([]byte, size)
	request[0] = requestType
	binary.BigEndian.PutUint32(request[echoIDOffset:], id)
	binary.BigEndian.PutUint16(request[2:], checksum(request[:echoHeaderBytes]))
	return request
}

// echoFilter builds a BPF program that passes only the replies with the given ID. icmpOffset is
// where the ICMP message starts in a received packet.
func echoFilter(icmpOffset, replyType, id uint32) []unix.SockFilter {
	// A mismatch skips Jf instructions, which leads to the last one.
	return []unix.SockFilter{
		{Code: bpfLoadByte, K: icmpOffset},
		{Code: bpfJumpIfEqual, K: replyType, Jf: 3},
		{Code: bpfLoadWord, K: icmpOffset + echoIDOffset},
		{Code: bpfJumpIfEqual, K: id, Jf: 1},
		{Code: bpfReturn, K: bpfAccept},
		{Code: bpfReturn, K: bpfDrop},
	}
}

// Ping sends a large or a small request and reports whether this machine has a route for it. Other
// errors appear as missing replies.
func (p *Pinger) Ping(large bool) (routed bool) {
	request := p.request
	if !large {
		request = request[:echoHeaderBytes]
	}

	err := unix.Sendto(p.fd, request, 0, p.to)
	return err != unix.ENETUNREACH && err != unix.EHOSTUNREACH && err != unix.EINVAL // EINVAL means a blackhole route
}

// Replies reports which kinds of reply have arrived since the last call.
func (p *Pinger) Replies() (large, small bool) {
	const maxReads = 16 // so that a flood of replies cannot hold up the caller
	var buf [64]byte    // only a large reply fills the buffer
	for range maxReads {
		n, err := unix.Read(p.fd, buf[:])
		if err != nil {
			break
		}

		if n == len(buf) {
			large = true
		} else {
			small = true
		}
	}
	return large, small
}

// Close closes the socket.
func (p *Pinger) Close() error { return unix.Close(p.fd) }
