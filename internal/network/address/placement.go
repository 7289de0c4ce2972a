package address

import (
	"errors"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"
)

// placement describes where and how an address is configured.
type placement struct {
	facing  device // the device that faces the neighbors
	carrier device // the device that has the address
	prefix  netip.Prefix
	// network is the clients' network, if a route to it must be added with the address. It is
	// invalid if the network is reachable anyway.
	network      netip.Prefix
	kernelSilent bool // the kernel does not answer neighbors' queries for the address
}

// needsRoute reports whether a route to the clients' network accompanies the address.
func (p placement) needsRoute() bool { return p.network.IsValid() }

// same reports whether two placements configure the address in the same way on the same devices.
// The names and the link states of the devices are ignored.
func (p placement) same(other placement) bool {
	sameFacing := p.facing.index == other.facing.index && string(p.facing.mac) == string(other.facing.mac)
	return sameFacing && p.sameAddress(other) && p.network == other.network && p.kernelSilent == other.kernelSilent
}

// sameAddress reports whether removing the address of one placement would remove that of the other.
func (p placement) sameAddress(other placement) bool {
	return p.carrier.index == other.carrier.index && p.prefix == other.prefix
}

// needsGuard reports whether the address needs a guard, which stops the kernel from sending packets
// from the address after it is gone; see guardPriority.
func (p placement) needsGuard() bool { return p.carrier.isCarrier && p.prefix.Addr().Is6() }

// facingDevice returns the interface that faces the neighbors. If no interface matches, it falls
// back to the interface last used for the address. That interface may have lost its own address or
// its name during network reconfiguration, but clients can still reach it.
func (m *Manager) facingDevice() (device, error) {
	links, _, err := m.host.monitor.view()
	if err != nil {
		return device{}, err
	}

	link, member, ok := findInterface(links, m.cfg.Device, m.cfg.Prefix)
	if !ok {
		link = m.lastUsed(links)
		if link == nil {
			return device{}, newDeviceError(links, m.cfg.Device, m.cfg.Prefix)
		}
		member, _ = link.reachesNetwork(m.cfg.Prefix)
	}
	return device{index: link.index, name: link.name, mac: link.mac, reachesNetwork: member, up: link.up}, nil
}

// lastUsed returns the interface on which the address was last announced, or nil.
func (m *Manager) lastUsed(links []iface) *iface {
	last := int(m.lastIfIndex.Load())
	if last == 0 {
		return nil
	}

	for i := range links {
		if links[i].index == last {
			return &links[i]
		}
	}
	return nil
}

// placement selects the devices for the address, and creates the carrier if it is useful.
func (m *Manager) placement() (placement, error) {
	dev, err := m.facingDevice()
	if err != nil {
		return placement{}, err
	}

	if !m.carriable(dev) {
		return m.directPlacement(dev), nil
	}
	carrier, ok := m.host.openCarrier(m.nominalLifetime())
	if !ok {
		return m.directPlacement(dev), nil
	}
	return m.carriedPlacement(dev, carrier), nil
}

// plannedPlacement is like placement, but creates nothing.
func (m *Manager) plannedPlacement() (placement, error) {
	dev, err := m.facingDevice()
	if err != nil {
		return placement{}, err
	}

	carrier, ok := m.host.currentCarrier(m.nominalLifetime())
	if !ok || !m.carriable(dev) {
		return m.directPlacement(dev), nil
	}
	return m.carriedPlacement(dev, carrier), nil
}

// carriable reports whether clients on dev can reach the address if it is on a carrier. A carrier
// brings no route to the clients, so dev must reach their network already, unless the address needs
// no route.
func (m *Manager) carriable(dev device) bool {
	needsNoRoute := m.cfg.Routed && m.cfg.Prefix.IsSingleIP()
	return dev.reachesNetwork || needsNoRoute
}

// carriedPlacement returns the placement of the address on a carrier, when its neighbors are on
// dev.
func (m *Manager) carriedPlacement(dev, carrier device) placement {
	// For an address on another device, Linux answers no IPv6 solicitations, and ARP requests only
	// if arp_ignore is not set.
	silent := m.cfg.Prefix.Addr().Is6() || !m.host.net.answersForAll(dev)
	return placement{facing: dev, carrier: carrier, prefix: hostPrefix(m.cfg.Prefix), kernelSilent: silent}
}

// directPlacement returns a placement without a carrier: the address goes directly on dev, where it
// is also announced. If dev has no other address in that network, the route to the clients is added
// and removed with the address. An IPv4 address is added as a /32 with an explicit route. With its
// network prefix it could become the primary address, and removing it would then make the kernel
// remove all other addresses in that network.
func (m *Manager) directPlacement(dev device) placement {
	place := placement{facing: dev, carrier: dev, prefix: m.cfg.Prefix}
	if m.cfg.Prefix.Addr().Is4() && !m.cfg.Prefix.IsSingleIP() {
		place.prefix = hostPrefix(m.cfg.Prefix)
		if !dev.reachesNetwork {
			place.network = m.cfg.Prefix.Masked()
		}
	}
	return place
}

// addOrRenew adds or renews the address, together with the route or the guard that the placement
// needs.
func (m *Manager) addOrRenew(place placement, lifetime time.Duration) error {
	var err error
	if place.carrier.isCarrier {
		err = m.host.net.addCarried(place.carrier, place.prefix, m.ownSource(place.facing), lifetime)
	} else {
		err = m.host.net.add(place.carrier, place.prefix, lifetime)
	}
	if err != nil {
		return m.handleCarrierError(place, err)
	}

	if place.needsRoute() {
		return m.host.net.route(place.carrier, place.network, place.prefix.Addr())
	}
	if !place.needsGuard() {
		return nil
	}

	err = m.host.net.guard(place.carrier, place.prefix.Addr(), lifetime)
	if errors.Is(err, unix.ENETDOWN) {
		// The carrier was brought down externally, which removed its IPv6 addresses.
		return m.handleCarrierError(place, err)
	}
	if err != nil {
		// The address works without a guard. The warning is not repeated at every renewal.
		m.guardWarning.Do(func() {
			m.cfg.Logger.Warn("if this process is killed, its clients will be reset and will try to reconnect before "+
				"the address has moved", "address", m.cfg.Prefix, "err", err)
		})
	}
	return nil
}

// errNoCarrier means that a new carrier is needed.
var errNoCarrier = errors.New("the address's carrier device is gone")

// handleCarrierError makes the next placement use a new carrier if err shows that the current
// carrier is unusable. It returns err, joined with errNoCarrier in that case.
func (m *Manager) handleCarrierError(place placement, err error) error {
	unusable := errors.Is(err, unix.ENODEV) || errors.Is(err, unix.ENETDOWN)
	if !place.carrier.isCarrier || !unusable {
		return err
	}
	m.host.forgetCarrier(place.carrier)
	return errors.Join(errNoCarrier, err)
}

// removeAddress removes the address with its route or guard, and has its stranded connections
// aborted.
func (m *Manager) removeAddress(place placement) error {
	defer m.host.sweeper.schedule(place.prefix.Addr())

	var err error
	if place.needsRoute() {
		err = m.host.net.unroute(place.carrier, place.network)
	}
	if place.needsGuard() {
		err = m.host.net.closeGuard(place.carrier, place.prefix.Addr())
	}

	removeErr := m.host.net.remove(place.carrier, place.prefix)
	return errors.Join(err, removeErr)
}
