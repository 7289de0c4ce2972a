package address

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Neighbours asks the machines on one interface's network whether they are there, by ARP and by
// neighbour discovery: both are answered where a firewall keeps everything else out. Linux answers
// ARP for the addresses of its other interfaces, too.
type Neighbours struct {
	net   network
	dev   device
	heard func(netip.Addr)
	ports []io.Closer
	ended chan struct{}
	work  sync.WaitGroup

	mu   sync.Mutex
	macs map[netip.Addr]knownNeighbour
}

type knownNeighbour struct {
	mac    macAddr
	missed int // questions since it was heard
}

// askAll is after how many questions without an answer everyone is asked who has an address, and
// not only the machine that had it.
const askAll = 2

// OpenNeighbours begins to listen on an interface. heard is called with each address that a machine
// there says it has; it must not wait.
func OpenNeighbours(name string, heard func(netip.Addr)) (*Neighbours, error) {
	link, err := net.InterfaceByName(name)
	if err != nil {
		return nil, fmt.Errorf("ask the neighbours on %s: %w", name, err)
	}
	if len(link.HardwareAddr) != len(macAddr{}) || link.Flags&net.FlagLoopback != 0 {
		return nil, fmt.Errorf("ask the neighbours on %s: it has no link address of Ethernet", name)
	}
	n := &Neighbours{
		net: &kernel{}, dev: device{index: link.Index, name: name, mac: link.HardwareAddr},
		heard: heard, ended: make(chan struct{}), macs: make(map[netip.Addr]knownNeighbour),
	}
	for _, t := range []uint16{etherTypeARP, etherTypeIPv6} {
		port, err := n.net.listen(n.dev, t)
		if err == nil {
			if err = port.filter(anyAddress, nil); err != nil {
				err = joinClose(err, port)
			}
		}
		if err != nil {
			return nil, fmt.Errorf("ask the neighbours: %w", joinClose(err, n))
		}
		n.ports = append(n.ports, port)
		n.work.Go(func() { n.read(port) })
	}
	return n, nil
}

// joinClose closes c after err, which is the one that counts.
func joinClose(err error, c io.Closer) error {
	_ = c.Close()
	return err
}

// Ask asks for one address. That it could not be asked is like no answer.
func (n *Neighbours) Ask(ip netip.Addr) {
	n.mu.Lock()
	k, known := n.macs[ip]
	k.missed++
	if known {
		n.macs[ip] = k
	}
	n.mu.Unlock()
	frame := solicitationFrame
	if ip.Is4() {
		frame = arpProbe
	}
	f := frame(n.dev.mac, ip)
	if known && k.missed <= askAll {
		copy(f, k.mac[:]) // the others need not hear of it
	}
	_ = n.net.send(n.dev, f)
}

// read takes in what one port receives, until it is closed.
func (n *Neighbours) read(port io.Reader) {
	buf := make([]byte, maxFrame)
	for {
		size, err := port.Read(buf)
		if err == nil {
			if m, ok := parseFrame(buf[:size]); ok && m.claim.IsValid() && string(m.mac[:]) != string(n.dev.mac) {
				n.hear(&m)
			}
			continue
		}
		select { // a device that goes down is an error once
		case <-n.ended:
			return
		case <-time.After(readPause):
		}
	}
}

func (n *Neighbours) hear(m *message) {
	n.mu.Lock()
	if _, ok := n.macs[m.claim]; ok || len(n.macs) < maxKnown {
		n.macs[m.claim] = knownNeighbour{mac: m.mac}
	}
	n.mu.Unlock()
	n.heard(m.claim)
}

// Close ends listening.
func (n *Neighbours) Close() error {
	close(n.ended)
	var err error
	for _, p := range n.ports {
		if cErr := p.Close(); err == nil {
			err = cErr
		}
	}
	n.work.Wait()
	if cErr := n.net.Close(); err == nil {
		err = cErr
	}
	return err
}

// ForgetNeighbour has the kernel ask again who has an address, next time: otherwise it believes for
// half a minute whoever has said so, also if nobody is there.
func ForgetNeighbour(device string, ip netip.Addr) error {
	link, err := net.InterfaceByName(device)
	if err == nil {
		err = netlink.NeighDel(&netlink.Neigh{LinkIndex: link.Index, IP: ip.AsSlice()})
	}
	if err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("forget who has %s on %s: %w", ip, device, err)
	}
	return nil
}

// Gateways returns the routers in a network that an interface has routes by.
func Gateways(name string, network netip.Prefix) ([]netip.Addr, error) {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return nil, fmt.Errorf("find the gateway on %s: %w", name, err)
	}
	family := netlink.FAMILY_V4
	if network.Addr().Is6() {
		family = netlink.FAMILY_V6
	}
	routes, err := netlink.RouteList(link, family)
	if err != nil {
		return nil, fmt.Errorf("list routes of %s: %w", name, err)
	}
	var all []netip.Addr
	for _, r := range routes {
		if ip, ok := netip.AddrFromSlice(r.Gw); ok && network.Contains(ip.Unmap()) && !slices.Contains(all, ip.Unmap()) {
			all = append(all, ip.Unmap())
		}
	}
	return all, nil
}

// CheckPort reports whether a listener could be opened on an address, as ReuseAddr allows it: the
// address need not be here. It opens none.
func CheckPort(addr netip.AddrPort) error {
	family, to := unix.AF_INET, unix.Sockaddr(nil)
	if ip := addr.Addr(); ip.Is4() {
		to = &unix.SockaddrInet4{Addr: ip.As4(), Port: int(addr.Port())}
	} else {
		family, to = unix.AF_INET6, &unix.SockaddrInet6{Addr: ip.As16(), Port: int(addr.Port())}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open a socket: %w", err)
	}
	defer unix.Close(fd)
	for _, o := range []struct{ level, name int }{{unix.SOL_SOCKET, unix.SO_REUSEADDR}, {unix.SOL_IP, unix.IP_FREEBIND}} {
		if err := unix.SetsockoptInt(fd, o.level, o.name, 1); err != nil {
			return fmt.Errorf("set an option of a socket: %w", err)
		}
	}
	if err := unix.Bind(fd, to); err != nil {
		return fmt.Errorf("listen on %s: %w", addr, err)
	}
	return nil
}

// Gone reports whether the interface is no longer the one that it was.
func (n *Neighbours) Gone() bool {
	link, err := net.InterfaceByName(n.dev.name)
	return err != nil || link.Index != n.dev.index
}
