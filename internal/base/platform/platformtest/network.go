// Package platformtest simulates machines on a network, for tests under testing/synctest. It also
// works in real time.
//
// It models the behavior of Linux that decides how long a client waits after a failure. A lost
// segment is sent again after 200 ms, and a lost connection request after a second, both with
// exponential back-off. A machine sends nothing from an address that it does not have, and resets
// connections that it does not know. Bandwidth and socket buffers are unlimited, so a write never
// blocks, and connections have no descriptors.
//
// Work takes no time, unless a process is paused (Process.Pause) or slowed (Process.LimitCPU).
package platformtest

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/test/seed"
)

// Link describes the path between two machines, in both directions.
type Link struct {
	Delay time.Duration // one way
	Loss  float64       // the share of packets that are lost
	// MTU, if not 0, is the size above which TCP segments are lost without notice, except on
	// connections whose dialer has set a socket option, which stands for a smaller segment size.
	MTU int
}

var (
	// Normal is the default link: that between two zones.
	Normal = Link{Delay: 500 * time.Microsecond}
	// Cut is a link that loses everything.
	Cut = Link{Delay: Normal.Delay, Loss: 1}
)

// epoch is when tests begin. Nodes take the year 2000, where a bubble starts, for a dead clock.
var epoch = time.Date(2026, time.June, 1, 0, 0, 0, 0, time.UTC)

// Network is a set of machines that can all reach each other, and a name server.
type Network struct {
	// mu guards the network and all its machines, processes and sockets.
	mu        sync.Mutex
	rand      *rand.Rand
	machines  []*Machine
	links     map[[2]*Machine]Link
	unix      map[string]*listener // by path; the machines share a file system
	names     map[string][]netip.Addr
	dnsSilent bool // the name server does not respond
}

// NewNetwork returns an empty network, whose random choices come from the test's seed. In virtual
// time, it first advances the clock to a plausible date.
func NewNetwork(t testing.TB) *Network {
	if wait.InVirtualTime() {
		time.Sleep(time.Until(epoch))
	}
	return &Network{
		rand:  seed.Rand(t),
		links: map[[2]*Machine]Link{},
		unix:  map[string]*listener{},
		names: map[string][]netip.Addr{"localhost": {loopback[0].Addr()}},
	}
}

func (n *Network) lock() (unlock func()) {
	n.mu.Lock()
	return n.mu.Unlock
}

// after calls f later, with the lock held.
func (n *Network) after(d time.Duration, f func()) *time.Timer {
	return time.AfterFunc(d, func() {
		defer n.lock()()
		f()
	})
}

// SetLink changes the links between m and the others, or between m and all machines if there are
// no others.
func (m *Machine) SetLink(link Link, others ...*Machine) {
	defer m.net.lock()()

	if len(others) == 0 {
		others = m.net.machines
	}
	for _, other := range others {
		if other != m {
			m.net.links[[2]*Machine{m, other}] = link
			m.net.links[[2]*Machine{other, m}] = link
		}
	}
}

// SetDelay adds to the delay of all the machine's links, including future ones.
func (m *Machine) SetDelay(d time.Duration) {
	defer m.net.lock()()
	m.delay = d
}

// route returns the machine at which a packet arrives, or nil if it is lost, and its travel time.
func (m *Machine) route(to netip.Addr) (*Machine, time.Duration) {
	var owner *Machine
	for _, other := range m.net.machines {
		if !other.has(to) {
			continue
		}
		// Neighbors believe the last machine that has announced an address.
		if owner == nil || other.floating[to].since.After(owner.floating[to].since) {
			owner = other
		}
	}

	// A packet for one of the sender's own addresses never leaves the machine.
	if m.has(to) {
		owner = m
	}

	link := cmp.Or(m.net.links[[2]*Machine{m, owner}], Normal)
	if owner != nil && owner != m {
		link.Delay += m.delay + owner.delay
	}

	if m.off {
		return nil, link.Delay
	}
	if link.Loss > 0 && m.net.rand.Float64() < link.Loss {
		return nil, link.Delay
	}
	return owner, link.Delay
}

// routeFrom is like route, but also loses the packet if the machine lacks its source address.
func (m *Machine) routeFrom(from, to netip.AddrPort) (*Machine, time.Duration) {
	if !m.has(from.Addr()) {
		return nil, 0
	}
	return m.route(to.Addr())
}

// SetName gives a host name addresses.
func (n *Network) SetName(name string, addrs ...netip.Addr) {
	defer n.lock()()
	n.names[name] = addrs
}

// SilenceNames makes lookups time out, or work again.
func (n *Network) SilenceNames(silent bool) {
	defer n.lock()()
	n.dnsSilent = silent
}

// lookupTimeout is the default of resolv.conf(5).
const lookupTimeout = 5 * time.Second

// lookup answers a query as the name server does. It calls find with the network's lock held.
func lookup[T any](ctx context.Context, n *Network, query string, find func() []T) ([]T, error) {
	n.mu.Lock()
	found := find()
	silent := n.dnsSilent
	n.mu.Unlock()

	switch {
	case silent:
		wait.Pause(ctx, lookupTimeout)
		return nil, &net.DNSError{Err: "i/o timeout", Name: query, IsTimeout: true}
	case len(found) == 0:
		return nil, &net.DNSError{Err: "no such host", Name: query, IsNotFound: true}
	}
	return found, nil
}

// LookupNetIP implements platform.Platform.
func (m *Machine) LookupNetIP(ctx context.Context, _, host string) ([]netip.Addr, error) {
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{ip}, nil
	}

	name := strings.TrimSuffix(host, ".")
	return lookup(ctx, m.net, host, func() []netip.Addr { return slices.Clone(m.net.names[name]) })
}

// LookupAddr implements platform.Platform.
func (m *Machine) LookupAddr(ctx context.Context, addr string) ([]string, error) {
	ip, _ := netip.ParseAddr(addr) // an invalid address has no names
	return lookup(ctx, m.net, addr, func() []string {
		var names []string
		for name, addrs := range m.net.names {
			if slices.Contains(addrs, ip) {
				names = append(names, name)
			}
		}
		slices.Sort(names)
		return names
	})
}

// resolve parses an address with a port. An empty host is the unspecified address.
func (m *Machine) resolve(ctx context.Context, address string) (netip.AddrPort, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return netip.AddrPort{}, err
	}

	ips, err := m.LookupNetIP(ctx, "ip", cmp.Or(host, "0.0.0.0"))
	if err != nil {
		return netip.AddrPort{}, err
	}
	return netip.ParseAddrPort(net.JoinHostPort(ips[0].String(), port))
}

// SetLinkTo changes only the direction from m to another machine.
func (m *Machine) SetLinkTo(link Link, other *Machine) {
	defer m.net.lock()()
	m.net.links[[2]*Machine{m, other}] = link
}
