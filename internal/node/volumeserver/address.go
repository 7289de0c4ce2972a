package volumeserver

import (
	"context"
	"net/netip"
	"time"

	"holdfast/internal/base/clock"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
)

// leaderAddress is an address of the volume that follows the leader. Each is taken and given up for
// itself: one that this node cannot have does not keep clients from the others.
type leaderAddress struct {
	s        *Server
	at       config.Mount
	lifetime config.Duration
	// manager holds the address; it is nil if there can be none, which problem explains.
	manager *address.Manager
	problem string
	lost    clock.Lasting // the address is not here although it should be
	// stopWaiting ends the wait for the listener.
	stopWaiting context.CancelFunc
}

// newLeaderAddress makes ready what holds an address, and takes away what an earlier process may
// have left of it.
func newLeaderAddress(s *Server, at config.Mount, spec *config.VolumeSpec) *leaderAddress {
	e := &leaderAddress{s: s, at: at, lifetime: spec.Address.Lifetime}
	m, err := address.New(address.Config{
		Host: s.network, Prefix: at.Prefix, Device: at.Device, Lifetime: time.Duration(e.lifetime),
		MayHold: func() bool { return s.replica.Serving() }, Peers: s.host.PeerAddresses, Logger: s.log,
		// Which of the volume's addresses a client is connected to is not known. To those of others
		// it answers that there is no connection, and nothing comes of that.
		Clients: func() (uint16, []netip.AddrPort) { return at.Addr.Port(), s.volume.Clients() },
	})
	if err != nil {
		e.problem = err.Error()
	} else {
		e.manager = m
		err = m.Release()
	}
	if err != nil {
		// It may be mended while the node runs, and other nodes may do better.
		s.log.Error("this node cannot hold an address of the volume", "address", at.Prefix, "err", err)
	}
	return e
}

// is reports whether the address stays as it is with this configuration.
func (a *leaderAddress) is(at config.Mount, spec *config.VolumeSpec) bool {
	return a.at == at && a.lifetime == spec.Address.Lifetime
}

// open brings the address here, and wakes the clients that were connected to it at the last leader.
// What goes wrong is logged, and tried again as long as this node leads. bound is closed when the
// listener is open: until then another program has the port, which would get the volume's clients,
// who would wait for it, or believe what it says.
func (a *leaderAddress) open(ctx context.Context, bound <-chan struct{}) {
	if a.manager == nil {
		return
	}
	select {
	case <-bound:
		_ = a.manager.Acquire(ctx)
		return
	default:
	}
	a.endWaiting()
	waiting, stop := context.WithCancel(ctx)
	a.stopWaiting = stop
	a.s.work.Go(func() {
		select {
		case <-bound:
		case <-waiting.Done():
			return
		}
		a.s.turn.Lock()
		defer a.s.turn.Unlock()
		if waiting.Err() == nil {
			_ = a.manager.Acquire(ctx)
		}
	})
}

func (a *leaderAddress) endWaiting() {
	if a.stopWaiting != nil {
		a.stopWaiting()
		a.stopWaiting = nil
	}
}

// probe asks who has the address.
func (a *leaderAddress) probe() {
	if a.manager != nil {
		a.manager.Probe()
	}
}

// shut gives the address up.
func (a *leaderAddress) shut() {
	a.endWaiting()
	if a.manager == nil {
		return
	}
	if err := a.manager.Release(); err != nil {
		a.s.log.Error("the address could not be removed; the kernel does when its lifetime ends", "address", a.at.Prefix, "err", err)
	}
}

// close gives the address up for good.
func (a *leaderAddress) close() error {
	a.endWaiting()
	if a.manager == nil {
		return nil
	}
	return a.manager.Close()
}

// trouble is why clients do not reach this node by the address although it leads, "" if they do.
// Anybody may ask.
func (a *leaderAddress) trouble() string {
	if a.manager == nil {
		return a.problem
	}
	switch now := a.manager.Describe(); {
	case now.Err != nil:
		return now.Err.Error()
	case !now.Held && a.s.IsServing():
		return "it is about to be taken"
	}
	return a.s.monitor.Lacks(a.at)
}

// rival is the link address of a machine that has the address too while it is here, "" without.
// Anybody may ask.
func (a *leaderAddress) rival() string {
	if a.manager == nil {
		return ""
	}
	now := a.manager.Describe()
	if !now.Held || now.Conflict == nil {
		return ""
	}
	return now.Conflict.MAC.String()
}
