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
	return fmt.Sprintf("%s is in use by another machine (interface %s, MAC address %s) that is not a node of "+
		"this cluster: "+
		"remove the address from that machine, or give the volume a different address", e.Address, e.Device, e.MAC)
}

// recordConflict records that a foreign host, a machine outside the cluster, has the address. Only
// the host that was seen last is remembered.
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
	manager *Manager
	hold    *hold
	// timer triggers the next step. If there is a suspect, it is checked once the nodes have had
	// time to identify themselves. Otherwise the address is probed again.
	timer       *time.Timer
	suspect     *macAddr
	announcedAt time.Time // time of the last defensive announcement
}

// onClaim handles another machine's claim to the address.
func (d *defense) onClaim(mac macAddr) {
	conflict := d.manager.currentConflict()
	switch {
	case d.manager.host.nodeMACs.has(mac):
		// A cluster node's kernel may keep the address slightly longer than its daemon does.
		d.reassert()
	case conflict != nil && string(conflict.MAC) == string(mac[:]):
		// The machine is already known to be a foreign host.
		d.manager.recordConflict(mac)
		d.reassert()
	case d.suspect == nil:
		// The machine may be a node whose MAC address is not known yet. Ask the nodes now, however
		// recently they were asked. onTimer decides once they have had time to reply.
		d.suspect = &mac
		d.manager.registration.askPeers(0 /* within */)
		d.timer.Reset(probeWait)
	}
}

// onTimer checks the suspect, if there is one. Otherwise it expires an old conflict and probes
// again.
func (d *defense) onTimer() {
	d.timer.Reset(wait.UntilBeat(watchEvery))

	if d.suspect != nil {
		d.checkSuspect(*d.suspect)
		d.suspect = nil
		return
	}

	if conflict := d.manager.currentConflict(); conflict != nil && time.Since(conflict.Last) >= conflictExpiry {
		d.manager.cfg.Logger.Info("the other machine no longer uses the address",
			"address", d.manager.cfg.Prefix, "mac", conflict.MAC.String())
		d.manager.clearConflict()
	}

	if _, up, _ := d.hold.state(); up && d.manager.registration != nil {
		d.manager.registration.probeWhileHeld()
	}
}

// checkSuspect decides whether a suspect is a foreign host, after the nodes have been asked for
// their MAC addresses. It announces the address again in either case, because the suspect's claim
// may have misdirected clients.
func (d *defense) checkSuspect(mac macAddr) {
	if !d.manager.host.nodeMACs.has(mac) {
		first := d.manager.currentConflict() == nil
		d.manager.recordConflict(mac)
		if first {
			d.manager.cfg.Logger.Error("a machine outside this cluster is also using the address; "+
				"some clients may reach that machine instead of this volume",
				"address", d.manager.cfg.Prefix, "mac", mac, "device", d.hold.lastPlacement().facing.name)
		}
	}
	d.reassert()
}

// reassert announces the address, unless it was announced within the last defendEvery or this node
// may no longer hold it.
func (d *defense) reassert() {
	announcedRecently := !d.announcedAt.IsZero() && time.Since(d.announcedAt) < defendEvery
	if announcedRecently || !d.manager.cfg.MayHold() {
		return
	}
	d.announcedAt = time.Now()
	if err := d.manager.announce(d.hold.lastPlacement().facing); err != nil {
		d.manager.cfg.Logger.Warn("cannot announce the address", "address", d.manager.cfg.Prefix, "err", err)
	}
}
