package address

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"net/netip"
	"sync"
)

// Host is this machine, as the addresses of all volumes share it: one monitor of its interfaces,
// kept up to date by the kernel's events, one carrier, and one sentry for each interface. A process
// needs one. Its methods may be called from several goroutines.
type Host struct {
	net     network
	log     *slog.Logger
	monitor *monitor
	known   nodes
	sweeper sweeper
	orphans orphans

	mu       sync.Mutex
	carrier  *device // made at first use
	opened   io.Closer
	plain    bool            // there can be no carrier
	sentries map[int]*sentry // by the index of the interface
}

// NewHost makes a Host; it does nothing before it is asked. Logger gets what goes wrong in the
// background.
func NewHost(log *slog.Logger) *Host { return newHost(&kernel{}, log) }

func newHost(n network, log *slog.Logger) *Host {
	return &Host{
		net: n, log: log, monitor: newMonitor(n, log), sentries: make(map[int]*sentry),
		sweeper: sweeper{net: n, log: log},
		orphans: orphans{net: n, log: log, closing: make(chan struct{})},
	}
}

// Close ends the Host. No Manager may use it any more.
func (h *Host) Close() error {
	h.orphans.close()
	h.sweeper.work.Wait()
	h.mu.Lock()
	defer h.mu.Unlock()
	errs := []error{h.monitor.close(), h.closeCarrierLocked(), h.net.Close()}
	for _, s := range h.sentries {
		s.close()
	}
	return errors.Join(errs...)
}

// Interface is the network interface by which clients reach an address.
type Interface struct {
	// Name is what the interface is called.
	Name string
	// Up tells that it is set up and has a carrier: that there is somebody at the other end of the
	// cable, as far as it can tell.
	Up bool
}

// Interface tells by which interface clients reach an address, and returns a channel that is closed
// when the answer may be another one. That goes for an error, too, which is a *DeviceError if this
// machine has no such interface. Without the name of a device the one in the address's network is
// found.
func (h *Host) Interface(prefix netip.Prefix, device string) (Interface, <-chan struct{}, error) {
	links, changed, err := h.monitor.view()
	if err != nil {
		return Interface{}, changed, err
	}
	l, _, ok := find(links, device, prefix)
	if !ok {
		return Interface{}, changed, newDeviceError(links, device, prefix)
	}
	return Interface{Name: l.name, Up: l.up}, changed, nil
}

// openCarrier returns the carrier of this process's addresses, and makes it if need be; false:
// there can be none.
func (h *Host) openCarrier() (device, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.carrier == nil && !h.plain {
		carrier, opened, err := h.net.carrier()
		if err != nil {
			h.log.Warn("addresses will outlive a killed process for their lifetime, and clients will wait for longer", "err", err)
			h.plain = true
		} else {
			h.carrier, h.opened = &carrier, opened
		}
	}
	if h.plain {
		return device{}, false
	}
	return *h.carrier, true
}

// currentCarrier is openCarrier without making anything: the device is nameless before it is made.
func (h *Host) currentCarrier() (device, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.carrier == nil {
		return device{carrier: true}, !h.plain
	}
	return *h.carrier, true
}

// lostCarrier forgets a carrier that is no longer there, as somebody has deleted it.
func (h *Host) lostCarrier(d device) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.carrier != nil && h.carrier.index == d.index {
		if err := h.closeCarrierLocked(); err != nil {
			h.log.Debug("cannot close a carrier that was deleted", "err", err)
		}
	}
}

func (h *Host) closeCarrierLocked() error {
	opened := h.opened
	h.carrier, h.opened = nil, nil
	if opened == nil {
		return nil
	}
	return opened.Close()
}

// post begins to look after an address on an interface, where all addresses share a sentry.
func (h *Host) post(d device, p *post) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.sentries[d.index]
	if s != nil && !bytes.Equal(s.dev.mac, d.mac) {
		// Its link address has changed. Posts that are on the old one move when their managers look
		// again.
		delete(h.sentries, d.index)
		s = nil
	}
	if s == nil {
		var err error
		if s, err = newSentry(h.net, h.log, d, &h.known); err != nil {
			return err
		}
	}
	if err := s.add(p); err != nil {
		if s.idle() {
			s.close()
		}
		return err
	}
	h.sentries[d.index] = s
	return nil
}

// leave ends a post, and its sentry with the last one.
func (h *Host) leave(p *post) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := p.sentry
	s.remove(p)
	if s.idle() {
		if h.sentries[s.dev.index] == s {
			delete(h.sentries, s.dev.index)
		}
		s.close()
	}
}
