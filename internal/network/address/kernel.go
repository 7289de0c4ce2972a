package address

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// network is what the addresses need of the kernel.
type network interface {
	tables
	// carrier makes a device of the process's own for addresses, see openCarrier.
	carrier() (device, io.Closer, error)
	// add puts the address on the interface, or renews it there, for a lifetime.
	add(d device, prefix netip.Prefix, lifetime time.Duration) error
	// remove takes the address off the interface; that it is not there is no error.
	remove(d device, prefix netip.Prefix) error
	// route makes a network reachable by an interface as long as it has the address.
	route(d device, to netip.Prefix, from netip.Addr) error
	unroute(d device, to netip.Prefix) error
	// guard makes sure that no packets from an address leave when the carrier or the address on it
	// is gone, for a lifetime; closeGuard keeps them from leaving from now on; unguard ends all
	// that.
	guard(d device, ip netip.Addr, lifetime time.Duration) error
	closeGuard(d device, ip netip.Addr) error
	unguard(ip netip.Addr) error
	// send puts an Ethernet frame out.
	send(d device, frame []byte) error
	// listen receives the frames of an Ethernet type that arrive at the interface.
	listen(d device, etherType uint16) (port, error)
	// join makes this machine a member of a multicast group until that is closed.
	join(d device, group netip.Addr) (io.Closer, error)
	// macs lists the link addresses of this machine.
	macs() ([]net.HardwareAddr, error)
	// answersForAll tells whether the kernel answers ARP on the interface for the addresses of
	// other interfaces, too.
	answersForAll(d device) bool
	// abortStranded aborts this machine's own connections to addresses that have left it.
	abortStranded(left []netip.Addr) error
	// Close closes what is kept open.
	Close() error
	// tickle sends IP packets from the server's address to clients, as Tickle does.
	tickle(server netip.AddrPort, clients []netip.AddrPort) error
}

// kernel is the network of the namespace that the process is in.
type kernel struct {
	mu      sync.Mutex
	out     *os.File        // the socket that frames leave by: kept, as the kernel takes some 10 ms to close one
	routing *netlink.Handle // the socket for requests that come each second for each address
}

func (k *kernel) Close() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.routing != nil {
		k.routing.Close()
		k.routing = nil
	}
	out := k.out
	if k.out = nil; out == nil {
		return nil
	}
	return out.Close()
}

// handle returns the socket for frequent requests.
func (k *kernel) handle() (*netlink.Handle, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.routing == nil {
		h, err := netlink.NewHandle(unix.NETLINK_ROUTE)
		if err != nil {
			return nil, fmt.Errorf("open netlink socket: %w", err)
		}
		k.routing = h
	}
	return k.routing, nil
}

func (*kernel) macs() ([]net.HardwareAddr, error) {
	links, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	var macs []net.HardwareAddr
	for _, l := range links {
		if mac := linkMAC(l); mac != nil {
			macs = append(macs, mac)
		}
	}
	return macs, nil
}

func (*kernel) carrier() (device, io.Closer, error) { return openCarrier() }

func (k *kernel) add(d device, prefix netip.Prefix, lifetime time.Duration) error {
	a := netlinkAddr(prefix)
	a.ValidLft = int(lifetime / time.Second)
	a.PreferedLft = a.ValidLft
	if d.carrier {
		a.PreferedLft = 0 // the host's own connections must not come from an address that moves (RFC 6724 section 5)
	}
	if prefix.Addr().Is6() {
		// Duplicate address detection would keep the address unusable for a second; a sentry has
		// asked already.
		a.Flags = unix.IFA_F_NODAD
	}
	h, err := k.handle()
	if err != nil {
		return err
	}
	if err := h.AddrReplace(&netlink.GenericLink{LinkAttrs: netlink.LinkAttrs{Index: d.index}}, a); err != nil {
		return fmt.Errorf("add %s to %s: %w", prefix, d.name, err)
	}
	if prefix.Addr().Is6() {
		awaitLocal(prefix.Addr())
	}
	return nil
}

// awaitLocal waits until the kernel takes packets for an IPv6 address that was added: it does that
// in the background, and drops what arrives before, so that the first client would come to know the
// address as one that is silent for a second. There is no event for it: the one for the address
// comes too early.
func awaitLocal(ip netip.Addr) {
	const patience, pause = 100 * time.Millisecond, 100 * time.Microsecond
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(pause) {
		if isLocal(ip) {
			return
		}
	}
}

// isLocal reports whether the kernel takes packets for an address.
func isLocal(ip netip.Addr) bool {
	routes, err := netlink.RouteGet(ip.AsSlice())
	return err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL
}

func (*kernel) remove(d device, prefix netip.Prefix) error {
	err := netlink.AddrDel(&netlink.GenericLink{LinkAttrs: netlink.LinkAttrs{Index: d.index}}, netlinkAddr(prefix))
	if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("remove %s from %s: %w", prefix, d.name, err)
	}
	return nil
}

// routeOrigin marks the routes that come with a moving address (rtm_protocol of rtnetlink(7), of
// the range that is free for use).
const routeOrigin = 0xc8

// route adds a route that is worse than the one of an ordinary address. The kernel removes it with
// the address that it is from.
func (k *kernel) route(d device, to netip.Prefix, from netip.Addr) error {
	h, err := k.handle()
	if err != nil {
		return err
	}
	r := movingRoute(d, to)
	r.Src = from.AsSlice()
	if err := h.RouteReplace(r); err != nil {
		return fmt.Errorf("add a route to %s by %s: %w", to, d.name, err)
	}
	return nil
}

func (k *kernel) unroute(d device, to netip.Prefix) error {
	h, err := k.handle()
	if err != nil {
		return err
	}
	if err := h.RouteDel(movingRoute(d, to)); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("remove the route to %s by %s: %w", to, d.name, err)
	}
	return nil
}

func movingRoute(d device, to netip.Prefix) *netlink.Route {
	dst := &net.IPNet{IP: to.Addr().AsSlice(), Mask: net.CIDRMask(to.Bits(), to.Addr().BitLen())}
	return &netlink.Route{LinkIndex: d.index, Dst: dst, Scope: netlink.SCOPE_LINK, Protocol: routeOrigin, Priority: swallowMetric}
}

func netlinkAddr(p netip.Prefix) *netlink.Addr {
	return &netlink.Addr{IPNet: &net.IPNet{
		IP:   p.Addr().AsSlice(),
		Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen()),
	}}
}

func (k *kernel) send(d device, frame []byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.out == nil {
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open packet socket: %w", err)
		}
		k.out = os.NewFile(uintptr(fd), "packet socket")
	}
	if err := unix.Sendto(int(k.out.Fd()), frame, 0, &unix.SockaddrLinklayer{Ifindex: d.index, Halen: 6}); err != nil {
		return fmt.Errorf("send a frame on %s: %w", d.name, err)
	}
	return nil
}

func (*kernel) tickle(server netip.AddrPort, clients []netip.AddrPort) error {
	return Tickle(server, clients)
}

// answersForAll reads arp_ignore (ip-sysctl), of which the greater value counts. By default it is
// 0; balancers set it.
func (*kernel) answersForAll(d device) bool {
	for _, name := range []string{"all", d.name} {
		text, err := os.ReadFile("/proc/sys/net/ipv4/conf/" + name + "/arp_ignore")
		if err == nil && strings.TrimSpace(string(text)) != "0" {
			return false
		}
	}
	return true
}
