package reach

import (
	"cmp"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Interval is how often the neighbours are asked.
const Interval = 300 * time.Millisecond

const (
	// An address counts as reached while it has left no more than missReached questions without an
	// answer, and as lost from missLost on. Between the two lies the time that news of a loss takes
	// from one member to another: if all lose an address at once, nobody claims to reach it any
	// more when the first one takes it for lost.
	missReached = 1
	missLost    = 4
	// The same holds when a lost address returns: it is doubtful for this many further questions,
	// so that no member claims to reach it while the leader still takes it for lost.
	probation = 2
)

// State is what became of the questions for an address.
type State uint8

// The values of State.
const (
	Unknown  State = iota // it has not been asked for long enough
	Reached               // it answered a moment ago
	Doubtful              // it left some questions without an answer, or has just returned
	Lost                  // it does not answer
)

// Network is the clients' network as one interface of this machine reaches it, for all volumes
// whose clients come by it. It asks whoever is of interest to any of them. It knows no time:
// questions are counted, so that a process that was stopped does not take its neighbours for dead.
type Network struct {
	mu      sync.Mutex
	targets map[netip.Addr]*target
	wanted  map[any][]netip.Addr // by who wants it
}

type target struct {
	heard  bool
	missed int // questions since it was heard
	// probation is how many more questions it is doubtful for, after it was lost.
	probation int
}

// NewNetwork returns a Network that asks nobody yet.
func NewNetwork() *Network {
	return &Network{targets: make(map[netip.Addr]*target), wanted: make(map[any][]netip.Addr)}
}

// Want sets whom somebody is interested in, such as one of a volume's addresses; none when that
// ends.
func (n *Network) Want(who any, all []netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if slices.Equal(n.wanted[who], all) {
		return
	}
	if len(all) == 0 {
		delete(n.wanted, who)
	} else {
		n.wanted[who] = slices.Clone(all)
	}
	still := make(map[netip.Addr]*target)
	for _, wanted := range n.wanted {
		for _, ip := range wanted {
			still[ip] = cmp.Or(n.targets[ip], still[ip], &target{})
		}
	}
	n.targets = still
}

// Ask returns who is to be asked now, in the order of their addresses.
func (n *Network) Ask() []netip.Addr {
	n.mu.Lock()
	defer n.mu.Unlock()
	var all []netip.Addr
	for ip, t := range n.targets {
		t.missed++
		t.probation = max(t.probation-1, 0)
		all = append(all, ip)
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return all
}

// Heard notes that an address answered.
func (n *Network) Heard(ip netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if t := n.targets[ip]; t != nil {
		if t.missed >= missLost {
			t.probation = probation
		}
		t.heard, t.missed = true, 0
	}
}

// State tells whether an address is reached.
func (n *Network) State(ip netip.Addr) State {
	n.mu.Lock()
	defer n.mu.Unlock()
	t := n.targets[ip]
	switch {
	case t == nil:
		return Unknown
	case t.missed >= missLost:
		return Lost
	case !t.heard:
		return Unknown
	case t.missed <= missReached && t.probation == 0:
		return Reached
	}
	return Doubtful
}
