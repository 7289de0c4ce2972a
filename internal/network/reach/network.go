package reach

import (
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Interval is how often neighbors are probed.
const Interval = 300 * time.Millisecond

const (
	// An address counts as reached while it has missed at most missReached probes, and as lost once
	// it has missed missLost. The gap allows for the delay of reports between members. If an
	// address fails for all members simultaneously, they have all stopped reporting it as reached
	// before any of them considers it lost.
	missReached = 1
	missLost    = 4
	// probation is the number of probes for which a lost address stays doubtful after it responds
	// again. This keeps a member from reporting the address as reached while the leader still
	// considers it lost.
	probation = 2
)

// State summarizes the probe results for an address.
type State uint8

// The values of State.
const (
	Unknown  State = iota // not probed for long enough
	Reached               // responded recently
	Doubtful              // missed some probes, or has just returned
	Lost                  // does not respond
)

// Network tracks the client network as seen from one local interface, for all volumes whose clients
// use that interface. It probes every address that any of these volumes is interested in. It counts
// probes instead of measuring time, so that a process that was paused does not consider its
// neighbors dead.
type Network struct {
	mu       sync.Mutex
	targets  map[netip.Addr]*target
	requests map[any][]netip.Addr // by requester
}

// target is the probe history of one address.
type target struct {
	everReplied  bool // the address has replied at least once
	missedProbes int  // probes since the last reply
	// probation is the number of further probes for which a previously lost address stays doubtful.
	probation int
}

// NewNetwork returns a Network without targets.
func NewNetwork() *Network {
	return &Network{targets: make(map[netip.Addr]*target), requests: make(map[any][]netip.Addr)}
}

// Want sets the addresses that a requester, such as one of a volume's addresses, wants probed. An
// empty list removes the requester.
func (n *Network) Want(requester any, ips []netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if slices.Equal(n.requests[requester], ips) {
		return
	}
	if len(ips) == 0 {
		delete(n.requests, requester)
	} else {
		n.requests[requester] = slices.Clone(ips)
	}

	// Addresses that are still wanted keep their history, and the others are dropped.
	targets := make(map[netip.Addr]*target)
	for _, wanted := range n.requests {
		for _, ip := range wanted {
			history := n.targets[ip]
			if history == nil {
				history = &target{}
			}
			targets[ip] = history
		}
	}
	n.targets = targets
}

// NextProbes returns the addresses to probe now, in sorted order. Each call counts as one probe of
// every address, so the caller must call it only once per round.
func (n *Network) NextProbes() []netip.Addr {
	n.mu.Lock()
	defer n.mu.Unlock()

	var ips []netip.Addr
	for ip, history := range n.targets {
		// A probe counts as missed until its reply arrives.
		history.missedProbes++
		history.probation = max(history.probation-1, 0)
		ips = append(ips, ip)
	}

	slices.SortFunc(ips, netip.Addr.Compare)
	return ips
}

// DiscardRound takes back the last round of probes, whose replies a stalled process may not have
// read. Addresses that were lost before that round stay lost.
func (n *Network) DiscardRound() {
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, history := range n.targets {
		history.missedProbes = max(history.missedProbes-1, 0)
	}
}

// RecordReply records that an address responded.
func (n *Network) RecordReply(ip netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()

	history := n.targets[ip]
	if history == nil {
		return
	}

	// A lost address stays doubtful for a while, so that this member does not report it as reached
	// while the leader still considers it lost.
	if history.missedProbes >= missLost {
		history.probation = probation
	}
	history.everReplied = true
	history.missedProbes = 0
}

// State reports whether an address is reachable.
func (n *Network) State(ip netip.Addr) State {
	n.mu.Lock()
	defer n.mu.Unlock()

	history := n.targets[ip]
	switch {
	case history == nil:
		return Unknown
	case history.missedProbes >= missLost:
		return Lost
	case !history.everReplied:
		return Unknown
	case history.missedProbes <= missReached && history.probation == 0:
		return Reached
	}
	return Doubtful
}
