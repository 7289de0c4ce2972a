package address

import (
	"fmt"
	"net"
	"net/netip"
	"time"

	"holdfast/internal/base/wait"
)

const (
	// probeWait is how long the neighbours have to say that they have the address, before it is
	// taken. On a wire they need less than a millisecond; the rest is for machines that are busy.
	// Who answers later is found while the address is held.
	probeWait = 20 * time.Millisecond
	// probeFresh is how long the answers to a probe are good for.
	probeFresh = time.Second
	// checkWait is how long Check waits for answers: nobody waits for the address meanwhile.
	checkWait = 500 * time.Millisecond
	// watchEvery is how often the holder asks whether another machine has the address, too. One
	// that was merely given it tells nobody but those who ask, so that otherwise some clients would
	// go there and the holder never hear of it.
	watchEvery = time.Second
	// defendEvery is how often the address is announced at most against others. RFC 5227 section
	// 2.4 wants 10 s, lest two that never give in flood the network. Two frames with each answer
	// are no flood, and clients that believed the other machine are back at once.
	defendEvery = watchEvery / 2
	// conflictOver is how long a stranger is silent before it counts as gone: one that is there
	// answers the holder's questions.
	conflictOver = 3 * watchEvery
)

// Conflict is a machine outside the cluster that has the address too.
type Conflict struct {
	// MAC is its link address.
	MAC net.HardwareAddr
	// Since and Last are when it was seen first and last.
	Since, Last time.Time
}

// ConflictError says that an address was not taken, as a machine outside the cluster has it.
type ConflictError struct {
	Address netip.Addr
	Device  string           // the interface that the machine is behind
	MAC     net.HardwareAddr // the machine's link address
}

// Error says who has the address, and what to do.
func (e *ConflictError) Error() string {
	return fmt.Sprintf("%s is in use by another machine, whose link address on %s is %s and which is no node of this cluster: "+
		"take the address away from that machine, or give the volume another one", e.Address, e.Device, e.MAC)
}

// sighted notes that a stranger has the address.
func (m *Manager) sighted(mac macAddr) {
	m.seen.Lock()
	defer m.seen.Unlock()
	now := time.Now()
	if m.conflict != nil && string(m.conflict.MAC) == string(mac[:]) {
		m.conflict.Last = now
		return
	}
	m.conflict = &Conflict{MAC: mac[:], Since: now, Last: now}
}

// currentConflict returns a copy of the conflict, or nil.
func (m *Manager) currentConflict() *Conflict {
	m.seen.Lock()
	defer m.seen.Unlock()
	if m.conflict == nil {
		return nil
	}
	c := *m.conflict
	return &c
}

func (m *Manager) noConflict() {
	m.seen.Lock()
	defer m.seen.Unlock()
	m.conflict = nil
}

// defence is what the holder of an address does about others who say that they have it. It belongs
// to one keeper.
type defence struct {
	m *Manager
	h *hold
	// timer is when to look again: at the suspect, after the nodes had time to say whether it is
	// one of them; else who has the address.
	timer     *time.Timer
	suspect   *macAddr
	announced time.Time // the last time on this account
}

// claimed is told of another machine that says that it has the address.
func (d *defence) claimed(mac macAddr) {
	c := d.m.currentConflict()
	switch {
	case d.m.host.known.has(mac):
		d.reassert() // a node whose kernel has the address for a moment longer than its daemon
	case c != nil && string(c.MAC) == string(mac[:]):
		d.m.sighted(mac)
		d.reassert()
	case d.suspect == nil:
		d.suspect = &mac
		d.m.post.askPeers(0)
		d.timer.Reset(probeWait)
	}
}

// look is called when the timer has fired.
func (d *defence) look() {
	d.timer.Reset(wait.UntilBeat(watchEvery))
	if d.suspect != nil {
		d.judge(*d.suspect)
		d.suspect = nil
		return
	}
	if c := d.m.currentConflict(); c != nil && time.Since(c.Last) >= conflictOver {
		d.m.cfg.Logger.Info("the other machine no longer uses the address", "address", d.m.cfg.Prefix, "mac", c.MAC.String())
		d.m.noConflict()
	}
	if _, up, _ := d.h.state(); up && d.m.post != nil {
		d.m.post.watch()
	}
}

// judge decides on a suspect, after the nodes were asked for their link addresses.
func (d *defence) judge(mac macAddr) {
	if !d.m.host.known.has(mac) {
		first := d.m.currentConflict() == nil
		if d.m.sighted(mac); first {
			d.m.cfg.Logger.Error("another machine uses the address, too, and is no node of this cluster: some clients may reach it instead of this volume",
				"address", d.m.cfg.Prefix, "mac", mac, "device", d.h.where().announce.name)
		}
	}
	d.reassert()
}

// reassert announces the address unless that was done a moment ago.
func (d *defence) reassert() {
	if !d.announced.IsZero() && time.Since(d.announced) < defendEvery || !d.m.cfg.MayHold() {
		return
	}
	d.announced = time.Now()
	if err := d.m.announce(d.h.where().announce); err != nil {
		d.m.cfg.Logger.Warn("cannot announce the address", "address", d.m.cfg.Prefix, "err", err)
	}
}
