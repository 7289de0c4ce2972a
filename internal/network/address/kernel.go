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

// network is the set of kernel operations that this package uses.
type network interface {
	tables
	// carrier creates a device for addresses that belongs to this process; see openCarrier.
	carrier() (device, io.Closer, error)
	// add adds the address to the interface, or renews it, for the given lifetime.
	add(d device, prefix netip.Prefix, lifetime time.Duration) error
	// remove removes the address from the interface. A missing address is not an error.
	remove(d device, prefix netip.Prefix) error
	// route makes a network reachable through an interface for as long as the interface has the
	// address.
	route(d device, to netip.Prefix, from netip.Addr) error
	unroute(d device, to netip.Prefix) error
	// guard ensures that no packets are sent from an address once its carrier is gone or the
	// address has expired. Each call renews the guard for the given lifetime. closeGuard blocks
	// such packets immediately, and unguard removes the guard.
	guard(d device, ip netip.Addr, lifetime time.Duration) error
	closeGuard(d device, ip netip.Addr) error
	unguard(ip netip.Addr) error
	// send transmits an Ethernet frame.
	send(d device, frame []byte) error
	// listen receives the frames of one EtherType that arrive on the interface.
	listen(d device, etherType uint16) (port, error)
	// join joins a multicast group until the returned Closer is closed.
	join(d device, group netip.Addr) (io.Closer, error)
	// macs lists the MAC addresses of this machine.
	macs() ([]net.HardwareAddr, error)
	// answersForAll reports whether the kernel answers ARP requests on this interface for addresses
	// that belong to other interfaces.
	answersForAll(d device) bool
	// abortStranded aborts this machine's own connections to addresses that it no longer has.
	abortStranded(left []netip.Addr) error
	// Close closes the cached sockets.
	Close() error
	// tickle sends IP packets from the server's address to clients, as Tickle does.
	tickle(server netip.AddrPort, clients []netip.AddrPort) error
}

// kernel implements network for the process's network namespace.
type kernel struct {
	mu      sync.Mutex
	out     *os.File        // socket for sending frames; cached because closing it takes the kernel about 10 ms
	routing *netlink.Handle // socket for the requests that each address makes every second
}

func (k *kernel) Close() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.routing != nil {
		k.routing.Close()
		k.routing = nil
	}
	out := k.out
	k.out = nil
	if out == nil {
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
	if d.isCarrier {
		a.PreferedLft = 0 // the host's own connections must not use a floating address as their source (RFC 6724 section 5)
	}
	if prefix.Addr().Is6() {
		// Duplicate address detection would leave the address unusable for a second, and a sentry
		// has already probed for it.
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

// awaitLocal waits until the kernel accepts packets for a newly added IPv6 address. The kernel
// enables the address in the background and drops packets until then, so the first client would get
// no response for a second. There is no event to wait for, because the address event arrives too
// early.
func awaitLocal(ip netip.Addr) {
	const timeout, pause = 100 * time.Millisecond, 100 * time.Microsecond
	for end := time.Now().Add(timeout); time.Now().Before(end); time.Sleep(pause) {
		if isLocal(ip) {
			return
		}
	}
}

// isLocal reports whether the kernel accepts packets for an address.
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

// routeOrigin marks the routes that accompany a floating address. It is an rtm_protocol value
// (rtnetlink(7)) from the unassigned range.
const routeOrigin = 0xc8

// route adds a route with a lower priority than the route of an ordinary address. The kernel
// removes it together with its source address.
func (k *kernel) route(d device, to netip.Prefix, from netip.Addr) error {
	h, err := k.handle()
	if err != nil {
		return err
	}
	r := movingRoute(d, to)
	r.Src = from.AsSlice()
	if err := h.RouteReplace(r); err != nil {
		return fmt.Errorf("add route to %s via %s: %w", to, d.name, err)
	}
	return nil
}

func (k *kernel) unroute(d device, to netip.Prefix) error {
	h, err := k.handle()
	if err != nil {
		return err
	}
	if err := h.RouteDel(movingRoute(d, to)); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("remove route to %s via %s: %w", to, d.name, err)
	}
	return nil
}

func movingRoute(d device, to netip.Prefix) *netlink.Route {
	dst := &net.IPNet{IP: to.Addr().AsSlice(), Mask: net.CIDRMask(to.Bits(), to.Addr().BitLen())}
	return &netlink.Route{LinkIndex: d.index, Dst: dst, Scope: netlink.SCOPE_LINK, Protocol: routeOrigin, Priority: blackholeMetric}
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

// answersForAll checks that the arp_ignore sysctl is 0 both globally and for the interface, since
// the greater value applies (see ip-sysctl). The default is 0, but load balancers change it.
func (*kernel) answersForAll(d device) bool {
	for _, name := range []string{"all", d.name} {
		text, err := os.ReadFile("/proc/sys/net/ipv4/conf/" + name + "/arp_ignore")
		if err == nil && strings.TrimSpace(string(text)) != "0" {
			return false
		}
	}
	return true
}
