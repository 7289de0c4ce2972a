package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
	"holdfast/internal/network/forward"
	"holdfast/internal/server/backing"
	"holdfast/internal/server/monitor"
	"holdfast/internal/wire/rpc"
)

// listenRetry is the delay between attempts to listen on an address that another process still
// holds.
const listenRetry = 5 * time.Millisecond

// listeners manages the entry points for a volume's clients on this node: the addresses that follow
// the leader, their listeners, and the node port, which forwards to the leader. Its methods are
// serialized by leadership, except for the status methods.
type listeners struct {
	environment
	replica         *Member
	isServing       func() bool
	target          func() forward.Target
	clientsToTickle func() []netip.AddrPort
	server          *rpc.Server
	network         *address.Host
	monitor         *monitor.Monitor
	// serialize is leadership.serialize.
	serialize func(f func())

	// floating lists the floating addresses, starting with the volume's first address. It is empty
	// if the address kind is config.AddressListen. The list is replaced as a whole under mu, so
	// that the status can read it.
	floating []*leaderAddress
	mu       sync.Mutex
	// ports holds the listeners by listen address. The listener for a floating address opens before
	// the address is acquired, so that a client that follows the address is never refused. It stays
	// open, and no connection is closed, until the address is gone and a reconnecting client can no
	// longer be refused. With config.AddressListen, only the leader has listeners.
	ports        map[netip.AddrPort]*listener
	stopNodePort context.CancelFunc
	accepting    sync.WaitGroup
	// openCount counts the listeners that are open.
	openCount atomic.Int32
	// closed is set by close. A replica can fail at any moment, even before its server has started,
	// and nothing would release what was prepared or opened afterward.
	closed bool
}

// listener accepts clients at one address.
type listener struct {
	stop  context.CancelFunc
	bound chan struct{} // closed when the listener first opens
}

// prepare creates the holders for the addresses of spec, and removes any leftovers of them from an
// earlier process. Unchanged addresses are left alone.
func (l *listeners) prepare(spec *config.VolumeSpec) {
	if l.closed {
		return
	}

	var next []*leaderAddress
	for _, mount := range spec.FloatingMounts() {
		unchanged := func(addr *leaderAddress) bool { return addr.matches(mount, spec) }
		if i := slices.IndexFunc(l.floating, unchanged); i >= 0 {
			next = append(next, l.floating[i])
		} else {
			next = append(next, newLeaderAddress(l, mount, spec))
		}
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.floating = next
}

// all returns the moving addresses. It is safe for concurrent use.
func (l *listeners) all() []*leaderAddress {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.floating
}

// start opens the listeners that stay open whether or not this node is the leader.
func (l *listeners) start() {
	if l.closed {
		return
	}

	spec := l.spec.Load()
	// The listeners outlive the server's context, because close must release the addresses first.
	l.listenFor(context.WithoutCancel(l.ctx), spec.FloatingMounts())
	l.openNodePort(spec)
}

// listenFor opens the missing listeners for the given addresses, and keeps them open until ctx is
// done.
func (l *listeners) listenFor(ctx context.Context, mounts []config.Mount) {
	for _, mount := range mounts {
		if l.ports[mount.Listen] != nil {
			continue
		}

		listening, stop := context.WithCancel(ctx)
		port := &listener{stop: stop, bound: make(chan struct{})}
		l.ports[mount.Listen] = port

		bound := sync.OnceFunc(func() { close(port.bound) })
		l.accepting.Go(func() { l.listen(listening, mount.Listen.String(), bound) })
	}
}

// stopListening closes all listeners except the listeners for the given addresses.
func (l *listeners) stopListening(keep []config.Mount) {
	for addr, port := range l.ports {
		if !slices.ContainsFunc(keep, func(m config.Mount) bool { return m.Listen == addr }) {
			port.stop()
			delete(l.ports, addr)
		}
	}
}

// openNodePort serves the volume at this node's own address.
func (l *listeners) openNodePort(spec *config.VolumeSpec) {
	if spec.NodePort == 0 {
		return
	}

	ctx, cancel := context.WithCancel(l.ctx)
	l.stopNodePort = cancel
	proxy := forward.ProxyConfig{Volume: uint64(l.number), Target: l.target, Serve: l.server.ServeConn, Log: l.log}
	l.accepting.Go(func() { l.host.ServeNodePort(ctx, spec.NodePort, proxy) })
}

// ServeConn serves a client connection that was accepted elsewhere, until ctx is done or the
// connection closes.
func (s *Server) ServeConn(ctx context.Context, nc net.Conn) { s.conns.server.ServeConn(ctx, nc) }

// open admits clients once this node leads. ctx is done when it loses leadership. open is called
// again after an interruption of the lease. ctx is nil if this node does not lead, and nothing is
// opened then.
func (l *listeners) open(ctx context.Context) {
	if ctx == nil {
		return // this node does not lead
	}
	if len(l.floating) == 0 {
		// With fixed addresses, only the leader listens.
		l.listenFor(ctx, l.spec.Load().Mounts())
		return
	}

	// Acquire the addresses concurrently, because each may have to wait for the neighbors.
	var acquiring sync.WaitGroup
	for _, addr := range l.floating {
		acquiring.Go(func() { addr.open(ctx, l.ports[addr.mount.Listen].bound) })
	}
	acquiring.Wait()
}

// probe checks which machine has the addresses, so that the results are ready if this node is about
// to acquire them.
func (l *listeners) probe() {
	if l.closed {
		return
	}

	for _, addr := range l.floating {
		addr.probe()
	}
}

// release releases the addresses. The caller must close the connections afterward.
func (l *listeners) release() {
	if len(l.floating) == 0 {
		// With fixed addresses, only the leader listens.
		l.stopListening(nil /* keep */)
	}
	for _, addr := range l.floating {
		addr.release()
	}
}

// addresses returns the status of each of the volume's floating addresses, including any reason why
// clients cannot reach this leader there. It returns none with config.AddressListen. It is safe for
// concurrent use.
func (l *listeners) addresses() []api.AddressStatus {
	var all []api.AddressStatus
	for _, addr := range l.all() {
		problem := addr.trouble()
		goneFor := addr.lost.Observe(problem != "")
		all = append(all, api.AddressStatus{
			Address: addr.mount.Addr.String(),
			Problem: problem,
			GoneFor: goneFor,
			Rival:   addr.rival(),
		})
	}
	return all
}

// contested reports whether another machine also has the first address. It is safe for concurrent
// use.
func (l *listeners) contested() bool {
	all := l.all()
	return len(all) > 0 && all[0].rival() != ""
}

// watch samples for each floating address whether clients cannot reach it although this node leads,
// so that the status can say how long that has lasted. It must be called regularly.
func (l *listeners) watch(leads bool) {
	for _, addr := range l.all() {
		addr.lost.Observe(leads && addr.trouble() != "")
	}
}

// change applies a configuration change. Clients of unchanged addresses are not affected. leading
// is the context of this node's leadership, or nil if it does not lead.
func (l *listeners) change(leading context.Context, old, spec *config.VolumeSpec) {
	if l.closed {
		return
	}

	if old.NodePort != spec.NodePort {
		if l.stopNodePort != nil {
			l.stopNodePort()
			l.stopNodePort = nil
		}
		l.openNodePort(spec)
	}

	if old.Address.Equal(&spec.Address) && old.Listen == spec.Listen {
		return
	}

	l.log.Info("the volume's addresses have changed", "were", old.MountAddrs(), "are", spec.MountAddrs())
	l.host.Changed() // the node's port mapper must follow, or NFSv3 clients cannot mount there
	l.leave(old, spec)
	l.monitor.NoteBindResult(nil) // recheck whether the port can be bound
	l.prepare(spec)
	l.listenFor(context.WithoutCancel(l.ctx), spec.FloatingMounts())
	l.open(leading)
}

// leave releases the addresses that are in the old configuration but are removed or changed in the
// new one. It also resets the connections to the removed addresses, and closes their listeners.
func (l *listeners) leave(old, spec *config.VolumeSpec) {
	for _, addr := range l.floating {
		unchanged := func(m config.Mount) bool { return addr.matches(m, spec) }
		if slices.ContainsFunc(spec.FloatingMounts(), unchanged) {
			continue
		}
		if err := addr.close(); err != nil {
			l.log.Warn("failed to release a former address", "address", addr.mount.Prefix, "err", err)
		}
	}

	var kept, removed []config.Mount
	for _, mount := range old.Mounts() {
		if slices.Contains(spec.Mounts(), mount) {
			kept = append(kept, mount)
		} else {
			removed = append(removed, mount)
		}
	}

	for _, conn := range l.server.Conns() {
		connectedTo := func(m config.Mount) bool { return m.Addr == conn.LocalAddr() }
		if slices.ContainsFunc(removed, connectedTo) {
			conn.Reset()
		}
	}

	l.stopListening(kept)
}

// close releases the addresses and closes all listeners, permanently. To wait for the connections'
// goroutines, wait on accepting.
func (l *listeners) close() error {
	l.closed = true

	var errs []error
	for _, addr := range l.floating {
		errs = append(errs, addr.close())
	}

	l.stopListening(nil /* keep */)
	if l.stopNodePort != nil {
		l.stopNodePort()
	}

	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("release the address: %w", err)
	}
	return nil
}

// listen serves clients until ctx is done, and calls bound once it is listening. The previous
// leader's process may hold the port for a moment longer.
func (l *listeners) listen(ctx context.Context, addr string, bound func()) {
	options := net.ListenConfig{Control: address.ReuseAddr, KeepAlive: -1} // rpc.Tune sets the keepalive
	complained := false
	for ctx.Err() == nil {
		socket, err := platform.From(ctx).Listen(ctx, "tcp", addr, options)
		if ctx.Err() == nil {
			l.monitor.NoteBindResult(err)
		}
		if err == nil {
			address.ProtectNewConns(socket)
			bound()
			l.openCount.Add(1)
			err = l.server.Serve(ctx, socket)
			l.openCount.Add(-1)
		}

		if err != nil && ctx.Err() == nil && !complained {
			complained = true
			l.log.Warn("cannot listen yet; retrying", "address", addr, "err", err)
		}
		wait.Pause(ctx, listenRetry)
	}
}

// ListensAt reports whether the volume listens at the given address on this node, or is configured
// to. In the second case the volume itself reports any failure to listen.
func (s *Server) ListensAt(at netip.AddrPort) bool {
	return slices.Contains(s.spec.Load().MountAddrs(), at) && !s.monitor.PortUnavailable()
}

// foreignAddrFaults reports the addresses at which this leader listens although its machine does
// not have them. The listener cannot detect this, because it is allowed to bind to any address.
func (l *listeners) foreignAddrFaults(spec *config.VolumeSpec) []api.Fault {
	foreign := monitor.ForeignAddrs(l.ctx, spec)

	// Without any of its addresses, the volume serves no client at all.
	if len(foreign) == len(spec.MountAddrs()) {
		if !backing.Of(spec).SuppliesAddress() {
			return nil // the monitor reports that
		}
		detail := "node " + l.node.Name + " does not have the address " + foreign[0].Addr().String()
		return []api.Fault{l.fault(api.FaultCannotServe, detail)}
	}

	var faults []api.Fault
	for _, addr := range foreign {
		faults = append(faults, api.Fault{
			Kind:    api.FaultShutOut,
			Node:    l.node.Name,
			Setting: addr.String(),
			Detail:  "the machine does not have that address",
		})
	}
	return faults
}
