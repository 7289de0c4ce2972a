package address

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
)

// A guest is a virtual machine or a container on this machine. libvirt and Docker put guests on a
// bridge, and masquerade what they send to other machines, so that an export sees the address of
// their host. But while the host has the volume's address, their packets are delivered locally, and
// are not translated. The guest would be refused, or the next leader would tickle an address that
// it cannot reach.
//
// The Host therefore translates those connections itself, exactly as the machine's own rules would.
// It cannot simply give every guest the host's address, which would give the host's rights to those
// that the firewall keeps out, or that are routed. So it lets the machine's rules decide, and
// remembers their answer (nat.go).

// guestCheckInterval is how often the Host looks for guests, and for rules that have been flushed.
const guestCheckInterval = 2 * time.Second

// facedAddress is a floating address with the interface that faces its network.
type facedAddress struct {
	ip     netip.Addr
	facing int // the index of the interface
	// own is this machine's address on that interface. It is set only for IPv6, and may be missing.
	own netip.Addr
}

// guestWatch keeps the translation for guests up to date for all addresses of a Host, whether or
// not this machine holds them.
type guestWatch struct {
	host *Host
	work sync.WaitGroup

	mu       sync.Mutex
	managers map[*Manager]bool
	stop     context.CancelFunc // nil until there is a manager
	problem  error              // the result of the last check
}

func (w *guestWatch) add(manager *Manager) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.stop == nil {
		var ctx context.Context
		ctx, w.stop = context.WithCancel(context.Background())
		w.managers = map[*Manager]bool{}
		w.work.Go(func() { w.run(ctx) })
	}
	w.managers[manager] = true
}

func (w *guestWatch) remove(manager *Manager) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.managers, manager)
}

func (w *guestWatch) close() {
	w.mu.Lock()
	if w.stop != nil {
		w.stop()
	}
	w.mu.Unlock()
	w.work.Wait()
}

// run checks until ctx is done, and then ends the translation.
func (w *guestWatch) run(ctx context.Context) {
	failing := false
	for pause := guestCheckInterval / 20; wait.Pause(ctx, pause); pause = wait.UntilBeat(guestCheckInterval) {
		err := w.host.net.translateGuests(w.exposed())
		if err != nil && !failing {
			w.host.log.Warn("virtual machines and containers behind this machine's NAT will be refused while it "+
				"serves a volume, unless the export admits their own addresses", "err", err)
		}
		failing = err != nil

		w.mu.Lock()
		w.problem = err
		w.mu.Unlock()
	}

	if err := w.host.net.translateGuests(nil); err != nil {
		w.host.log.Debug("cannot remove the rules for guests", "err", err)
	}
}

// exposed returns the addresses that guests may use, in order. There are none unless the machine
// has a bridge with a network of its own in their family.
func (w *guestWatch) exposed() (faced []facedAddress) {
	w.mu.Lock()
	managers := slices.Collect(maps.Keys(w.managers))
	w.mu.Unlock()

	links, _, _ := w.host.monitor.view() // without a list, there is no bridge
	for _, manager := range managers {
		ip := manager.cfg.Prefix.Addr()
		facing, err := manager.facingDevice()
		isGuestNetwork := func(network netip.Prefix) bool {
			// Every bridge has a link-local IPv6 address, from which nothing is forwarded.
			own := network.Addr()
			return own.Is4() == ip.Is4() && (own.Is4() || !own.IsLinkLocalUnicast())
		}
		holdsGuests := func(link iface) bool {
			isOtherBridge := link.kind == "bridge" && link.index != facing.index
			return isOtherBridge && slices.ContainsFunc(link.networks, isGuestNetwork)
		}
		if err != nil || !slices.ContainsFunc(links, holdsGuests) {
			continue
		}

		address := facedAddress{ip: ip, facing: facing.index}
		if ip.Is6() {
			address.own = manager.ownSource(facing)
		}
		faced = append(faced, address)
	}

	slices.SortFunc(faced, func(a, b facedAddress) int {
		return cmp.Or(a.ip.Compare(b.ip), cmp.Compare(a.facing, b.facing))
	})
	return slices.Compact(faced)
}

// GuestProblem returns why the guests behind this machine's NAT would be refused while it has a
// floating address. It returns nil if they would not, or if there are none.
func (h *Host) GuestProblem() error {
	h.guests.mu.Lock()
	defer h.guests.mu.Unlock()
	return h.guests.problem
}

// Guests returns a function that reports whether an address is that of a guest with an address of
// its own, which reaches this machine even if the named interface reaches nothing else.
func (h *Host) Guests(facingName string) (isGuest func(netip.Addr) bool) {
	var networks []netip.Prefix
	links, _, _ := h.monitor.view() // without a list, no guest is known
	for _, link := range links {
		switch {
		case link.kind != "bridge":
		case link.name != facingName:
			networks = append(networks, link.networks...)
		default:
			bridged, err := h.net.guestAddresses(link.index, h.nodeMACs.has)
			if err != nil {
				h.log.Debug("cannot list the guests on a bridge", "bridge", link.name, "err", err)
			}
			for _, ip := range bridged {
				networks = append(networks, netip.PrefixFrom(ip, ip.BitLen()))
			}
		}
	}

	return func(ip netip.Addr) bool {
		return slices.ContainsFunc(networks, func(network netip.Prefix) bool { return network.Contains(ip) })
	}
}
