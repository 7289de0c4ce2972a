package address

import (
	"fmt"
	"net"
	"net/netip"
	"time"

	"holdfast/internal/base/wait"
)

const (
	// probeWait is how long this node waits for a neighbor to claim the address before taking it.
	// On a wired network a reply takes less than a millisecond; the rest allows for busy machines.
	// A machine that replies later is still detected while the address is held.
	probeWait = 20 * time.Millisecond
	// probeTTL is how long the replies to a probe remain valid.
	probeTTL = time.Second
	// checkWait is how long Check waits for replies. It can be long because it does not delay a
	// takeover.
	checkWait = 500 * time.Millisecond
	// watchEvery is how often the holder probes for another machine that is using the address. Such
	// a machine may never announce the address and only answer queries for it. Without probes, some
	// clients would reach that machine and the holder would never notice.
	watchEvery = time.Second
	// defendEvery is the minimum interval between defensive announcements. RFC 5227 section 2.4
	// requires 10 s, so that two hosts that never yield do not flood the network. This interval is
	// deliberately shorter: two frames for each conflicting reply are not a flood, and they bring
	// misdirected clients back immediately.
	defendEvery = watchEvery / 2
	// conflictExpiry is how long a foreign host must be silent before it counts as gone. A host
	// that is still present answers the holder's probes.
	conflictExpiry = 3 * watchEvery
)

// Conflict describes a machine outside the cluster that also has the address.
type Conflict struct {
	// MAC is the machine's MAC address.
	MAC net.HardwareAddr
	// Since and Last are the times at which the machine was first and last seen.
	Since, Last time.Time
}

// ConflictError reports that an address was not taken because a machine outside the cluster is
// using it.
type ConflictError struct {
	Address netip.Addr
	Device  string           // the interface on which the machine was seen
	MAC     net.HardwareAddr // the machine's MAC address
}

// Error identifies the other machine and suggests a remedy.
func (e *ConflictError) Error() string {
	return fmt.Sprintf("%s is in use by another machine (interface %s, MAC address %s) that is not a node of this cluster: "+
		"remove the address from that machine, or give the volume a different address", e.Address, e.Device, e.MAC)
}

// recordConflict records that a foreign host has the address.
func (m *Manager) recordConflict(mac macAddr) {
	m.conflictMu.Lock()
	defer m.conflictMu.Unlock()
	now := time.Now()
	if m.conflict != nil && string(m.conflict.MAC) == string(mac[:]) {
		m.conflict.Last = now
		return
	}
	m.conflict = &Conflict{MAC: mac[:], Since: now, Last: now}
}

// currentConflict returns a copy of the conflict, or nil.
func (m *Manager) currentConflict() *Conflict {
	m.conflictMu.Lock()
	defer m.conflictMu.Unlock()
	if m.conflict == nil {
		return nil
	}
	c := *m.conflict
	return &c
}

func (m *Manager) clearConflict() {
	m.conflictMu.Lock()
	defer m.conflictMu.Unlock()
	m.conflict = nil
}

// defense handles other machines' claims to a held address. It belongs to one maintainer.
type defense struct {
	m *Manager
	h *hold
	// timer triggers the next step. If there is a suspect, it is checked once the nodes have had
	// time to identify themselves. Otherwise the address is probed again.
	timer       *time.Timer
	suspect     *macAddr
	announcedAt time.Time // time of the last defensive announcement
}

// onClaim handles another machine's claim to the address.
func (d *defense) onClaim(mac macAddr) {
	c := d.m.currentConflict()
	switch {
	case d.m.host.nodeMACs.has(mac):
		d.reassert() // a cluster node; its kernel may keep the address slightly longer than its daemon does
	case c != nil && string(c.MAC) == string(mac[:]):
		d.m.recordConflict(mac)
		d.reassert()
	case d.suspect == nil:
		d.suspect = &mac
		d.m.registration.askPeers(0)
		d.timer.Reset(probeWait)
	}
}

// onTimer is called when the timer fires.
func (d *defense) onTimer() {
	d.timer.Reset(wait.UntilBeat(watchEvery))
	if d.suspect != nil {
		d.checkSuspect(*d.suspect)
		d.suspect = nil
		return
	}
	if c := d.m.currentConflict(); c != nil && time.Since(c.Last) >= conflictExpiry {
		d.m.cfg.Logger.Info("the other machine no longer uses the address", "address", d.m.cfg.Prefix, "mac", c.MAC.String())
		d.m.clearConflict()
	}
	if _, up, _ := d.h.state(); up && d.m.registration != nil {
		d.m.registration.watch()
	}
}

// checkSuspect decides whether a suspect is a foreign host, after the nodes have been asked for
// their MAC addresses.
func (d *defense) checkSuspect(mac macAddr) {
	if !d.m.host.nodeMACs.has(mac) {
		first := d.m.currentConflict() == nil
		d.m.recordConflict(mac)
		if first {
			d.m.cfg.Logger.Error("a machine outside this cluster is also using the address; some clients may reach that machine instead of this volume",
				"address", d.m.cfg.Prefix, "mac", mac, "device", d.h.where().announce.name)
		}
	}
	d.reassert()
}

// reassert announces the address, unless it was announced within the last defendEvery or this node
// may no longer hold it.
func (d *defense) reassert() {
	if (!d.announcedAt.IsZero() && time.Since(d.announcedAt) < defendEvery) || !d.m.cfg.MayHold() {
		return
	}
	d.announcedAt = time.Now()
	if err := d.m.announce(d.h.where().announce); err != nil {
		d.m.cfg.Logger.Warn("cannot announce the address", "address", d.m.cfg.Prefix, "err", err)
	}
}
