package address

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// packetPort is a packet socket, which is closed when the process exits.
type packetPort struct {
	*os.File
	etherType uint16
}

// listen opens a port for etherTypeARP or etherTypeIPv6. An IPv6 port receives only solicitations
// and advertisements. No frames pass until a filter is set.
func (*kernel) listen(dev device, etherType uint16) (port, error) {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: open packet socket: %w", dev.name, err)
	}
	socket := packetPort{File: os.NewFile(uintptr(fd), "packet socket on "+dev.name), etherType: etherType}
	fail := func(err error) (port, error) {
		closeErr := socket.Close()
		return nil, errors.Join(fmt.Errorf("listen on %s: %w", dev.name, err), closeErr)
	}

	// Nothing arrives at the socket before it is bound to a protocol, so nothing slips past the
	// filter.
	if err := socket.filter(nil /* claimed */, nil /* asked */); err != nil {
		return fail(err)
	}

	protocol := etherType<<8 | etherType>>8 // in network byte order
	if err := unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: protocol, Ifindex: dev.index}); err != nil {
		return fail(err)
	}
	return socket, nil
}

// maxFilteredAddrs is the maximum number of addresses in a filter, because the kernel limits filter
// length. With more addresses, the filter passes messages for all addresses.
const maxFilteredAddrs = 1000

// anyAddress stands for all addresses in a filter.
var anyAddress = []netip.Addr{{}}

// Frame offsets of the words that the filter compares: an IPv4 address, or the last four bytes of
// an IPv6 address.
const (
	arpSenderWord  = etherHeaderBytes + 14
	arpTargetWord  = etherHeaderBytes + 24
	ipv6FromWord   = etherHeaderBytes + 20
	icmpTargetWord = etherHeaderBytes + ipv6HeaderBytes + 20
)

// Instructions of classic BPF. K is the offset to load from, the value to compare with, or the
// result. A jump skips Jt instructions if the loaded value equals K, and Jf instructions otherwise.
const (
	bpfLoadByte    = unix.BPF_LD | unix.BPF_B | unix.BPF_ABS
	bpfLoadWord    = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
	bpfJumpIfEqual = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	bpfReturn      = unix.BPF_RET | unix.BPF_K
)

// Results of a BPF program: the number of bytes of the packet to keep.
const (
	bpfAccept = 1 << 16
	bpfDrop   = 0
)

// attachFilter replaces the BPF program of a socket.
func attachFilter(fd int, program []unix.SockFilter) error {
	filter := &unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, filter)
}

// filter implements port.
func (p packetPort) filter(claimed, asked []netip.Addr) error {
	program := frameFilter(p.etherType, claimed, asked)
	conn, err := p.SyscallConn()
	if err != nil {
		return err
	}

	controlErr := conn.Control(func(fd uintptr) {
		err = attachFilter(int(fd), program)
	})
	err = errors.Join(controlErr, err)
	if err != nil {
		return fmt.Errorf("attach filter: %w", err)
	}
	return nil
}

// frameFilter builds a BPF program that passes the messages that claim an address in claimed or
// query an address in asked. Of all IPv6 traffic, it passes only neighbor solicitations and
// advertisements (RFC 4861 sections 4.3 and 4.4).
func frameFilter(etherType uint16, claimed, asked []netip.Addr) []unix.SockFilter {
	drop := unix.SockFilter{Code: bpfReturn, K: bpfDrop}
	accept := unix.SockFilter{Code: bpfReturn, K: bpfAccept}

	var program []unix.SockFilter
	if etherType == etherTypeIPv6 {
		program = []unix.SockFilter{
			{Code: bpfLoadByte, K: etherHeaderBytes + 6}, // next header
			{Code: bpfJumpIfEqual, K: protoICMPv6, Jt: 1},
			drop,
			{Code: bpfLoadByte, K: etherHeaderBytes + ipv6HeaderBytes}, // type
			{Code: bpfJumpIfEqual, K: icmpSolicitation, Jt: 2},
			{Code: bpfJumpIfEqual, K: icmpAdvertisement, Jt: 1},
			drop,
		}
	}
	if len(claimed)+len(asked) > maxFilteredAddrs || slices.Equal(claimed, anyAddress) {
		return append(program, accept)
	}

	// Only the last four bytes of an IPv6 address are compared. The reader of the frames compares
	// whole addresses, so a false match is harmless.
	acceptAnyOf := func(offset uint32, ips []netip.Addr) {
		program = append(program, unix.SockFilter{Code: bpfLoadWord, K: offset})
		for _, ip := range ips {
			octets := ip.AsSlice()
			lastWord := binary.BigEndian.Uint32(octets[len(octets)-4:])
			program = append(program, unix.SockFilter{Code: bpfJumpIfEqual, K: lastWord, Jf: 1}, accept)
		}
	}

	if etherType == etherTypeIPv6 {
		// Both message types have the target address at the same offset.
		acceptAnyOf(icmpTargetWord, slices.Concat(claimed, asked))
		acceptAnyOf(ipv6FromWord, claimed)
	} else {
		acceptAnyOf(arpSenderWord, claimed)
		acceptAnyOf(arpTargetWord, asked)
	}
	return append(program, drop)
}

// join joins a multicast group until the returned file is closed.
func (*kernel) join(dev device, group netip.Addr) (io.Closer, error) {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("join %s: %w", group, err)
	}

	membership := &unix.IPv6Mreq{Multiaddr: group.As16(), Interface: uint32(dev.index)}
	if err := unix.SetsockoptIPv6Mreq(fd, unix.IPPROTO_IPV6, unix.IPV6_JOIN_GROUP, membership); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("join %s: %w", group, err)
	}
	return os.NewFile(uintptr(fd), "group "+group.String()), nil
}
