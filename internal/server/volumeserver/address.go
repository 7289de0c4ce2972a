package volumeserver

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/base/clock"
	"holdfast/internal/base/pace"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
)

// leaderAddress is a volume address that follows the leader. Each address is acquired and released
// independently, so that an address this node cannot hold does not keep clients from the others.
type leaderAddress struct {
	owner    *listeners
	mount    config.Mount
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
func newLeaderAddress(owner *listeners, mount config.Mount, spec *config.VolumeSpec) *leaderAddress {
	addr := &leaderAddress{owner: owner, mount: mount, kind: spec.Address.Kind, lifetime: spec.Address.Lifetime}

	manager, err := address.New(address.Config{
		Host:     owner.network,
		Routed:   !spec.Address.OnLink(),
		Prefix:   mount.Prefix,
		Device:   mount.Device,
		Lifetime: time.Duration(addr.lifetime),
		MayHold:  func() bool { return owner.replica.Serving() },
		Peers:    owner.host.PeerAddresses,
		Logger:   owner.log,
		// It is not known which of the volume's addresses each client is connected to, so all
		// clients are tickled. A client that is tickled from the wrong address replies that there
		// is no such connection, which is harmless.
		Clients:   func() (uint16, []netip.AddrPort) { return mount.Addr.Port(), owner.clientsToTickle() },
		Connected: owner.server.Connected,

		KeepDuringLapse: true,
		Sole:            owner.isSoleServer,
		Pace:            pace.From(owner.ctx),
	})
	if err != nil {
		addr.problem = err.Error()
	} else {
		addr.holder = manager
		err = manager.Release()
	}

	if err != nil {
		// The problem may be fixed while the node is running, and other nodes may not have it.
		owner.log.Error("this node cannot hold an address of the volume", "address", mount.Prefix, "err", err)
	}
	return addr
}

// isSoleServer reports whether no other node can serve the volume, or is being prepared to.
func (l *listeners) isSoleServer() bool {
	vol := l.host.State().VolumeByID(l.number)
	if vol == nil || vol.OnGroup() {
		return false // a failover group's storage moves between nodes
	}
	return slices.Equal(vol.DataMembers(), []uint64{l.node.Number}) && len(l.replica.Voters()) == 1
}

// matches reports whether the address was created for this mount, with the settings of spec.
func (a *leaderAddress) matches(mount config.Mount, spec *config.VolumeSpec) bool {
	return a.mount == mount && a.kind == spec.Address.Kind && a.lifetime == spec.Address.Lifetime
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
		_ = a.holder.Acquire(ctx) // it logs a failure, and keeps trying
		return
	default:
	}

	// The caller is handling a Raft event or a change of the configuration, so the wait goes on in
	// the background.
	a.endWaiting()
	waiting, stop := context.WithCancel(ctx)
	a.stopWaiting = stop
	a.owner.work.Go(func() {
		select {
		case <-bound:
		case <-waiting.Done():
			return
		}

		a.owner.serialize(func() {
			// The address may have been released while this call waited for its turn.
			if waiting.Err() == nil {
				_ = a.holder.Acquire(ctx)
			}
		})
	})
}

// endWaiting cancels the background wait that leaderAddress.open may have started, so that the
// address is not acquired when the listener opens later.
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
		a.owner.log.Error("failed to remove the address; the kernel removes it when its lifetime expires",
			"address", a.mount.Prefix, "err", err)
	}
}

// close releases the address permanently.
func (a *leaderAddress) close() error {
	a.endWaiting()
	if a.holder == nil {
		return nil
	}

	err := a.holder.Close()
	if _, noDevice := errors.AsType[*address.DeviceError](err); noDevice {
		// Without its interface, the address cannot be here.
		return nil
	}
	return err
}

// trouble explains why clients cannot reach this leader at the address, or returns "" if they can.
// It is safe for concurrent use.
func (a *leaderAddress) trouble() string {
	if a.holder == nil {
		return a.problem
	}

	status := a.holder.Describe()
	switch {
	case status.Err != nil:
		return status.Err.Error()
	case !status.Held && a.owner.isServing():
		return "it is about to be acquired"
	}
	return a.owner.monitor.WhyUnreachable(a.mount)
}

// rival returns the link-layer address of another machine that uses the address while this node
// holds it, or "". It is safe for concurrent use.
func (a *leaderAddress) rival() string {
	if a.holder == nil {
		return ""
	}

	status := a.holder.Describe()
	if !status.Held || status.Conflict == nil {
		return ""
	}
	return status.Conflict.MAC.String()
}
