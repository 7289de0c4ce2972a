package volumeserver

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"holdfast/internal/base/clock"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
)

// leaderAddress is a volume address that follows the leader. Each address is acquired and released
// independently, so that an address this node cannot hold does not keep clients from the others.
type leaderAddress struct {
	l        *listeners
	at       config.Mount
	kind     string
	lifetime config.Duration
	// holder holds the address. It is nil if it could not be created, and problem then explains
	// why.
	holder  addressHolder
	problem string
	lost    clock.Condition // tracks how long the address has been missing from this node
	// stopWaiting cancels the wait for the listener.
	stopWaiting context.CancelFunc
}

// addressHolder is the part of address.Manager that a leader uses.
type addressHolder interface {
	Acquire(ctx context.Context) error
	Release() error
	Describe() address.Description
	Probe()
	Close() error
}

// newLeaderAddress prepares the holder for an address, and removes any leftover of the address
// from an earlier process.
func newLeaderAddress(l *listeners, at config.Mount, spec *config.VolumeSpec) *leaderAddress {
	e := &leaderAddress{l: l, at: at, kind: spec.Address.Kind, lifetime: spec.Address.Lifetime}
	m, err := address.New(address.Config{
		Host: l.network, Routed: !spec.Address.OnLink(), Prefix: at.Prefix, Device: at.Device, Lifetime: time.Duration(e.lifetime),
		MayHold: func() bool { return l.replica.Serving() }, Peers: l.host.PeerAddresses, Logger: l.log,
		// It is not known which of the volume's addresses each client is connected to, so all
		// clients are tickled. A client that is tickled from the wrong address replies that there
		// is no such connection, which is harmless.
		Clients: func() (uint16, []netip.AddrPort) { return at.Addr.Port(), l.connections() },
	})
	if err != nil {
		e.problem = err.Error()
	} else {
		e.holder = m
		err = m.Release()
	}
	if err != nil {
		// The problem may be fixed while the node is running, and other nodes may not have it.
		l.log.Error("this node cannot hold an address of the volume", "address", at.Prefix, "err", err)
	}
	return e
}

// matches reports whether a matches the given mount and configuration.
func (a *leaderAddress) matches(at config.Mount, spec *config.VolumeSpec) bool {
	return a.at == at && a.kind == spec.Address.Kind && a.lifetime == spec.Address.Lifetime
}

// open acquires the address and wakes the clients that were connected to it on the previous leader.
// Failures are logged and retried for as long as this node leads.
//
// The address is not acquired until bound is closed, which signals that the listener is open.
// Before that, another program has the port and would receive the volume's clients, which would
// then hang or trust its responses.
func (a *leaderAddress) open(ctx context.Context, bound <-chan struct{}) {
	if a.holder == nil {
		return
	}
	select {
	case <-bound:
		_ = a.holder.Acquire(ctx)
		return
	default:
	}
	a.endWaiting()
	waiting, stop := context.WithCancel(ctx)
	a.stopWaiting = stop
	a.l.work.Go(func() {
		select {
		case <-bound:
		case <-waiting.Done():
			return
		}
		a.l.serialize(func() {
			if waiting.Err() == nil {
				_ = a.holder.Acquire(ctx)
			}
		})
	})
}

func (a *leaderAddress) endWaiting() {
	if a.stopWaiting != nil {
		a.stopWaiting()
		a.stopWaiting = nil
	}
}

// probe checks which machine has the address.
func (a *leaderAddress) probe() {
	if a.holder != nil {
		a.holder.Probe()
	}
}

// release releases the address.
func (a *leaderAddress) release() {
	a.endWaiting()
	if a.holder == nil {
		return
	}
	if err := a.holder.Release(); err != nil {
		a.l.log.Error("failed to remove the address; the kernel removes it when its lifetime expires", "address", a.at.Prefix, "err", err)
	}
}

// close releases the address permanently.
func (a *leaderAddress) close() error {
	a.endWaiting()
	if a.holder == nil {
		return nil
	}
	err := a.holder.Close()
	if errors.As(err, new(*address.DeviceError)) {
		return nil // without its interface, the address cannot be here
	}
	return err
}

// trouble explains why clients cannot reach this leader at the address, or returns "" if they can.
// It is safe for concurrent use.
func (a *leaderAddress) trouble() string {
	if a.holder == nil {
		return a.problem
	}
	switch now := a.holder.Describe(); {
	case now.Err != nil:
		return now.Err.Error()
	case !now.Held && a.l.isServing():
		return "it is about to be acquired"
	}
	return a.l.monitor.Unreachable(a.at)
}

// rival returns the link-layer address of another machine that uses the address while this node
// holds it, or "". It is safe for concurrent use.
func (a *leaderAddress) rival() string {
	if a.holder == nil {
		return ""
	}
	now := a.holder.Describe()
	if !now.Held || now.Conflict == nil {
		return ""
	}
	return now.Conflict.MAC.String()
}
