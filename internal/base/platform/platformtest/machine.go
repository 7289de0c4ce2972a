package platformtest

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/internal/base/platform"
)

var loopback = []netip.Prefix{netip.MustParsePrefix("127.0.0.1/8"), netip.MustParsePrefix("::1/128")}

// Machine is a machine with one network interface.
type Machine struct {
	net   *Network
	addrs []netip.Prefix
	skew  atomic.Int64

	delay     time.Duration
	off       bool
	booted    time.Time
	processes []*Process
	programs  []string
	floating  map[netip.Addr]claim
	listeners map[netip.AddrPort]*listener
	udp       map[netip.AddrPort]*udpConn
	conns     map[[2]netip.AddrPort]*conn // by local and remote address
	lastPort  uint16
}

// claim is a machine's hold on a floating address.
type claim struct {
	holder       *Process
	since, until time.Time
}

// NewMachine adds a machine with the given addresses, such as 10.0.0.1/24.
func (n *Network) NewMachine(addrs ...string) *Machine {
	defer n.lock()()

	machine := &Machine{
		net:       n,
		floating:  map[netip.Addr]claim{},
		listeners: map[netip.AddrPort]*listener{},
		udp:       map[netip.AddrPort]*udpConn{},
		conns:     map[[2]netip.AddrPort]*conn{},
	}
	for _, a := range addrs {
		machine.addrs = append(machine.addrs, netip.MustParsePrefix(a))
	}

	machine.boot()
	n.machines = append(n.machines, machine)
	return machine
}

// boot gives the machine an uptime of its own, so that monotonic times of two machines differ.
func (m *Machine) boot() {
	uptime := time.Minute + time.Duration(m.net.rand.Int64N(int64(time.Hour)))
	m.booted = time.Now().Add(-uptime)
	m.off = false
}

// Addr returns the machine's first address.
func (m *Machine) Addr() netip.Addr { return m.addrs[0].Addr() }

// has reports whether the machine is on and has an address, whether fixed or floating.
func (m *Machine) has(ip netip.Addr) bool {
	if m.off {
		return false
	}
	if ip.IsLoopback() || time.Now().Before(m.floating[ip].until) {
		return true
	}
	return slices.ContainsFunc(m.addrs, func(p netip.Prefix) bool { return p.Addr() == ip })
}

// PowerOff ends all processes without telling their peers. The machine is silent until Start.
func (m *Machine) PowerOff() {
	defer m.net.lock()()

	m.off = true
	for _, p := range m.processes {
		p.kill()
	}
	for _, c := range m.conns {
		c.end(net.ErrClosed)
	}
}

// SetSkew sets how far the machine's wall clock is ahead.
func (m *Machine) SetSkew(ahead time.Duration) { m.skew.Store(int64(ahead)) }

// Now implements clock.Clock.
func (m *Machine) Now() time.Time { return time.Now().Add(time.Duration(m.skew.Load())) }

// WallNS implements clock.Clock.
func (m *Machine) WallNS() int64 { return m.Now().UnixNano() }

// Random implements clock.Clock.
func (m *Machine) Random() uint64 {
	defer m.net.lock()()
	return m.net.rand.Uint64()
}

// Interfaces implements platform.Platform.
func (m *Machine) Interfaces() ([]net.Interface, error) {
	return []net.Interface{
		{Index: 1, Name: "lo", MTU: 65536, Flags: net.FlagUp | net.FlagLoopback},
		{Index: 2, Name: "eth0", MTU: 1500, Flags: net.FlagUp},
	}, nil
}

// Addrs implements platform.Platform. Floating addresses belong to neither interface.
func (m *Machine) Addrs(iface *net.Interface) ([]netip.Prefix, error) {
	if iface != nil {
		byIndex := [][]netip.Prefix{1: loopback, 2: m.addrs} // see Interfaces
		return slices.Clone(byIndex[iface.Index]), nil
	}

	defer m.net.lock()()
	all := slices.Concat(loopback, m.addrs)
	for ip := range m.floating {
		if m.has(ip) {
			all = append(all, netip.PrefixFrom(ip, ip.BitLen()))
		}
	}
	return all, nil
}

// Install lets the machine's processes run the named programs of the real machine. Virtual time
// stands still while one runs.
func (m *Machine) Install(programs ...string) {
	defer m.net.lock()()
	m.programs = append(m.programs, programs...)
}

// Process is a process on a Machine. It implements platform.Platform and address.Virtual.
type Process struct {
	*Machine
	booted time.Time
	dead   bool
	cpu    cpu
}

// Start starts a process, and first the machine if it is off.
func (m *Machine) Start() *Process {
	defer m.net.lock()()
	if m.off {
		m.boot()
	}

	p := &Process{Machine: m, booted: m.booted}
	m.processes = append(m.processes, p)
	return p
}

// Context returns a context whose work runs in a new process.
func (m *Machine) Context(ctx context.Context) context.Context { return platform.With(ctx, m.Start()) }

// Kill removes the process's floating addresses and then closes its sockets, as Linux does. Its
// goroutines continue, but can no longer reach anything.
func (p *Process) Kill() {
	defer p.net.lock()()
	p.kill()
}

func (p *Process) kill() {
	p.dead = true
	maps.DeleteFunc(p.floating, func(_ netip.Addr, c claim) bool { return c.holder == p })

	// The goroutines must run in order to end.
	p.cpu.pausedUntil = time.Time{}
	p.cpu.quota = 0
	p.schedule()

	for _, l := range p.listeners {
		if l.owner == p {
			_ = l.close()
		}
	}
	for _, u := range p.udp {
		if u.owner == p {
			_ = u.close()
		}
	}
	for _, c := range p.conns {
		if c.owner == p {
			_ = c.close()
		}
	}
}

// MonotonicNS implements clock.Clock.
func (p *Process) MonotonicNS() int64 { return int64(time.Since(p.booted)) }

// Boot implements clock.Clock.
func (p *Process) Boot() string { return p.booted.Format(time.RFC3339Nano) }

// Command implements platform.Platform. It finds only the programs that were given to Install.
func (p *Process) Command(ctx context.Context, name string, args ...string) *exec.Cmd {
	defer p.net.lock()()

	cmd := exec.CommandContext(ctx, name, args...)
	if p.dead || !slices.Contains(p.programs, name) {
		cmd.Err = &exec.Error{Name: name, Err: exec.ErrNotFound}
	}
	return cmd
}

// AddAddress implements address.Virtual.
func (p *Process) AddAddress(ip netip.Addr, lifetime time.Duration) {
	defer p.net.lock()()
	p.whenRunning(func() { p.addAddress(ip, lifetime) })
}

func (p *Process) addAddress(ip netip.Addr, lifetime time.Duration) {
	held := claim{holder: p, since: time.Now(), until: time.Now().Add(lifetime)}
	if p.has(ip) {
		// A renewal is not a new announcement, so it does not win traffic back (see route).
		held.since = p.floating[ip].since
	}
	if !p.dead {
		p.floating[ip] = held
	}
}

// tickleInterval is how often a connection answers a tickle (tcp_invalid_ratelimit).
const tickleInterval = 500 * time.Millisecond

// Tickle implements address.Virtual.
func (p *Process) Tickle(server netip.AddrPort, clients []netip.AddrPort) {
	defer p.net.lock()()
	clients = slices.Clone(clients)
	p.whenRunning(func() { p.tickle(server, clients) })
}

func (p *Process) tickle(server netip.AddrPort, clients []netip.AddrPort) {
	for _, client := range clients {
		to, delay := p.route(client.Addr())
		if to == nil || p.dead {
			continue
		}

		p.net.after(delay, func() {
			clientEnd := to.conns[[2]netip.AddrPort{client, server}]
			if clientEnd == nil || time.Since(clientEnd.tickledAt) < tickleInterval {
				return
			}

			// The client answers with an empty segment, which provokes a reset from a machine that
			// does not know the connection.
			clientEnd.tickledAt = time.Now()
			if holder, delay := clientEnd.route(); holder != nil {
				p.net.after(delay, func() { clientEnd.arrive(segment{destination: holder}) })
			}
		})
	}
}
