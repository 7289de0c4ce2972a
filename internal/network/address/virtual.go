package address

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"time"

	"holdfast/internal/base/platform"
)

// Virtual is a platform that has no kernel, and moves addresses itself. Its interfaces never change
// and carry no frames, so it has no neighbors to probe.
type Virtual interface {
	platform.Platform
	// AddAddress takes or renews an address, until the lifetime or the process ends. A lifetime of
	// zero removes the address.
	AddAddress(ip netip.Addr, lifetime time.Duration)
	// Tickle has the effect of this package's Tickle.
	Tickle(server netip.AddrPort, clients []netip.AddrPort)
}

// virtual implements network for a Virtual.
type virtual struct {
	network  // nil: the other operations concern frames and routes
	platform Virtual
}

func (v virtual) interfaces() (all []iface, err error) {
	links, err := v.platform.Interfaces()
	for _, link := range links {
		networks, listErr := v.platform.Addrs(&link)
		all = append(all, iface{index: link.Index, name: link.Name, up: true, networks: networks})
		err = errors.Join(err, listErr)
	}
	return all, err
}

func (v virtual) add(_ device, p netip.Prefix, lifetime time.Duration) error {
	v.platform.AddAddress(p.Addr(), lifetime)
	return nil
}

func (v virtual) addCarried(dev device, p netip.Prefix, _ netip.Addr, lifetime time.Duration) error {
	return v.add(dev, p, lifetime)
}

func (v virtual) tickle(server netip.AddrPort, clients []netip.AddrPort) error {
	v.platform.Tickle(server, clients)
	return nil
}

// remove removes the address by giving it a lifetime of zero; see Virtual.AddAddress.
func (v virtual) remove(dev device, p netip.Prefix) error { return v.add(dev, p, 0 /* lifetime */) }

func (virtual) subscribe() (events, error)           { return make(noEvents), nil }
func (virtual) carrier() (device, io.Closer, error)  { return device{}, nil, nil }
func (virtual) answersForAll(device) bool            { return true }
func (virtual) unguard(netip.Addr) error             { return nil }
func (virtual) abortStranded([]netip.Addr) error     { return nil }
func (virtual) translateGuests([]facedAddress) error { return nil }
func (virtual) Close() error                         { return nil }

// noEvents is a stream of events that blocks until it is closed.
type noEvents chan struct{}

func (e noEvents) next() ([]event, error) {
	<-e
	return nil, net.ErrClosed
}

func (e noEvents) Close() error {
	close(e)
	return nil
}
