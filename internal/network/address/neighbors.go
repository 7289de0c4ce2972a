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
	mac           macAddr
	missedQueries int // queries since the last reply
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

	neighbors := &Neighbors{
		net:     &kernel{},
		dev:     device{index: link.Index, name: name, mac: link.HardwareAddr},
		onClaim: heard,
		ended:   make(chan struct{}),
		macs:    make(map[netip.Addr]knownNeighbor),
	}
	for _, protocol := range []uint16{etherTypeARP, etherTypeIPv6} {
		if err := neighbors.listen(protocol); err != nil {
			closeErr := neighbors.Close()
			return nil, fmt.Errorf("probe neighbors: %w", errors.Join(err, closeErr))
		}
	}
	return neighbors, nil
}

// listen starts to receive the claims in frames of one EtherType.
func (n *Neighbors) listen(protocol uint16) error {
	port, err := n.net.listen(n.dev, protocol)
	if err != nil {
		return err
	}
	n.ports = append(n.ports, port)

	if err := port.filter(anyAddress, nil /* asked */); err != nil {
		return err
	}
	n.work.Go(func() { readFrames(port, n.ended, n.handleClaim) })
	return nil
}

// Ask sends a query for one address. A failure to send is treated like a missing reply. Ask does
// not wait: the reply goes to the callback that was passed to OpenNeighbors.
func (n *Neighbors) Ask(ip netip.Addr) {
	n.mu.Lock()
	neighbor, known := n.macs[ip]
	neighbor.missedQueries++
	if known {
		n.macs[ip] = neighbor
	}
	n.mu.Unlock()

	buildQuery := solicitationFrame
	if ip.Is4() {
		buildQuery = arpProbe
	}
	query := buildQuery(n.dev.mac, ip)
	if known && neighbor.missedQueries <= maxUnicastProbes {
		// A frame starts with its destination. Unicast spares the other machines.
		copy(query, neighbor.mac[:])
	}
	_ = n.net.send(n.dev, query)
}

// handleClaim remembers the MAC address of another machine that claims an address, and reports the
// claim.
func (n *Neighbors) handleClaim(msg *message) {
	fromSelf := string(msg.mac[:]) == string(n.dev.mac)
	if fromSelf || !msg.claim.IsValid() {
		return
	}

	// The map is bounded, because a hostile neighbor can forge any number of claims.
	n.mu.Lock()
	if _, ok := n.macs[msg.claim]; ok || len(n.macs) < maxKnownMACs {
		n.macs[msg.claim] = knownNeighbor{mac: msg.mac}
	}
	n.mu.Unlock()

	n.onClaim(msg.claim)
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

	// ENOENT means that the cache has no such entry.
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

	var gateways []netip.Addr
	for _, r := range routes {
		ip, ok := netip.AddrFromSlice(r.Gw)
		ip = ip.Unmap()
		if ok && network.Contains(ip) && !slices.Contains(gateways, ip) {
			gateways = append(gateways, ip)
		}
	}
	return gateways, nil
}

// Gone reports whether the interface has been removed or replaced.
func (n *Neighbors) Gone() bool {
	link, err := net.InterfaceByName(n.dev.name)
	return err != nil || link.Index != n.dev.index
}
