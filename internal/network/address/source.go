package address

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// A program that connects to an address of its own machine normally uses that address as the
// source. Such a connection is stranded when the address moves away: it can send nothing, and no
// tickle reaches it. An address on a carrier therefore gets a local route that names the machine's
// own address as the source. A mount on the holder is then a client like any other, which the next
// holder tickles, and it has the same address wherever the volume is served.
//
// The kernel answers for an address for as long as it has a local route, so the route must not
// outlive the address. If the process dies, the route goes with the carrier. If the process hangs,
// an IPv6 route expires. An IPv4 route cannot expire, but Linux removes a device's routes with its
// last address. For that reason, only addresses with the same lifetime share a carrier. If only
// one address's maintainer hangs, for example in a write to a stalled log, routeExpiry removes the
// route.

// routeExpiry removes IPv4 local routes that have not been renewed in time. The zero value is ready
// for use.
type routeExpiry struct {
	mu     sync.Mutex
	timers map[carriedAddress]*time.Timer
}

// carriedAddress identifies a local route.
type carriedAddress struct {
	carrierIndex int
	ip           netip.Addr
}

// schedule has a route removed after lifetime, and no longer at the time that was scheduled before.
func (e *routeExpiry) schedule(carrier device, ip netip.Addr, lifetime time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()

	key := carriedAddress{carrierIndex: carrier.index, ip: ip}
	if earlier := e.timers[key]; earlier != nil {
		earlier.Stop()
	}
	if e.timers == nil {
		e.timers = map[carriedAddress]*time.Timer{}
	}

	var timer *time.Timer
	timer = time.AfterFunc(lifetime, func() {
		e.mu.Lock()
		defer e.mu.Unlock()

		if e.timers[key] != timer {
			return // a renewal came first
		}
		delete(e.timers, key)
		_ = removeLocalRoute(carrier, ip, routeOrigin) // the log may be what hangs
	})
	e.timers[key] = timer
}

// stop cancels all removals.
func (e *routeExpiry) stop() {
	e.mu.Lock()
	defer e.mu.Unlock()

	for _, timer := range e.timers {
		timer.Stop()
	}
	clear(e.timers)
}

// ownSource returns the address from which this machine reaches the floating address while another
// machine holds it. The result is invalid if the interface has no such address.
func (l *iface) ownSource(floating netip.Prefix) netip.Addr {
	var routed netip.Addr
	for _, own := range l.networks {
		ip := own.Addr()
		if ip == floating.Addr() || ip.Is4() != floating.Addr().Is4() || !ip.IsGlobalUnicast() {
			continue
		}
		if ip.Is6() && slices.Contains(l.deprecated, ip) {
			continue // such as another program's floating address (RFC 6724 section 5)
		}
		if own.Contains(floating.Addr()) {
			return ip
		}
		if !routed.IsValid() {
			routed = ip
		}
	}
	return routed
}

// ownSource is like the method of iface, for the interface that faces the neighbors.
func (m *Manager) ownSource(facing device) netip.Addr {
	links, _, _ := m.host.monitor.view() // without a list, there is no source
	for i := range links {
		if links[i].index == facing.index {
			return links[i].ownSource(m.cfg.Prefix)
		}
	}
	return netip.Addr{}
}

// addCarried adds or renews an address on a carrier, together with its local route.
func (k *kernel) addCarried(carrier device, prefix netip.Prefix, source netip.Addr, lifetime time.Duration) error {
	ip := prefix.Addr()
	if ip.Is4() {
		k.localRoutes.schedule(carrier, ip, lifetime)

		// Of two equal routes, the earlier one counts. Adding ours first also leaves no moment in
		// which a connection could get the wrong source.
		if err := setLocalRoute(carrier, ip, source, lifetime); err != nil {
			return err
		}
		if err := k.add(carrier, prefix, lifetime); err != nil {
			return errors.Join(err, removeLocalRoute(carrier, ip, routeOrigin))
		}
		return nil
	}

	// For IPv6, the kernel's route always wins, so it has to go.
	if err := k.add(carrier, prefix, lifetime); err != nil {
		return err
	}
	if err := setLocalRoute(carrier, ip, source, lifetime); err != nil {
		return err
	}
	return removeLocalRoute(carrier, ip, unix.RTPROT_KERNEL)
}

// setLocalRoute adds or renews the local route of an address.
func setLocalRoute(carrier device, ip, source netip.Addr, lifetime time.Duration) error {
	msg, attrs := localRoute(carrier, ip, routeOrigin)
	if ip.Is6() {
		attrs = append(attrs, uint32Attr(rtaExpires, int(lifetime/time.Second)))
	}
	if source.IsValid() {
		attrs = append(attrs, nl.NewRtAttr(unix.RTA_PREFSRC, source.AsSlice()))
	}

	err := netlinkRequest(unix.RTM_NEWROUTE, unix.NLM_F_CREATE|unix.NLM_F_REPLACE, msg, attrs...)
	if errors.Is(err, unix.EINVAL) && source.IsValid() {
		// The source has just been removed, or is still tentative. Remote clients need the route
		// regardless.
		return setLocalRoute(carrier, ip, netip.Addr{}, lifetime)
	}
	if err != nil {
		return fmt.Errorf("add the local route of %s to %s: %w", ip, carrier.name, err)
	}
	return nil
}

// removeLocalRoute removes the local route with the given origin. A missing route is not an error.
func removeLocalRoute(carrier device, ip netip.Addr, origin uint8) error {
	msg, attrs := localRoute(carrier, ip, origin)
	err := netlinkRequest(unix.RTM_DELROUTE, 0 /* flags */, msg, attrs...)
	if err != nil && !errors.Is(err, unix.ESRCH) && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("remove the local route of %s from %s: %w", ip, carrier.name, err)
	}
	return nil
}

// localRoute returns the parts of a request that identify a local route (rtnetlink(7)).
func localRoute(carrier device, ip netip.Addr, origin uint8) (*nl.RtMsg, []*nl.RtAttr) {
	msg := &nl.RtMsg{RtMsg: unix.RtMsg{
		Family:   unix.AF_INET,
		Dst_len:  uint8(ip.BitLen()),
		Table:    unix.RT_TABLE_LOCAL,
		Protocol: origin,
		Scope:    unix.RT_SCOPE_HOST,
		Type:     unix.RTN_LOCAL,
	}}
	if ip.Is6() {
		msg.Family = unix.AF_INET6
	}
	return msg, []*nl.RtAttr{nl.NewRtAttr(unix.RTA_DST, ip.AsSlice()), uint32Attr(unix.RTA_OIF, carrier.index)}
}
