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
	add(dev device, prefix netip.Prefix, lifetime time.Duration) error
	// addCarried is like add for a carrier. This machine's own connections to the address get the
	// given source, if it is valid.
	addCarried(carrier device, prefix netip.Prefix, source netip.Addr, lifetime time.Duration) error
	// remove removes the address from the interface. A missing address is not an error.
	remove(dev device, prefix netip.Prefix) error
	// route makes a network reachable through an interface for as long as the interface has the
	// address.
	route(dev device, to netip.Prefix, from netip.Addr) error
	unroute(dev device, to netip.Prefix) error
	// guard ensures that no packets are sent from an address once its carrier is gone or the
	// address has expired. Each call renews the guard for the given lifetime. closeGuard blocks
	// such packets immediately, and unguard removes the guard.
	guard(dev device, ip netip.Addr, lifetime time.Duration) error
	closeGuard(dev device, ip netip.Addr) error
	unguard(ip netip.Addr) error
	// send transmits an Ethernet frame.
	send(dev device, frame []byte) error
	// listen receives the frames of one EtherType that arrive on the interface.
	listen(dev device, etherType uint16) (port, error)
	// join joins a multicast group until the returned Closer is closed.
	join(dev device, group netip.Addr) (io.Closer, error)
	// macs lists the MAC addresses of this machine.
	macs() ([]net.HardwareAddr, error)
	// answersForAll reports whether the kernel answers ARP requests on this interface for addresses
	// that belong to other interfaces.
	answersForAll(dev device) bool
	// abortStranded aborts this machine's own connections to addresses that it no longer has.
	abortStranded(left []netip.Addr) error
	// translateGuests makes the address translation of this machine's guests apply to the given
	// addresses even while they are local; see guests.go. Without any address, it ends that.
	translateGuests(faced []facedAddress) error
	// guestAddresses returns the neighbors on a bridge that are behind a virtual port of it. The
	// ports behind which isNode finds a MAC address lead to other machines.
	guestAddresses(bridge int, isNode func(macAddr) bool) ([]netip.Addr, error)
	// Close closes the cached sockets.
	Close() error
	// tickle sends IP packets from the server's address to clients, as Tickle does.
	tickle(server netip.AddrPort, clients []netip.AddrPort) error
}

// kernel implements network for the process's network namespace.
type kernel struct {
	mu           sync.Mutex
	packetSocket *os.File        // socket for sending frames; cached because closing it takes the kernel about 10 ms
	routing      *netlink.Handle // socket for the requests that each address makes every second

	localRoutes routeExpiry
	translated  map[ipFamily][]facedAddress // the addresses of the last translateGuests
}

func (k *kernel) Close() error {
	k.localRoutes.stop()

	k.mu.Lock()
	defer k.mu.Unlock()

	if k.routing != nil {
		k.routing.Close()
		k.routing = nil
	}

	socket := k.packetSocket
	k.packetSocket = nil
	if socket == nil {
		return nil
	}
	return socket.Close()
}

// handle returns the socket for frequent requests.
func (k *kernel) handle() (*netlink.Handle, error) {
	k.mu.Lock()
	defer k.mu.Unlock()

	if k.routing == nil {
		handle, err := netlink.NewHandle(unix.NETLINK_ROUTE)
		if err != nil {
			return nil, fmt.Errorf("open netlink socket: %w", err)
		}
		k.routing = handle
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

func (k *kernel) add(dev device, prefix netip.Prefix, lifetime time.Duration) error {
	addr := netlinkAddr(prefix)
	addr.ValidLft = int(lifetime / time.Second)
	addr.PreferedLft = addr.ValidLft
	if dev.isCarrier {
		// The host's own connections must not use a floating address as their source (RFC 6724
		// section 5).
		addr.PreferedLft = 0
	}
	if prefix.Addr().Is6() {
		// Duplicate address detection would leave the address unusable for a second, and a sentry
		// has already probed for it.
		addr.Flags = unix.IFA_F_NODAD
	}

	handle, err := k.handle()
	if err != nil {
		return err
	}
	if err := handle.AddrReplace(netlinkDevice(dev), addr); err != nil {
		return fmt.Errorf("add %s to %s: %w", prefix, dev.name, err)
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
	const (
		timeout = 100 * time.Millisecond
		pause   = 100 * time.Microsecond
	)

	deadline := time.Now().Add(timeout)
	for time.Now().Before(deadline) && !isLocal(ip) {
		time.Sleep(pause)
	}
}

// isLocal reports whether the kernel accepts packets for an address.
func isLocal(ip netip.Addr) bool {
	routes, err := netlink.RouteGet(ip.AsSlice())
	return err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL
}

func (*kernel) remove(dev device, prefix netip.Prefix) error {
	// It is not an error if the address or the whole interface is already gone.
	err := netlink.AddrDel(netlinkDevice(dev), netlinkAddr(prefix))
	if errors.Is(err, unix.EADDRNOTAVAIL) || errors.Is(err, unix.ENODEV) {
		err = nil
	}

	// Unlike the address, its local route would not expire, so it is removed in any case.
	if dev.isCarrier {
		err = errors.Join(err, removeLocalRoute(dev, prefix.Addr(), routeOrigin))
	}
	if err != nil {
		return fmt.Errorf("remove %s from %s: %w", prefix, dev.name, err)
	}
	return nil
}

// routeOrigin marks the routes that accompany a floating address. It is an rtm_protocol value
// (rtnetlink(7)) from the unassigned range.
const routeOrigin = 0xc8

// route adds a route with a lower priority than the route of an ordinary address. The kernel
// removes it together with its source address.
func (k *kernel) route(dev device, to netip.Prefix, from netip.Addr) error {
	handle, err := k.handle()
	if err != nil {
		return err
	}

	entry := clientRoute(dev, to)
	entry.Src = from.AsSlice()
	if err := handle.RouteReplace(entry); err != nil {
		return fmt.Errorf("add route to %s via %s: %w", to, dev.name, err)
	}
	return nil
}

func (k *kernel) unroute(dev device, to netip.Prefix) error {
	handle, err := k.handle()
	if err != nil {
		return err
	}

	// ESRCH means that there is no such route.
	if err := handle.RouteDel(clientRoute(dev, to)); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("remove route to %s via %s: %w", to, dev.name, err)
	}
	return nil
}

// clientRoute returns the route to the clients' network that accompanies a floating address.
func clientRoute(dev device, to netip.Prefix) *netlink.Route {
	dst := &net.IPNet{IP: to.Addr().AsSlice(), Mask: net.CIDRMask(to.Bits(), to.Addr().BitLen())}
	return &netlink.Route{
		LinkIndex: dev.index,
		Dst:       dst,
		Scope:     netlink.SCOPE_LINK,
		Protocol:  routeOrigin,
		Priority:  blackholeMetric, // a high metric, so that the route of an ordinary address wins
	}
}

func netlinkDevice(dev device) netlink.Link {
	return &netlink.GenericLink{LinkAttrs: netlink.LinkAttrs{Index: dev.index}}
}

func netlinkAddr(p netip.Prefix) *netlink.Addr {
	return &netlink.Addr{IPNet: &net.IPNet{
		IP:   p.Addr().AsSlice(),
		Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen()),
	}}
}

func (k *kernel) send(dev device, frame []byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()

	if k.packetSocket == nil {
		// With protocol 0, the socket receives nothing (packet(7)).
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open packet socket: %w", err)
		}
		k.packetSocket = os.NewFile(uintptr(fd), "packet socket")
	}

	to := &unix.SockaddrLinklayer{Ifindex: dev.index, Halen: uint8(len(macAddr{}))}
	if err := unix.Sendto(int(k.packetSocket.Fd()), frame, 0, to); err != nil {
		return fmt.Errorf("send a frame on %s: %w", dev.name, err)
	}
	return nil
}

func (*kernel) tickle(server netip.AddrPort, clients []netip.AddrPort) error {
	return Tickle(server, clients)
}

// answersForAll checks that the arp_ignore sysctl is 0 both globally and for the interface, since
// the greater value applies (see ip-sysctl). The default is 0, but load balancers change it.
func (*kernel) answersForAll(dev device) bool {
	for _, name := range []string{"all", dev.name} {
		text, err := os.ReadFile("/proc/sys/net/ipv4/conf/" + name + "/arp_ignore")
		if err == nil && strings.TrimSpace(string(text)) != "0" {
			return false
		}
	}
	return true
}
