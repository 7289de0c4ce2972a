package address

import (
	"context"
	"maps"
	"slices"
)

// Holder moves one address to this node and away from it. Its methods are safe for concurrent use.
type Holder interface {
	// Acquire directs the address's traffic to this node until Release is called, ctx is canceled
	// or Config.MayHold returns false. It returns after the first attempt, and keeps trying in the
	// background after an error. It may be called again while the address is held.
	Acquire(ctx context.Context) error
	// Release releases the address, even if an earlier process acquired it.
	Release() error
	// Check is like Describe, but first looks for a conflict, which may take time.
	Check(ctx context.Context) (Description, error)
	// Describe returns the known state of the address without waiting.
	Describe() Description
	// Probe announces that Acquire may follow soon, and returns immediately.
	Probe()
	// Close releases the address and the Holder's resources.
	Close() error
}

// Kind is a way in which clients find a volume's leader. The zero Kind has no properties.
type Kind struct {
	// Name is the value of address.kind in a volume's configuration.
	Name string
	// New returns the Holder of an address. It is nil if the address does not move.
	New func(Config) (Holder, error)
	// OnLink means that neighbors find the address through ARP or neighbor discovery. A node then
	// needs an interface in the address's network, and can probe the other hosts there.
	OnLink bool
}

// Floats reports whether the address moves with the leader.
func (k Kind) Floats() bool { return k.New != nil }

// The built-in kinds.
var (
	// IP is an IP address that the leader adds to its machine (Manager).
	IP = Kind{Name: "ip", OnLink: true, New: func(cfg Config) (Holder, error) {
		m, err := New(cfg)
		if err != nil {
			return nil, err
		}
		return m, nil
	}}
	// Agent is an IP address that the leader adds to its machine, and to which a resource agent
	// directs the network's traffic, as clouds require. Neighbors are not probed, because such a
	// network answers for the address itself until the agent has run.
	Agent = Kind{Name: "agent", New: func(cfg Config) (Holder, error) {
		cfg.Peers, cfg.routed = nil, true
		return IP.New(cfg)
	}}
	// Listen is an address that every node's machine already has. Only the leader listens on it.
	Listen = Kind{Name: "listen"}
)

var kinds = map[string]Kind{}

func init() {
	Register(IP)
	Register(Agent)
	Register(Listen)
}

// Register adds a kind. It must be called during initialization, and panics if the name is taken.
func Register(k Kind) {
	if _, taken := kinds[k.Name]; taken {
		panic("address: kind " + k.Name + " is already registered")
	}
	kinds[k.Name] = k
}

// KindNamed returns a registered kind, or the zero Kind.
func KindNamed(name string) Kind { return kinds[name] }

// KindNames returns the sorted names of the registered kinds.
func KindNames() []string { return slices.Sorted(maps.Keys(kinds)) }
