package address

import (
	"errors"
	"net/netip"

	"golang.org/x/sys/unix"
)

// placement describes where and how an address is configured.
type placement struct {
	announce device // the device that faces the neighbors
	carrier  device // the device that has the address
	prefix   netip.Prefix
	network  netip.Prefix // network that is reachable only while the address is present; invalid if it is reachable anyway
	silent   bool         // the kernel does not answer neighbors' queries for the address
}

// same reports whether two placements are equal, ignoring device names.
func (p placement) same(o placement) bool {
	return p.announce.index == o.announce.index && string(p.announce.mac) == string(o.announce.mac) && p.carrier.index == o.carrier.index &&
		p.prefix == o.prefix && p.network == o.network && p.silent == o.silent
}

// guarded reports whether the address needs a guard, which stops the kernel from sending packets
// from the address after it is gone; see guardPriority.
func (p placement) guarded() bool { return p.carrier.isCarrier && p.prefix.Addr().Is6() }

// find returns the interface that faces the neighbors. If no interface matches, it falls back to
// the interface last used for the address. That interface may have lost its own address or its name
// during network reconfiguration, but clients can still reach it.
func (m *Manager) find() (device, error) {
	links, _, err := m.host.monitor.view()
	if err != nil {
		return device{}, err
	}
	l, member, ok := find(links, m.cfg.Device, m.cfg.Prefix)
	if last := int(m.lastIfIndex.Load()); !ok && last != 0 {
		for i := range links {
			if links[i].index == last {
				l, ok = &links[i], true
				member, _ = l.member(m.cfg.Prefix)
			}
		}
	}
	if !ok {
		return device{}, newDeviceError(links, m.cfg.Device, m.cfg.Prefix)
	}
	return device{index: l.index, name: l.name, mac: l.mac, member: member, up: l.up}, nil
}

// placement selects the devices for the address, and creates the carrier if it is useful.
func (m *Manager) placement() (placement, error) {
	d, err := m.find()
	if err != nil {
		return placement{}, err
	}
	carrier, ok := device{}, false
	if m.carriable(d) {
		carrier, ok = m.host.openCarrier()
	}
	return m.placeOn(d, carrier, ok), nil
}

// plannedPlacement is like placement, but creates nothing.
func (m *Manager) plannedPlacement() (placement, error) {
	d, err := m.find()
	if err != nil {
		return placement{}, err
	}
	carrier, ok := m.host.currentCarrier()
	return m.placeOn(d, carrier, ok && m.carriable(d)), nil
}

// carriable reports whether clients on d can reach the address if it is on a carrier.
func (m *Manager) carriable(d device) bool {
	return d.member || (m.cfg.Routed && m.cfg.Prefix.IsSingleIP())
}

// placeOn returns the placement of the address when its neighbors are on d.
func (m *Manager) placeOn(d, carrier device, carried bool) placement {
	if !carried {
		return m.directPlacement(d)
	}
	silent := m.cfg.Prefix.Addr().Is6() || !m.host.net.answersForAll(d)
	return placement{announce: d, carrier: carrier, prefix: hostPrefix(m.cfg.Prefix), silent: silent}
}

// directPlacement returns a placement without a carrier: the address goes directly on d, where it
// is also announced. If d has no other address in that network, the route to the clients is added
// and removed with the address. An IPv4 address is added as a /32 with an explicit route. With its
// network prefix it could become the primary address, and removing it would then make the kernel
// remove all other addresses in that network.
func (m *Manager) directPlacement(d device) placement {
	p := placement{announce: d, carrier: d, prefix: m.cfg.Prefix}
	if m.cfg.Prefix.Addr().Is4() && !m.cfg.Prefix.IsSingleIP() {
		p.prefix = hostPrefix(m.cfg.Prefix)
		if !d.member {
			p.network = m.cfg.Prefix.Masked()
		}
	}
	return p
}

// put adds the address, or renews it.
func (m *Manager) put(p placement) error {
	if err := m.host.net.add(p.carrier, p.prefix, m.cfg.Lifetime); err != nil {
		return m.handleCarrierError(p, err)
	}
	if p.network.IsValid() {
		return m.host.net.route(p.carrier, p.network, p.prefix.Addr())
	}
	if !p.guarded() {
		return nil
	}
	err := m.host.net.guard(p.carrier, p.prefix.Addr(), m.cfg.Lifetime)
	if errors.Is(err, unix.ENETDOWN) {
		return m.handleCarrierError(p, err) // the carrier was brought down externally, which removed its IPv6 addresses
	}
	if err != nil {
		m.guardWarning.Do(func() {
			m.cfg.Logger.Warn("if this process is killed, its clients will be reset and will try to reconnect before the address has moved", "address", m.cfg.Prefix, "err", err)
		})
	}
	return nil
}

// errNoCarrier means that a new carrier is needed.
var errNoCarrier = errors.New("the address's carrier device is gone")

// handleCarrierError makes the next placement use a new carrier if err shows that the current
// carrier is unusable.
func (m *Manager) handleCarrierError(p placement, err error) error {
	if !p.carrier.isCarrier || (!errors.Is(err, unix.ENODEV) && !errors.Is(err, unix.ENETDOWN)) {
		return err
	}
	m.host.forgetCarrier(p.carrier)
	return errors.Join(errNoCarrier, err)
}

// removeAddress removes the address.
func (m *Manager) removeAddress(p placement) error {
	defer m.host.sweeper.schedule(p.prefix.Addr())
	var err error
	if p.network.IsValid() {
		err = m.host.net.unroute(p.carrier, p.network)
	}
	if p.guarded() {
		err = m.host.net.closeGuard(p.carrier, p.prefix.Addr())
	}
	return errors.Join(err, m.host.net.remove(p.carrier, p.prefix))
}
