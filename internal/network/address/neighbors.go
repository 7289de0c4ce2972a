package address

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Neighbors checks whether machines on one interface's network are present. It uses ARP and
// neighbor discovery, which are answered even if a firewall blocks everything else. Linux also
// answers ARP for the addresses of its other interfaces.
type Neighbors struct {
	net     network
	dev     device
	onClaim func(netip.Addr)
	ports   []io.Closer
	ended   chan struct{}
	work    sync.WaitGroup

	mu   sync.Mutex
	macs map[netip.Addr]knownNeighbor
}

type knownNeighbor struct {
	mac    macAddr
	missed int // queries since the last reply
}

// maxUnicastProbes is the number of unanswered unicast queries sent to an address's last known MAC
// address before falling back to querying all machines.
const maxUnicastProbes = 2

// OpenNeighbors starts listening on an interface. heard is called with each address that a machine
// on that network claims, and must not block.
func OpenNeighbors(name string, heard func(netip.Addr)) (*Neighbors, error) {
	link, err := net.InterfaceByName(name)
	if err != nil {
		return nil, fmt.Errorf("probe neighbors on %s: %w", name, err)
	}
	if len(link.HardwareAddr) != len(macAddr{}) || link.Flags&net.FlagLoopback != 0 {
		return nil, fmt.Errorf("probe neighbors on %s: interface has no Ethernet address", name)
	}
	n := &Neighbors{
		net: &kernel{}, dev: device{index: link.Index, name: name, mac: link.HardwareAddr},
		onClaim: heard, ended: make(chan struct{}), macs: make(map[netip.Addr]knownNeighbor),
	}
	for _, t := range []uint16{etherTypeARP, etherTypeIPv6} {
		port, err := n.net.listen(n.dev, t)
		if err == nil {
			n.ports = append(n.ports, port)
			err = port.filter(anyAddress, nil)
		}
		if err != nil {
			return nil, fmt.Errorf("probe neighbors: %w", errors.Join(err, n.Close()))
		}
		n.work.Go(func() { readFrames(port, n.ended, n.handleClaim) })
	}
	return n, nil
}

// Ask sends a query for one address. A failure to send is treated like a missing reply.
func (n *Neighbors) Ask(ip netip.Addr) {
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
	if known && k.missed <= maxUnicastProbes {
		copy(f, k.mac[:]) // unicast, to spare the other machines
	}
	_ = n.net.send(n.dev, f)
}

func (n *Neighbors) handleClaim(m *message) {
	if !m.claim.IsValid() || string(m.mac[:]) == string(n.dev.mac) {
		return
	}
	n.mu.Lock()
	if _, ok := n.macs[m.claim]; ok || len(n.macs) < maxKnown {
		n.macs[m.claim] = knownNeighbor{mac: m.mac}
	}
	n.mu.Unlock()
	n.onClaim(m.claim)
}

// Close stops listening.
func (n *Neighbors) Close() error {
	close(n.ended)
	var err error
	for _, p := range n.ports {
		err = errors.Join(err, p.Close())
	}
	n.work.Wait()
	return errors.Join(err, n.net.Close())
}

// ForgetNeighbor deletes an address from the kernel's neighbor cache, so that the kernel resolves
// it again on next use. Otherwise the kernel trusts the last claim for half a minute, even if that
// machine is gone.
func ForgetNeighbor(device string, ip netip.Addr) error {
	link, err := net.InterfaceByName(device)
	if err == nil {
		err = netlink.NeighDel(&netlink.Neigh{LinkIndex: link.Index, IP: ip.AsSlice()})
	}
	if err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("delete neighbor entry for %s on %s: %w", ip, device, err)
	}
	return nil
}

// Gateways returns the gateways of the named interface's routes, omitting any that are outside
// network.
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

// Gone reports whether the interface has been removed or replaced.
func (n *Neighbors) Gone() bool {
	link, err := net.InterfaceByName(n.dev.name)
	return err != nil || link.Index != n.dev.index
}
