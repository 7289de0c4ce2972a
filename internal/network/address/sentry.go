package address

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// maxFrame is the size of the read buffer. Neighbor discovery and ARP messages are far shorter.
const maxFrame = 2048

// readPause is how long a sentry waits after a read error.
const readPause = 100 * time.Millisecond

// nodes holds the MAC addresses that the cluster's other nodes have used.
type nodes struct {
	mu   sync.Mutex
	macs map[macAddr]bool
}

// maxKnown limits the number of MAC addresses remembered, because a hostile neighbor can forge any
// number of them.
const maxKnown = 1024

func (n *nodes) learn(mac macAddr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.macs == nil {
		n.macs = make(map[macAddr]bool)
	}
	if len(n.macs) < maxKnown {
		n.macs[mac] = true
	}
}

func (n *nodes) has(mac macAddr) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.macs[mac]
}

// port receives the frames of one EtherType that arrive on an interface, one frame per Read. It
// passes the frames that claim an address in claimed or query an address in asked.
type port interface {
	io.ReadCloser
	filter(claimed, asked []netip.Addr) error
}

// sentry listens on an interface for other machines that claim floating addresses, and answers
// solicitations for these addresses when the kernel does not. One sentry serves all volumes, so
// that each neighbor query is read only once.
type sentry struct {
	net      network
	log      *slog.Logger
	dev      device
	nodeMACs *nodes
	own      []net.HardwareAddr // this machine's MAC addresses

	ended chan struct{}
	work  sync.WaitGroup

	mu            sync.Mutex
	registrations map[netip.Addr][]*registration // by monitored address
	ports         map[uint16]port                // by EtherType
	peerAddrs     []netip.Addr                   // addresses of the other nodes, as last probed
	peersAskedAt  time.Time                      // time of that probe
}

func newSentry(n network, log *slog.Logger, d device, known *nodes) (*sentry, error) {
	own, err := n.macs()
	if err != nil {
		return nil, err
	}
	return &sentry{
		net: n, log: log, dev: d, nodeMACs: known, own: append(own, d.mac), ended: make(chan struct{}),
		registrations: make(map[netip.Addr][]*registration), ports: make(map[uint16]port),
	}, nil
}

// add starts monitoring a registration's address.
func (s *sentry) add(p *registration) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.ip.Is6() {
		// Join the group so that the device and the switches pass solicitations for the address.
		group, err := s.net.join(s.dev, solicitedNode(p.ip))
		if err != nil {
			return err
		}
		p.group = group
	}
	p.sentry = s
	s.registrations[p.ip] = append(s.registrations[p.ip], p)
	if p.peers != nil {
		s.peerAddrs = p.currentPeers()
	}
	if err := s.filterLocked(); err != nil {
		s.removeLocked(p)
		return err
	}
	return nil
}

func (s *sentry) remove(p *registration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removeLocked(p)
	if err := s.filterLocked(); err != nil {
		s.log.Debug("cannot narrow the packet filter", "device", s.dev.name, "err", err)
	}
}

func (s *sentry) removeLocked(p *registration) {
	rest := slices.DeleteFunc(s.registrations[p.ip], func(other *registration) bool { return other == p })
	s.registrations[p.ip] = rest
	if len(rest) == 0 {
		delete(s.registrations, p.ip)
	}
	if p.group != nil {
		if err := p.group.Close(); err != nil {
			s.log.Debug("cannot leave a multicast group", "device", s.dev.name, "err", err)
		}
		p.group = nil
	}
}

// idle reports whether the sentry has no registrations.
func (s *sentry) idle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.registrations) == 0
}

// filterLocked opens the required ports and sets their filters to pass only relevant frames. s.mu
// must be held.
func (s *sentry) filterLocked() error {
	claimed := make(map[uint16][]netip.Addr)
	asked := make(map[uint16][]netip.Addr)
	for _, ip := range s.peerAddrs {
		claimed[etherType(ip)] = append(claimed[etherType(ip)], ip)
	}
	for ip, registrations := range s.registrations {
		t := etherType(ip)
		claimed[t] = append(claimed[t], ip)
		if slices.ContainsFunc(registrations, func(p *registration) bool { return p.silent }) {
			asked[t] = append(asked[t], ip)
		}
	}
	for t := range claimed {
		p := s.ports[t]
		if p == nil {
			var err error
			if p, err = s.net.listen(s.dev, t); err != nil {
				return err
			}
			s.ports[t] = p
			s.work.Go(func() { readFrames(p, s.ended, s.handleMessage) })
		}
		if err := p.filter(claimed[t], asked[t]); err != nil {
			return fmt.Errorf("listen on %s: %w", s.dev.name, err)
		}
	}
	return nil
}

func etherType(ip netip.Addr) uint16 {
	if ip.Is6() {
		return etherTypeIPv6
	}
	return etherTypeARP
}

// askPeers probes the nodes' own addresses to learn their MAC addresses. The replies serve all
// volumes, so it skips the probe if the same peers were probed within the given duration. Linux
// answers for the IPv4 addresses of all its devices, so it does not matter which network the nodes
// use to communicate.
func (s *sentry) askPeers(peers []netip.Addr, within time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if same := slices.Equal(peers, s.peerAddrs); same && !s.peersAskedAt.IsZero() && time.Since(s.peersAskedAt) < within {
		return
	} else if !same {
		s.peerAddrs = peers
		if err := s.filterLocked(); err != nil {
			s.log.Debug("cannot update the packet filter for the other nodes", "device", s.dev.name, "err", err)
		}
	}
	s.peersAskedAt = time.Now()
	for _, p := range peers {
		s.send(s.probeFrame(p))
	}
}

func (s *sentry) probeFrame(ip netip.Addr) []byte {
	if ip.Is6() {
		return solicitationFrame(s.dev.mac, ip)
	}
	return arpProbe(s.dev.mac, ip)
}

func (s *sentry) send(frame []byte) {
	if err := s.net.send(s.dev, frame); err != nil {
		s.log.Debug("cannot send to neighbors", "device", s.dev.name, "err", err)
	}
}

func (s *sentry) handleMessage(m *message) {
	if slices.ContainsFunc(s.own, func(mac net.HardwareAddr) bool { return string(mac) == string(m.mac[:]) }) {
		return
	}
	s.mu.Lock()
	claimed, asked, node := s.registrations[m.claim], s.registrations[m.target], m.claim.IsValid() && slices.Contains(s.peerAddrs, m.claim)
	answer := slices.ContainsFunc(asked, func(p *registration) bool { return p.answers.Load() })
	for _, p := range claimed {
		if p.peers != nil {
			select {
			case p.claims <- m.mac:
			default: // enough claims are already queued
			}
		}
	}
	s.mu.Unlock()
	if len(claimed) == 0 && node {
		s.nodeMACs.learn(m.mac)
	}
	if answer {
		s.send(answerFrame(s.dev.mac, m))
	}
}

// close stops the sentry and waits for its goroutines to exit.
func (s *sentry) close() {
	close(s.ended)
	s.mu.Lock()
	var errs []error
	for _, p := range s.ports {
		errs = append(errs, p.Close())
	}
	s.mu.Unlock()
	if err := errors.Join(errs...); err != nil {
		s.log.Debug("cannot close a port", "device", s.dev.name, "err", err)
	}
	s.work.Wait()
}

// readFrames processes the frames from one port until the port is closed.
func readFrames(from io.Reader, ended <-chan struct{}, handle func(*message)) {
	buf := make([]byte, maxFrame)
	for {
		n, err := from.Read(buf)
		if err == nil {
			if m, ok := parseFrame(buf[:n]); ok {
				handle(&m)
			}
			continue
		}
		// A device that goes down causes a single error. Reading resumes when it is up again.
		select {
		case <-ended:
			return
		case <-time.After(readPause):
		}
	}
}
