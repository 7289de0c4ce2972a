package address

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
)

// Description is the state of an address at this node.
type Description struct {
	Address netip.Prefix
	// Device is the interface whose neighbours reach the address, and MAC its link address, nil
	// where there are none.
	Device string
	MAC    net.HardwareAddr
	// Carrier is the interface that has, or would have, the address: Device, or one that is made
	// for it and goes with the process; it is empty before it is made.
	Carrier string
	// Vanishes tells that the address goes with the process in the instant in which it dies. Where
	// it does not, the kernel keeps it for its lifetime, and clients that connect meanwhile are
	// refused, and wait.
	Vanishes bool
	// Held tells whether this node keeps the address up.
	Held bool
	// Conflict is a machine outside the cluster that has the address too; nil if none was seen.
	Conflict *Conflict
	// Err tells why the address is not here although it was asked for, or why this machine cannot
	// have it; nil if neither.
	Err error
}

// Describe tells where the address is or would be, and what is wrong with it.
func (m *Manager) Describe() Description {
	m.mu.Lock()
	h := m.hold
	m.mu.Unlock()
	var p place
	var held bool
	var err error
	if h != nil {
		p, held, err = h.state()
	}
	if errors.Is(err, errMayNot) {
		err = nil
	}
	if !held {
		would, findErr := m.would()
		if p = would; err == nil && findErr != nil {
			err = fmt.Errorf("take over %s: %w", m.cfg.Prefix, findErr)
		}
	}
	return Description{
		Address: m.cfg.Prefix, Device: p.announce.name, MAC: p.announce.mac, Carrier: p.carrier.name, Vanishes: p.carrier.carrier, Held: held,
		Conflict: m.currentConflict(), Err: err,
	}
}

// Check is Describe after it asked the neighbours, for half a second, whether a machine outside the
// cluster has the address. It takes nothing, and may be called by any node at any time.
func (m *Manager) Check(ctx context.Context) (Description, error) {
	d := m.Describe()
	if d.Err != nil || d.Held || m.cfg.Peers == nil {
		return d, nil // the holder watches all the time
	}
	p, err := m.would()
	if err != nil || len(p.announce.mac) == 0 {
		return d, err
	}
	// One of its own: the node may take the address meanwhile.
	own := newPost(m.cfg.Prefix.Addr(), m.cfg.Peers, false)
	if err := m.host.post(p.announce, own); err != nil {
		return d, err
	}
	defer m.host.leave(own)
	own.begin()
	mac, found, err := own.stranger(ctx, checkWait)
	if found {
		d.Conflict = &Conflict{MAC: mac[:], Since: own.began, Last: own.began}
	}
	return d, err
}
