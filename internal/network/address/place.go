package address

import (
	"errors"
	"net/netip"

	"golang.org/x/sys/unix"
)

// place is where an address is.
type place struct {
	announce device // that the neighbours are on
	carrier  device // that has the address
	prefix   netip.Prefix
	network  netip.Prefix // that is reached only as the address is there; invalid if it is anyway
	silent   bool         // the kernel does not answer the neighbours who ask for the address
}

// same tells whether the address is in the same place, however that is called.
func (p place) same(o place) bool {
	return p.announce.index == o.announce.index && string(p.announce.mac) == string(o.announce.mac) && p.carrier.index == o.carrier.index &&
		p.prefix == o.prefix && p.network == o.network && p.silent == o.silent
}

// guarded tells that the kernel has to be kept from sending what comes from the address when it is
// gone, see guardPriority.
func (p place) guarded() bool { return p.carrier.carrier && p.prefix.Addr().Is6() }

// find finds the interface that the neighbours are on. One that had the address keeps it when it
// loses its own address or its name, as while the network is set up again: clients reach it as
// before.
func (m *Manager) find() (device, error) {
	links, _, err := m.host.monitor.view()
	if err != nil {
		return device{}, err
	}
	l, member, ok := find(links, m.cfg.Device, m.cfg.Prefix)
	if last := int(m.last.Load()); !ok && last != 0 {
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

// place finds the devices, and makes the carrier where it is of use.
func (m *Manager) place() (place, error) {
	d, err := m.find()
	if err != nil {
		return place{}, err
	}
	carrier, ok := device{}, false
	if d.member {
		carrier, ok = m.host.openCarrier()
	}
	return m.placeOn(d, carrier, ok), nil
}

// would is place without making anything.
func (m *Manager) would() (place, error) {
	d, err := m.find()
	if err != nil {
		return place{}, err
	}
	carrier, ok := m.host.currentCarrier()
	return m.placeOn(d, carrier, ok && d.member), nil
}

// placeOn is the place of the address if its neighbours are on d.
func (m *Manager) placeOn(d, carrier device, carried bool) place {
	if !carried {
		return m.plainOn(d)
	}
	silent := m.cfg.Prefix.Addr().Is6() || !m.host.net.answersForAll(d)
	return place{announce: d, carrier: carrier, prefix: hostPrefix(m.cfg.Prefix), silent: silent}
}

// plainOn is the place of an address that is on the interface which it is announced on. Where it is
// the only one of its network, the route to the clients comes and goes with it. An IPv4 address
// brings that route along, rather than its network: if it were the first of its network there, the
// kernel would take all others away with it.
func (m *Manager) plainOn(d device) place {
	p := place{announce: d, carrier: d, prefix: m.cfg.Prefix}
	if m.cfg.Prefix.Addr().Is4() && !m.cfg.Prefix.IsSingleIP() {
		p.prefix = hostPrefix(m.cfg.Prefix)
		if !d.member {
			p.network = m.cfg.Prefix.Masked()
		}
	}
	return p
}

// put adds the address, or renews it.
func (m *Manager) put(p place) error {
	if err := m.host.net.add(p.carrier, p.prefix, m.cfg.Lifetime); err != nil {
		return m.lostCarrier(p, err)
	}
	if p.network.IsValid() {
		return m.host.net.route(p.carrier, p.network, p.prefix.Addr())
	}
	if !p.guarded() {
		return nil
	}
	err := m.host.net.guard(p.carrier, p.prefix.Addr(), m.cfg.Lifetime)
	if errors.Is(err, unix.ENETDOWN) {
		return m.lostCarrier(p, err) // somebody has taken it down, and IPv6 addresses with it
	}
	if err != nil {
		m.unguarded.Do(func() {
			m.cfg.Logger.Warn("clients of a killed process will be reset and try to connect before the address has moved", "address", m.cfg.Prefix, "err", err)
		})
	}
	return nil
}

// errNoCarrier says that there has to be another carrier.
var errNoCarrier = errors.New("the carrier of the address is gone")

// lostCarrier has the next place on another carrier, if the error says that this one is of no use.
func (m *Manager) lostCarrier(p place, err error) error {
	if !p.carrier.carrier || !errors.Is(err, unix.ENODEV) && !errors.Is(err, unix.ENETDOWN) {
		return err
	}
	m.host.lostCarrier(p.carrier)
	return errors.Join(errNoCarrier, err)
}

// takeOff removes the address.
func (m *Manager) takeOff(p place) error {
	defer m.host.sweeper.after(p.prefix.Addr())
	var err error
	if p.network.IsValid() {
		err = m.host.net.unroute(p.carrier, p.network)
	}
	if p.guarded() {
		err = m.host.net.closeGuard(p.carrier, p.prefix.Addr())
	}
	return errors.Join(err, m.host.net.remove(p.carrier, p.prefix))
}
