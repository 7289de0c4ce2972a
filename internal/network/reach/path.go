package reach

import "math/bits"

// Path describes how well full-size packets get through between a member and clients. ARP and NFS
// NULL probes cannot show this, because they are small and cross no router.
type Path uint8

// The values of Path. With several clients, the greatest value applies.
const (
	// PathUnknown means that no reply has ever arrived. Many machines ignore pings.
	PathUnknown Path = iota
	// PathSilent means that replies have stopped. The client may be powered off.
	PathSilent
	// PathNarrow means that only small packets were ever answered. The client may have a smaller
	// MTU.
	PathNarrow
	PathNoRoute   // this machine has no route to the client
	PathLargeLost // large packets used to be answered, but now only small packets are
	PathLossy     // many packets are lost at random
	PathUnsure    // the path works, but failed recently
	PathClear
)

// Broken reports whether the path is bad enough to stall clients.
func (p Path) Broken() bool { return p >= PathSilent && p <= PathLossy }

// Paths holds one member's paths to clients.
type Paths struct {
	// Near is the path to clients in the volume's own network, and Far the path to clients behind a
	// router.
	Near, Far Path
	// Jumbo means that full-size packets exceed 1500 bytes, which some clients may not accept.
	Jumbo bool
}

// surpassedBy reports whether another member's paths, o, are better than p: a path that is broken
// in p is clear in o, and every path that is clear in p is also clear in o.
func (p Paths) surpassedBy(o Paths) bool {
	if (p.Near == PathClear && o.Near != PathClear) || (p.Far == PathClear && o.Far != PathClear) {
		return false
	}
	return (p.Near.Broken() && o.Near == PathClear && (o.Jumbo || !p.Jumbo)) || (p.Far.Broken() && o.Far == PathClear)
}

const (
	// clearPings is the number of consecutive answered pings after which a path counts as clear.
	// That gives all members time to notice a client that has come back.
	clearPings = 8
	// A path counts as lossy if the last 32 pings include at least lossyGaps separate runs of
	// missed replies.
	lossyGaps = 5
)

// Pings is the ping history of one client.
type Pings struct {
	missed uint32 // one bit per missed large ping, the latest in the lowest bit
	small  uint32 // likewise for answered small pings
	// large is set if a large ping was ever answered, and any is set if a ping of either size was.
	// unrouted is set if there was no route for the last ping.
	large, any, unrouted bool
}

// Record records the outcome of one round.
func (p *Pings) Record(routed, large, small bool) {
	p.missed = p.missed << 1
	p.small = p.small << 1
	if !large {
		p.missed |= 1
	}
	if small {
		p.small |= 1
	}
	p.large, p.any, p.unrouted = p.large || large, p.any || large || small, !routed
}

// Path summarizes the history.
func (p *Pings) Path() Path {
	inARow := bits.TrailingZeros32(^p.missed)
	gaps := bits.OnesCount32(p.missed &^ (p.missed << 1))
	switch {
	case inARow >= missLost && p.unrouted:
		return PathNoRoute
	case !p.any:
		return PathUnknown
	case gaps >= lossyGaps:
		return PathLossy
	case gaps <= 1 && bits.TrailingZeros32(p.missed) >= clearPings:
		return PathClear
	case inARow < missLost:
		return PathUnsure
	case p.small&3 != 3:
		return PathSilent
	case p.large:
		return PathLargeLost
	}
	return PathNarrow
}
