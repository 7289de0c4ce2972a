package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
	"holdfast/internal/network/forward"
	"holdfast/internal/node/monitor"
)

// listenRetry is how soon a listener is tried again whose address another process still holds.
const listenRetry = 5 * time.Millisecond

// listeners is where a volume's clients come in at this node: the addresses that follow the leader,
// the listeners, and the node's own port, which forwards to the leader. Its methods are called
// under Server.turn, close and those for the status excepted.
type listeners struct {
	s *Server

	// moving are the addresses that move, the volume's first one first; none for the kind
	// listen. The list is replaced as a whole, under mu, for the status.
	moving []*leaderAddress
	mu     sync.Mutex
	// ports are the listeners, by where they listen. Those of addresses that move are there before
	// the addresses are, so that a client that follows an address is never refused, and until
	// nobody can be refused any more, as no connection may end before. Those of the kind listen are
	// the leader's.
	ports        map[netip.AddrPort]*listener
	stopNodePort context.CancelFunc
	work         sync.WaitGroup
}

// listener is where clients are accepted.
type listener struct {
	stop  context.CancelFunc
	bound chan struct{} // closed when it is open for the first time
}

func newListeners(s *Server) *listeners {
	return &listeners{s: s, ports: make(map[netip.AddrPort]*listener)}
}

// prepare makes ready what holds the addresses of spec, and takes away what an earlier process may
// have left of them. Addresses that stay are left alone.
func (l *listeners) prepare(spec *config.VolumeSpec) {
	var next []*leaderAddress
	for _, at := range spec.Moving() {
		if i := slices.IndexFunc(l.moving, func(e *leaderAddress) bool { return e.is(at, spec) }); i >= 0 {
			next = append(next, l.moving[i])
		} else {
			next = append(next, newLeaderAddress(l.s, at, spec))
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.moving = next
}

// all returns the addresses that move, to anybody.
func (l *listeners) all() []*leaderAddress {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.moving
}

// start opens what is open whoever leads.
func (l *listeners) start() {
	spec := l.s.spec.Load()
	l.listenFor(context.WithoutCancel(l.s.ctx), spec.Moving())
	l.openNodePort(spec)
}

// listenFor opens the listeners of addresses, those that are not open yet, until ctx ends.
func (l *listeners) listenFor(ctx context.Context, all []config.Mount) {
	for _, m := range all {
		if l.ports[m.Listen] != nil {
			continue
		}
		p := &listener{bound: make(chan struct{})}
		var listening context.Context
		listening, p.stop = context.WithCancel(ctx)
		l.ports[m.Listen] = p
		l.work.Go(func() { l.listen(listening, m.Listen.String(), sync.OnceFunc(func() { close(p.bound) })) })
	}
}

// endListening closes all listeners but those of some addresses.
func (l *listeners) endListening(but []config.Mount) {
	for at, p := range l.ports {
		if !slices.ContainsFunc(but, func(m config.Mount) bool { return m.Listen == at }) {
			p.stop()
			delete(l.ports, at)
		}
	}
}

// openNodePort serves the volume at this node's own address.
func (l *listeners) openNodePort(spec *config.VolumeSpec) {
	if spec.NodePort == 0 {
		return
	}
	s := l.s
	ctx, cancel := context.WithCancel(s.ctx)
	l.stopNodePort = cancel
	proxy := forward.ProxyConfig{Volume: uint64(s.number), Target: s.target, Serve: s.server.ServeConn, Log: s.log}
	l.work.Go(func() { s.host.ServeNodePort(ctx, spec.NodePort, proxy) })
}

// ServeConn serves a client that came in elsewhere, until ctx or the connection ends.
func (s *Server) ServeConn(ctx context.Context, nc net.Conn) { s.server.ServeConn(ctx, nc) }

// open lets clients in: this node leads. ctx ends when it does not any more. It is called again
// after an interruption of the lease.
func (l *listeners) open(ctx context.Context) {
	if ctx == nil {
		return
	}
	if len(l.moving) == 0 {
		l.listenFor(ctx, l.s.spec.Load().Mounts())
		return
	}
	// At once: taking an address may have to wait for the neighbours.
	var all sync.WaitGroup
	for _, e := range l.moving {
		all.Go(func() { e.open(ctx, l.ports[e.at.Listen].bound) })
	}
	all.Wait()
}

// probe asks who has the addresses, so that the answers are there if this node is about to take
// them.
func (l *listeners) probe() {
	for _, e := range l.moving {
		e.probe()
	}
}

// shut gives the addresses up. Connections are the caller's to end, afterwards.
func (l *listeners) shut() {
	if len(l.moving) == 0 {
		l.endListening(nil)
	}
	for _, e := range l.moving {
		e.shut()
	}
}

// addresses are where clients mount the volume, and why they do not reach this node there although
// it leads; none for the kind listen. Anybody may ask.
func (l *listeners) addresses() []api.AddressStatus {
	var all []api.AddressStatus
	for _, e := range l.all() {
		problem := e.trouble()
		all = append(all, api.AddressStatus{Address: e.at.Addr.String(), Problem: problem, Gone: e.lost.Note(problem != ""), Rival: e.rival()})
	}
	return all
}

// contested reports whether another machine has the first address, too. Anybody may ask.
func (l *listeners) contested() bool {
	all := l.all()
	return len(all) > 0 && all[0].rival() != ""
}

// watch takes note of addresses that are not here although this node leads. It is to be called
// regularly.
func (l *listeners) watch(leads bool) {
	for _, e := range l.all() {
		e.lost.Note(leads && e.trouble() != "")
	}
}

// change follows a change of the configuration. Clients of addresses that stay do not notice.
// leading is the context of this node's leadership, nil if it does not lead.
func (l *listeners) change(old, spec *config.VolumeSpec, leading context.Context) {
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
	l.s.log.Info("the volume has other addresses now", "were", old.MountAddrs(), "are", spec.MountAddrs())
	l.leave(old, spec)
	l.s.monitor.Bound(nil) // whether a port can be had is found out again
	l.prepare(spec)
	l.listenFor(context.WithoutCancel(l.s.ctx), spec.Moving())
	l.open(leading)
}

// leave gives up the addresses of old that spec does not have, or has in another way.
func (l *listeners) leave(old, spec *config.VolumeSpec) {
	for _, e := range l.moving {
		if slices.ContainsFunc(spec.Moving(), func(m config.Mount) bool { return e.is(m, spec) }) {
			continue
		}
		if err := e.close(); err != nil {
			l.s.log.Warn("a former address was not given up in order", "address", e.at.Prefix, "err", err)
		}
	}
	left := func(m config.Mount) bool { return !slices.Contains(spec.Mounts(), m) }
	for _, c := range l.s.server.Conns() {
		if slices.ContainsFunc(old.Mounts(), func(m config.Mount) bool { return left(m) && m.Addr == c.LocalAddr() }) {
			c.Reset()
		}
	}
	l.endListening(slices.DeleteFunc(old.Mounts(), left))
}

// close gives the addresses up and ends all listeners. Who waits for their connections' goroutines
// waits for work.
func (l *listeners) close() error {
	var errs []error
	for _, e := range l.moving {
		errs = append(errs, e.close())
	}
	l.endListening(nil)
	if l.stopNodePort != nil {
		l.stopNodePort()
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("give the address up: %w", err)
	}
	return nil
}

// listen serves clients until ctx ends, and calls bound when it can. The last leader's process may
// hold the port for a moment longer.
func (l *listeners) listen(ctx context.Context, addr string, bound func()) {
	s := l.s
	lc := net.ListenConfig{Control: address.ReuseAddr, KeepAlive: -1} // rpc.Tune sees to that
	complained := false
	for ctx.Err() == nil {
		ln, err := lc.Listen(ctx, "tcp", addr)
		if ctx.Err() == nil {
			s.monitor.Bound(err)
		}
		if err == nil {
			bound()
			err = s.server.Serve(ctx, ln)
		}
		if err != nil && ctx.Err() == nil && !complained {
			complained = true
			s.log.Warn("cannot listen yet; trying on", "address", addr, "err", err)
		}
		wait.Pause(ctx, listenRetry)
	}
}

// ListensAt reports whether the volume has a port here, or is to have it and tells about that
// itself.
func (s *Server) ListensAt(at netip.AddrPort) bool {
	return slices.Contains(s.spec.Load().MountAddrs(), at) && !s.monitor.LacksPort()
}

// foreignListeners reports the addresses at which this node, as the leader, listens in vain because
// its machine does not have them. The listener itself cannot tell: it may bind to any address.
func (s *Server) foreignListeners(spec *config.VolumeSpec) []api.Fault {
	foreign := monitor.Foreign(spec)
	if len(foreign) == len(spec.MountAddrs()) {
		if spec.Group == "" {
			return nil // the monitor reports that
		}
		return []api.Fault{s.fault(api.FaultCannotServe, "node "+s.node.Name+" does not have the address "+foreign[0].Addr().String())}
	}
	var faults []api.Fault
	for _, at := range foreign {
		faults = append(faults, api.Fault{Kind: api.FaultShutOut, Node: s.node.Name, Setting: at.String(), Detail: "the machine does not have that address"})
	}
	return faults
}
