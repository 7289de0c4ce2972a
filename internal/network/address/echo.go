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
	p := &Pinger{to: &unix.SockaddrInet6{Addr: to.As16()}}
	family := unix.AF_INET6
	protocol := unix.IPPROTO_ICMPV6
	header := 40
	request := byte(128)
	reply := uint32(129)
	at := uint32(0) // offset of the ICMP message in a received packet
	if to.Is4() {
		p.to = &unix.SockaddrInet4{Addr: to.As4()}
		family = unix.AF_INET
		protocol = unix.IPPROTO_ICMP
		header = 20
		request = 8
		reply = 0
		at = 20
	}
	// The identifier and the sequence number together distinguish our replies from all others. The
	// payload is all zeros, so large and small requests have the same checksum. For IPv6, the
	// kernel replaces the checksum.
	id := rand.Uint32()
	p.request = make([]byte, max(packetBytes-header, echoHeaderBytes))
	p.request[0] = request
	binary.BigEndian.PutUint32(p.request[4:], id)
	sum := uint32(request)<<8 + id>>16 + id&0xffff
	sum = sum>>16 + sum&0xffff
	binary.BigEndian.PutUint16(p.request[2:], ^uint16(sum+sum>>16))
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: at},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: reply, Jf: 3},
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: at + 4},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: id, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 1 << 16},
		{Code: unix.BPF_RET | unix.BPF_K},
	}
	var err error
	if p.fd, err = unix.Socket(family, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, protocol); err != nil {
		return nil, fmt.Errorf("open a socket to ping %s: %w", to, err)
	}
	err = unix.SetsockoptSockFprog(p.fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("filter replies from %s: %w", to, err), p.Close())
	}
	return p, nil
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
	var b [64]byte // larger than a small reply
	for range 16 {
		n, err := unix.Read(p.fd, b[:])
		if err != nil {
			break
		}
		large = large || n == len(b)
		small = small || n < len(b)
	}
	return large, small
}

// Close closes the socket.
func (p *Pinger) Close() error { return unix.Close(p.fd) }
