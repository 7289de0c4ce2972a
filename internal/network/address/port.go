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
func (*kernel) listen(d device, etherType uint16) (_ port, err error) {
	// Nothing arrives at the socket before it is bound to a protocol, so nothing slips past the
	// filter.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: open packet socket: %w", d.name, err)
	}
	p := packetPort{os.NewFile(uintptr(fd), "packet socket on "+d.name), etherType}
	if err = p.filter(nil, nil); err == nil {
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: etherType<<8 | etherType>>8, Ifindex: d.index})
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("listen on %s: %w", d.name, err), p.Close())
	}
	return p, nil
}

// maxFiltered is the maximum number of addresses in a filter, because the kernel limits filter
// length. With more addresses, the filter passes messages for all addresses.
const maxFiltered = 1000

// anyAddress stands for all addresses in a filter.
var anyAddress = []netip.Addr{{}}

// Frame offsets of the words that the filter compares: an IPv4 address, or the last four bytes of
// an IPv6 address.
const (
	arpSenderWord  = etherHeader + 14
	arpTargetWord  = etherHeader + 24
	ipv6FromWord   = etherHeader + 20
	icmpTargetWord = etherHeader + ipv6HeaderSz + 20
)

// filter implements port.
func (p packetPort) filter(claimed, asked []netip.Addr) error {
	program := frameFilter(p.etherType, claimed, asked)
	c, err := p.SyscallConn()
	if err != nil {
		return err
	}
	cErr := c.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]})
	})
	err = errors.Join(cErr, err)
	if err != nil {
		return fmt.Errorf("attach filter: %w", err)
	}
	return nil
}

// frameFilter builds a BPF program that passes the messages that claim an address in claimed or
// query an address in asked. Of all IPv6 traffic, it passes only neighbor solicitations and
// advertisements (RFC 4861 sections 4.3 and 4.4).
func frameFilter(etherType uint16, claimed, asked []netip.Addr) []unix.SockFilter {
	const pass = 1 << 16
	stop := unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}
	accept := unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: pass}
	var program []unix.SockFilter
	words := map[uint32][]netip.Addr{arpSenderWord: claimed, arpTargetWord: asked}
	order := []uint32{arpSenderWord, arpTargetWord}
	if etherType == etherTypeIPv6 {
		program = []unix.SockFilter{
			{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: etherHeader + 6}, // next header
			{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: protoICMPv6, Jt: 1},
			stop,
			{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: etherHeader + ipv6HeaderSz}, // type
			{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: icmpSolicitation, Jt: 2},
			{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: icmpAdvertisement, Jt: 1},
			stop,
		}
		// Both message types have the target address at the same offset.
		words = map[uint32][]netip.Addr{icmpTargetWord: append(slices.Clone(claimed), asked...), ipv6FromWord: claimed}
		order = []uint32{icmpTargetWord, ipv6FromWord}
	}
	if len(claimed)+len(asked) > maxFiltered || slices.Equal(claimed, anyAddress) {
		return append(program, accept)
	}
	for _, offset := range order {
		program = append(program, unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: offset})
		for _, ip := range words[offset] {
			bytes := ip.AsSlice()
			program = append(program, unix.SockFilter{
				Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: binary.BigEndian.Uint32(bytes[len(bytes)-4:]), Jf: 1,
			}, accept)
		}
	}
	return append(program, stop)
}

// join joins a multicast group until the returned file is closed.
func (*kernel) join(d device, group netip.Addr) (io.Closer, error) {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("join %s: %w", group, err)
	}
	err = unix.SetsockoptIPv6Mreq(fd, unix.IPPROTO_IPV6, unix.IPV6_JOIN_GROUP, &unix.IPv6Mreq{Multiaddr: group.As16(), Interface: uint32(d.index)})
	if err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("join %s: %w", group, err)
	}
	return os.NewFile(uintptr(fd), "group "+group.String()), nil
}
