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

// maxFrameBytes is the size of the read buffer. Neighbor discovery and ARP messages are far
// shorter.
const maxFrameBytes = 2048

// readPause is how long a sentry waits after a read error.
const readPause = 100 * time.Millisecond

// nodeMACSet holds the MAC addresses that the cluster's other nodes have used.
type nodeMACSet struct {
	mu   sync.Mutex
	macs map[macAddr]bool
}

// maxKnownMACs limits the number of MAC addresses remembered, because a hostile neighbor can forge
// any number of them.
const maxKnownMACs = 1024

func (n *nodeMACSet) learn(mac macAddr) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if n.macs == nil {
		n.macs = make(map[macAddr]bool)
	}
	if len(n.macs) < maxKnownMACs {
		n.macs[mac] = true
	}
}

func (n *nodeMACSet) has(mac macAddr) bool {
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
	nodeMACs *nodeMACSet
	ownMACs  []net.HardwareAddr // this machine's MAC addresses

	ended   chan struct{}
	closing sync.Once
	work    sync.WaitGroup

	mu            sync.Mutex
	registrations map[netip.Addr][]*registration // by monitored address
	ports         map[uint16]port                // by EtherType
	peerAddrs     []netip.Addr                   // addresses of the other nodes, as last probed
	peersAskedAt  time.Time                      // time of that probe
}

func newSentry(n network, log *slog.Logger, dev device, nodeMACs *nodeMACSet) (*sentry, error) {
	own, err := n.macs()
	if err != nil {
		return nil, err
	}

	return &sentry{
		net:           n,
		log:           log,
		dev:           dev,
		nodeMACs:      nodeMACs,
		ownMACs:       append(own, dev.mac),
		ended:         make(chan struct{}),
		registrations: make(map[netip.Addr][]*registration),
		ports:         make(map[uint16]port),
	}, nil
}

// add starts monitoring a registration's address.
func (s *sentry) add(reg *registration) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if reg.ip.Is6() {
		// Join the group so that the device and the switches pass solicitations for the address.
		group, err := s.net.join(s.dev, solicitedNode(reg.ip))
		if err != nil {
			return err
		}
		reg.group = group
	}

	reg.sentry = s
	s.registrations[reg.ip] = append(s.registrations[reg.ip], reg)
	if reg.detectsConflicts() {
		s.peerAddrs = reg.currentPeers()
	}

	if err := s.filterLocked(); err != nil {
		s.removeLocked(reg)
		return err
	}
	return nil
}

func (s *sentry) remove(reg *registration) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.removeLocked(reg)
	if err := s.filterLocked(); err != nil {
		s.log.Debug("cannot narrow the packet filter", "device", s.dev.name, "err", err)
	}
}

func (s *sentry) removeLocked(reg *registration) {
	rest := slices.DeleteFunc(s.registrations[reg.ip], func(other *registration) bool { return other == reg })
	s.registrations[reg.ip] = rest
	if len(rest) == 0 {
		delete(s.registrations, reg.ip)
	}

	if reg.group != nil {
		if err := reg.group.Close(); err != nil {
			s.log.Debug("cannot leave a multicast group", "device", s.dev.name, "err", err)
		}
		reg.group = nil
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
	// Claims reveal the MAC addresses of the nodes, and conflicts over floating addresses. Queries
	// matter only for the addresses for which the kernel does not answer.
	claimed := make(map[uint16][]netip.Addr)
	asked := make(map[uint16][]netip.Addr)
	for _, ip := range s.peerAddrs {
		claimed[etherType(ip)] = append(claimed[etherType(ip)], ip)
	}
	for ip, registrations := range s.registrations {
		protocol := etherType(ip)
		claimed[protocol] = append(claimed[protocol], ip)
		if slices.ContainsFunc(registrations, func(reg *registration) bool { return reg.kernelSilent }) {
			asked[protocol] = append(asked[protocol], ip)
		}
	}

	for protocol := range claimed {
		socket := s.ports[protocol]
		if socket == nil {
			var err error
			if socket, err = s.net.listen(s.dev, protocol); err != nil {
				return err
			}
			s.ports[protocol] = socket
			s.work.Go(func() { readFrames(socket, s.ended, s.handleMessage) })
		}

		if err := socket.filter(claimed[protocol], asked[protocol]); err != nil {
			return fmt.Errorf("listen on %s: %w", s.dev.name, err)
		}
	}
	return nil
}

// etherType returns the EtherType of the frames that resolve ip.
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

	samePeers := slices.Equal(peers, s.peerAddrs)
	askedRecently := !s.peersAskedAt.IsZero() && time.Since(s.peersAskedAt) < within
	if samePeers && askedRecently {
		return
	}

	if !samePeers {
		s.peerAddrs = peers
		if err := s.filterLocked(); err != nil {
			s.log.Debug("cannot update the packet filter for the other nodes", "device", s.dev.name, "err", err)
		}
	}

	s.peersAskedAt = time.Now()
	for _, peer := range peers {
		s.send(s.probeFrame(peer))
	}
}

// probeFrame builds a query for ip that claims no address for its sender.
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

// handleMessage passes a claim to the registrations of its address, learns the MAC addresses of
// nodes, and answers a query if the kernel does not.
func (s *sentry) handleMessage(msg *message) {
	// A frame from one of this machine's own interfaces is not another machine's claim.
	isSender := func(mac net.HardwareAddr) bool { return string(mac) == string(msg.mac[:]) }
	if slices.ContainsFunc(s.ownMACs, isSender) {
		return
	}

	s.mu.Lock()
	claimed := s.registrations[msg.claim]
	asked := s.registrations[msg.target]
	fromNode := msg.claim.IsValid() && slices.Contains(s.peerAddrs, msg.claim)
	mustAnswer := slices.ContainsFunc(asked, (*registration).answers)
	for _, reg := range claimed {
		if reg.detectsConflicts() {
			select {
			case reg.claims <- msg.mac:
			default: // enough claims are already queued
			}
		}
	}
	s.mu.Unlock()

	// A claim to a floating address does not show that the sender is a node.
	claimsFloating := len(claimed) > 0
	if fromNode && !claimsFloating {
		s.nodeMACs.learn(msg.mac)
	}
	if mustAnswer {
		s.send(answerFrame(s.dev.mac, msg))
	}
}

// close stops the sentry and waits for its goroutines to exit. It may be called more than once.
func (s *sentry) close() { s.closing.Do(s.stop) }

func (s *sentry) stop() {
	close(s.ended)

	s.mu.Lock()
	var errs []error
	for _, socket := range s.ports {
		errs = append(errs, socket.Close())
	}
	s.mu.Unlock()

	if err := errors.Join(errs...); err != nil {
		s.log.Debug("cannot close a port", "device", s.dev.name, "err", err)
	}
	s.work.Wait()
}

// readFrames passes the ARP and neighbor discovery messages from one port to handle. To stop it,
// the caller must close both ended and the port, because it checks ended only after a read has
// failed.
func readFrames(from io.Reader, ended <-chan struct{}, handle func(*message)) {
	buf := make([]byte, maxFrameBytes)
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
