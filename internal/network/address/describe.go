package address

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
)

// Description is the state of an address on this node.
type Description struct {
	Address netip.Prefix
	// Device is the interface through which neighbors reach the address. MAC is its MAC address, or
	// nil if it has none.
	Device string
	MAC    net.HardwareAddr
	// Carrier is the interface that has, or would have, the address: either Device or a dedicated
	// device that disappears with the process. It is empty until that device is created.
	Carrier string
	// Held reports whether this node currently holds the address.
	Held bool
	// Conflict describes a machine outside the cluster that also has the address. It is nil if none
	// was seen.
	Conflict *Conflict
	// Err explains why the address is missing although it was requested, or why this machine cannot
	// hold it. It is nil if there is no problem.
	Err error
}

// Describe reports where the address is or would be placed, and any problems with it.
func (m *Manager) Describe() Description {
	m.mu.Lock()
	current := m.hold
	m.mu.Unlock()

	var place placement
	var held bool
	var err error
	if current != nil {
		place, held, err = current.state()
	}
	if errors.Is(err, errMayNotHold) {
		// Waiting for the lease is not a problem with the address.
		err = nil
	}

	if !held {
		planned, findErr := m.plannedPlacement()
		place = planned
		if err == nil && findErr != nil {
			err = fmt.Errorf("take over %s: %w", m.cfg.Prefix, findErr)
		}
	}

	return Description{
		Address:  m.cfg.Prefix,
		Device:   place.facing.name,
		MAC:      place.facing.mac,
		Carrier:  place.carrier.name,
		Held:     held,
		Conflict: m.currentConflict(),
		Err:      err,
	}
}

// Check is like Describe, but first probes for half a second for a machine outside the cluster that
// has the address. It does not take the address, and any node may call it at any time.
func (m *Manager) Check(ctx context.Context) (Description, error) {
	description := m.Describe()
	if description.Err != nil || description.Held || !m.detectsConflicts() {
		return description, nil // the holder probes continuously
	}

	// An interface without a MAC address has no neighbors to probe.
	place, err := m.plannedPlacement()
	if err != nil || len(place.facing.mac) == 0 {
		return description, err
	}

	// Use a separate registration, because the node may take the address in the meantime.
	own := newRegistration(m.cfg.Prefix.Addr(), m.cfg.Peers, false /* silent */)
	if err := m.host.register(place.facing, own); err != nil {
		return description, err
	}
	defer m.host.unregister(own)

	own.startProbe()
	mac, found, err := own.awaitConflict(ctx, checkWait)
	if found {
		description.Conflict = &Conflict{MAC: mac[:], Since: own.probeStarted, Last: own.probeStarted}
	}
	return description, err
}
