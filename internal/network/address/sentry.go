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

// maxFrame is room for what is read: messages of neighbour discovery and ARP are far shorter.
const maxFrame = 2048

// readPause is how long a sentry waits after it could not read.
const readPause = 100 * time.Millisecond

// nodes are the link addresses that were seen with the cluster's other nodes.
type nodes struct {
	mu   sync.Mutex
	macs map[macAddr]bool
}

// maxKnown bounds the link addresses that are remembered: nothing keeps a hostile neighbour from
// making them up.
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

// port receives the frames of one Ethernet type that arrive at an interface, one a Read: those that
// say who has one of the claimed addresses, and those that ask for one of the others.
type port interface {
	io.ReadCloser
	filter(claimed, asked []netip.Addr) error
}

// sentry listens on an interface for other machines that have moving addresses, and answers
// solicitations for them where the kernel does not. One serves all volumes, so that a question
// among the neighbours is read once.
type sentry struct {
	net   network
	log   *slog.Logger
	dev   device
	known *nodes
	own   []net.HardwareAddr // of this machine

	ended chan struct{}
	work  sync.WaitGroup

	mu        sync.Mutex
	posts     map[netip.Addr][]*post // by the address that they look after
	ports     map[uint16]port        // by Ethernet type
	asked     []netip.Addr           // the other nodes, when they were asked last for their own addresses
	peersTold time.Time              // when that was
}

func newSentry(n network, log *slog.Logger, d device, known *nodes) (*sentry, error) {
	own, err := n.macs()
	if err != nil {
		return nil, err
	}
	return &sentry{
		net: n, log: log, dev: d, known: known, own: append(own, d.mac), ended: make(chan struct{}),
		posts: make(map[netip.Addr][]*post), ports: make(map[uint16]port),
	}, nil
}

// add begins to look after a post's address.
func (s *sentry) add(p *post) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.ip.Is6() {
		// So that the device and the switches let its solicitations through.
		group, err := s.net.join(s.dev, solicitedNode(p.ip))
		if err != nil {
			return err
		}
		p.group = group
	}
	p.sentry = s
	s.posts[p.ip] = append(s.posts[p.ip], p)
	if p.peers != nil {
		s.asked = p.currentPeers()
	}
	if err := s.filterLocked(); err != nil {
		s.removeLocked(p)
		return err
	}
	return nil
}

func (s *sentry) remove(p *post) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removeLocked(p)
	if err := s.filterLocked(); err != nil {
		s.log.Debug("cannot listen for less", "device", s.dev.name, "err", err)
	}
}

func (s *sentry) removeLocked(p *post) {
	rest := slices.DeleteFunc(s.posts[p.ip], func(other *post) bool { return other == p })
	if s.posts[p.ip] = rest; len(rest) == 0 {
		delete(s.posts, p.ip)
	}
	if p.group != nil {
		if err := p.group.Close(); err != nil {
			s.log.Debug("cannot leave a group", "device", s.dev.name, "err", err)
		}
		p.group = nil
	}
}

// idle tells that there is nothing to look after.
func (s *sentry) idle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.posts) == 0
}

// filterLocked opens the ports that are needed, and has the kernel pass only what is of interest.
// s.mu is held.
func (s *sentry) filterLocked() error {
	claimed, asked := make(map[uint16][]netip.Addr), make(map[uint16][]netip.Addr)
	for _, ip := range s.asked {
		claimed[etherType(ip)] = append(claimed[etherType(ip)], ip)
	}
	for ip, posts := range s.posts {
		t := etherType(ip)
		claimed[t] = append(claimed[t], ip)
		if slices.ContainsFunc(posts, func(p *post) bool { return p.silent }) {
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
			s.work.Go(func() { s.read(p) })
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

// askPeers asks for the nodes' own addresses, to learn their link addresses: not more often than
// answers get old, for all volumes together. Linux answers for an IPv4 address of any of its
// devices, so that it does not matter which network the nodes talk to each other on.
func (s *sentry) askPeers(peers []netip.Addr, within time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if same := slices.Equal(peers, s.asked); same && !s.peersTold.IsZero() && time.Since(s.peersTold) < within {
		return
	} else if !same {
		s.asked = peers
		if err := s.filterLocked(); err != nil {
			s.log.Debug("cannot hear all nodes", "device", s.dev.name, "err", err)
		}
	}
	s.peersTold = time.Now()
	for _, p := range peers {
		s.send(s.question(p))
	}
}

func (s *sentry) question(ip netip.Addr) []byte {
	if ip.Is6() {
		return solicitationFrame(s.dev.mac, ip)
	}
	return arpProbe(s.dev.mac, ip)
}

func (s *sentry) send(frame []byte) {
	if err := s.net.send(s.dev, frame); err != nil {
		s.log.Debug("cannot ask the neighbours", "device", s.dev.name, "err", err)
	}
}

// read takes in what one port receives, until it is closed.
func (s *sentry) read(from io.Reader) {
	buf := make([]byte, maxFrame)
	for {
		n, err := from.Read(buf)
		if err == nil {
			if m, ok := parseFrame(buf[:n]); ok {
				s.heard(&m)
			}
			continue
		}
		// A device that goes down is an error once, and what arrives when it is up again can be
		// read.
		select {
		case <-s.ended:
			return
		case <-time.After(readPause):
			s.log.Debug("cannot hear the neighbours", "device", s.dev.name, "err", err)
		}
	}
}

func (s *sentry) heard(m *message) {
	if slices.ContainsFunc(s.own, func(mac net.HardwareAddr) bool { return string(mac) == string(m.mac[:]) }) {
		return
	}
	s.mu.Lock()
	claimed, asked, node := s.posts[m.claim], s.posts[m.asks], m.claim.IsValid() && slices.Contains(s.asked, m.claim)
	answer := slices.ContainsFunc(asked, func(p *post) bool { return p.answers.Load() })
	for _, p := range claimed {
		if p.peers != nil {
			select {
			case p.claims <- m.mac:
			default: // there is enough to think about
			}
		}
	}
	s.mu.Unlock()
	if len(claimed) == 0 && node {
		s.known.learn(m.mac)
	}
	if answer {
		s.send(answerFrame(s.dev.mac, m))
	}
}

// close ends the sentry. It returns when nothing of it is left.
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
