package address

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"holdfast/internal/base/platform"
)

// Host holds the state that the addresses of all volumes on this machine share: one interface
// monitor, which kernel events keep current, the carriers, and one sentry per interface. A process
// needs one Host. It is safe for concurrent use.
type Host struct {
	net      network
	log      *slog.Logger
	monitor  *monitor
	nodeMACs nodeMACSet
	sweeper  sweeper
	orphans  orphans
	guests   guestWatch

	mu              sync.Mutex
	carriers        map[time.Duration]carrier // by device.lifetime; created on first use
	carrierFailedAt time.Time                 // when creating a carrier last failed, or zero
	sentries        map[int]*sentry           // by interface index
}

// NewHost creates a Host, which stays idle until it is first used. Background errors are written to
// log.
func NewHost(p platform.Platform, log *slog.Logger) *Host {
	if v, ok := p.(Virtual); ok {
		return newHost(virtual{platform: v}, log)
	}
	return newHost(&kernel{}, log)
}

func newHost(n network, log *slog.Logger) *Host {
	host := &Host{
		net:      n,
		log:      log,
		monitor:  newMonitor(n, log),
		carriers: make(map[time.Duration]carrier),
		sentries: make(map[int]*sentry),
		sweeper:  sweeper{net: n, log: log},
		orphans:  orphans{net: n, log: log},
	}
	host.guests.host = host
	return host
}

// Close shuts down the Host. A Manager may still release its address afterward, because a node that
// has failed does not wait for its volumes, but it must not acquire one.
func (h *Host) Close() error {
	h.guests.close()
	h.orphans.close()
	h.sweeper.work.Wait()

	h.mu.Lock()
	defer h.mu.Unlock()

	h.monitor.close()
	var carrierErr error
	for lifetime := range h.carriers {
		carrierErr = errors.Join(carrierErr, h.closeCarrierLocked(lifetime))
	}
	netErr := h.net.Close()
	for _, listener := range h.sentries {
		listener.close()
	}
	return errors.Join(carrierErr, netErr)
}

// Tickle makes clients notice that their connections to server are gone. It is like the function
// Tickle, but also works on a Virtual platform.
func (h *Host) Tickle(server netip.AddrPort, clients []netip.AddrPort) error {
	return h.net.tickle(server, clients)
}

// Interface is the network interface through which clients reach an address.
type Interface struct {
	// Name is the name of the interface.
	Name string
	// Up reports whether the interface is administratively up and detects a link.
	Up bool
}

// Interface returns the interface through which clients reach an address, and a channel that is
// closed when the result may have changed. The channel is also valid on error. The error is a
// *DeviceError if this machine has no such interface. If device is empty, the interface on the
// address's network is selected.
func (h *Host) Interface(prefix netip.Prefix, device string) (Interface, <-chan struct{}, error) {
	links, changed, err := h.monitor.view()
	if err != nil {
		return Interface{}, changed, err
	}

	link, _, ok := findInterface(links, device, prefix)
	if !ok {
		return Interface{}, changed, newDeviceError(links, device, prefix)
	}
	return Interface{Name: link.name, Up: link.up}, changed, nil
}

// carrier is a device that lasts until its file is closed.
type carrier struct {
	device
	file io.Closer
}

// carrierRetry is how long after a failure no carrier is tried. The module tun may be loaded later.
const carrierRetry = time.Minute

// openCarrier returns the carrier for this process's addresses with the given lifetime, creating it
// if necessary; source.go says why lifetimes must not be mixed. It returns false if a carrier
// cannot be created.
func (h *Host) openCarrier(lifetime time.Duration) (device, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if existing, ok := h.carriers[lifetime]; ok {
		return existing.device, true
	}
	if failed := h.carrierFailedAt; !failed.IsZero() && time.Since(failed) < carrierRetry {
		return device{}, false
	}

	dev, file, err := h.net.carrier()
	if err != nil {
		if h.carrierFailedAt.IsZero() {
			h.log.Warn("addresses will outlive a killed process until their lifetime expires, "+
				"so clients will wait longer", "err", err)
		}
		h.carrierFailedAt = time.Now()
		return device{}, false
	}
	h.carrierFailedAt = time.Time{}
	dev.lifetime = lifetime
	h.carriers[lifetime] = carrier{device: dev, file: file}
	return dev, true
}

// currentCarrier is like openCarrier, but creates nothing. The device has no name until it is
// created.
func (h *Host) currentCarrier(lifetime time.Duration) (device, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if existing, ok := h.carriers[lifetime]; ok {
		return existing.device, true
	}
	return device{isCarrier: true, lifetime: lifetime}, h.carrierFailedAt.IsZero()
}

// forgetCarrier forgets a carrier that was deleted externally.
func (h *Host) forgetCarrier(dev device) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.carriers[dev.lifetime].index == dev.index {
		if err := h.closeCarrierLocked(dev.lifetime); err != nil {
			h.log.Debug("cannot close a deleted carrier", "err", err)
		}
	}
}

func (h *Host) closeCarrierLocked(lifetime time.Duration) error {
	file := h.carriers[lifetime].file
	delete(h.carriers, lifetime)
	if file == nil {
		return nil
	}
	return file.Close()
}

// register starts monitoring reg's address on an interface, and sets reg.sentry. All addresses on
// an interface share a sentry, which the first registration creates.
func (h *Host) register(dev device, reg *registration) error {
	h.mu.Lock()
	defer h.mu.Unlock()

	listener := h.sentries[dev.index]
	if listener != nil && !bytes.Equal(listener.dev.mac, dev.mac) {
		// The MAC address has changed. Registrations on the old sentry move when their managers
		// next check.
		delete(h.sentries, dev.index)
		listener = nil
	}
	if listener == nil {
		var err error
		if listener, err = newSentry(h.net, h.log, dev, &h.nodeMACs); err != nil {
			return err
		}
	}

	if err := listener.add(reg); err != nil {
		if listener.idle() {
			listener.close()
		}
		return err
	}
	h.sentries[dev.index] = listener
	return nil
}

// unregister removes a registration, and closes its sentry if no others remain.
func (h *Host) unregister(reg *registration) {
	h.mu.Lock()
	defer h.mu.Unlock()

	listener := reg.sentry
	listener.remove(reg)
	if listener.idle() {
		// After a change of the MAC address, the interface may already have a newer sentry.
		if h.sentries[listener.dev.index] == listener {
			delete(h.sentries, listener.dev.index)
		}
		listener.close()
	}
}
