package address

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// carrierFD is the lowest descriptor number to use for a carrier device. When a process dies, Linux
// 4.4 and later close its descriptors from highest to lowest (task work runs last in, first out).
// The carrier must be closed before the sockets; otherwise their clients would receive a FIN.
const carrierFD = 60000

// reservedCarrierFDs is the number of descriptors reserved for carriers when the process's
// descriptor limit is low.
const reservedCarrierFDs = 1024

// addrGenModeNone is IN6_ADDR_GEN_MODE_NONE of linux/if_link.h: no link-local address.
const addrGenModeNone = 1

// openCarrier creates a network device that lives as long as this process and carries a floating
// address.
//
// An address on an ordinary device outlives a killed process for a while. During that time the
// kernel notifies all clients that their connections are closed. They reconnect and are refused
// because there is no listener, and a Linux NFS client then waits for 3 s. If the address
// disappears together with the process, clients see only silence, so their connections still exist
// when the next leader's tickles arrive.
//
// The carrier is a tun device whose other end is never read. Packets still travel through the
// ordinary devices, because Linux accepts packets for any local address on every device. Linux
// likewise answers ARP on every device, unless arp_ignore is set. However, it does not answer
// neighbor solicitations for an IPv6 address that is on another device, and it cannot proxy them
// without becoming a router. Where the kernel does not answer, a sentry does, and the sentry also
// dies with the process.
func openCarrier() (device, io.Closer, error) {
	tun, err := openTun()
	if err != nil {
		return device{}, nil, fmt.Errorf("create carrier device for the address: %w", err)
	}

	dev, err := setUpTun(tun)
	if err != nil {
		tun.Close()
		return device{}, nil, fmt.Errorf("create carrier device for the address: %w", err)
	}
	return dev, tun, nil
}

// openTun opens the control device at a high descriptor number.
func openTun() (*os.File, error) {
	const path = "/dev/net/tun"
	low, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(low)

	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return nil, err
	}

	// Leave enough descriptors above this number for the carriers of many addresses.
	room := min(limit.Cur/4, reservedCarrierFDs)
	lowestFD := min(carrierFD, limit.Cur-room)
	high, err := unix.FcntlInt(uintptr(low), unix.F_DUPFD_CLOEXEC, int(lowestFD))
	if err != nil {
		return nil, fmt.Errorf("duplicate descriptor: %w", err)
	}
	return os.NewFile(uintptr(high), path), nil
}

// setUpTun creates a tun device that lasts until tun is closed, and brings it up as a carrier.
func setUpTun(tun *os.File) (device, error) {
	// The kernel replaces %d with a free number, and returns the resulting name in the request.
	request, err := unix.NewIfreq("holdfast%d")
	if err != nil {
		return device{}, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(int(tun.Fd()), unix.TUNSETIFF, request); err != nil {
		return device{}, fmt.Errorf("create tun device: %w", err)
	}

	link, err := netlink.LinkByName(request.Name())
	if err != nil {
		return device{}, err
	}

	// Disable the link-local address and router discovery. Without IPv6 there is nothing to
	// disable.
	if err := netlink.LinkSetIP6AddrGenMode(link, addrGenModeNone); err != nil && !errors.Is(err, unix.EAFNOSUPPORT) {
		return device{}, fmt.Errorf("disable link-local addresses on %s: %w", request.Name(), err)
	}

	// Monitors and guards recognize a carrier by its group.
	if err := netlink.LinkSetGroup(link, carrierGroup); err != nil {
		return device{}, fmt.Errorf("set interface group of %s: %w", request.Name(), err)
	}

	if err := netlink.LinkSetUp(link); err != nil {
		return device{}, fmt.Errorf("bring %s up: %w", request.Name(), err)
	}
	return device{index: link.Attrs().Index, name: request.Name(), isCarrier: true}, nil
}

// hostPrefix returns p's address as a /32 or /128 prefix, which is how an address is configured on
// a carrier.
func hostPrefix(p netip.Prefix) netip.Prefix { return netip.PrefixFrom(p.Addr(), p.Addr().BitLen()) }
