package reach

import "math/bits"

// Path describes how full-size packets fare between a member and clients. ARP and NFS NULL calls
// cannot show this, because they are small and cross no router.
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

// Broken reports whether clients on this path would be kept waiting.
func (p Path) Broken() bool { return p >= PathSilent && p <= PathLossy }

// Paths holds one member's paths to clients.
type Paths struct {
	// Near is the path to clients in the volume's own network, and Far the path to clients behind a
	// router.
	Near, Far Path
	// Jumbo means that full-size packets exceed 1500 bytes, which some clients may not accept.
	Jumbo bool
}

// surpassedBy reports whether another member's paths, o, are clear where a path in p is broken, and
// also wherever p is clear.
func (p Paths) surpassedBy(o Paths) bool {
	if p.Near == PathClear && o.Near != PathClear || p.Far == PathClear && o.Far != PathClear {
		return false
	}
	return p.Near.Broken() && o.Near == PathClear && (o.Jumbo || !p.Jumbo) || p.Far.Broken() && o.Far == PathClear
}

const (
	// clearPings is the number of consecutive answered pings that makes a path clear. It is long
	// enough for all members to notice a client that comes back.
	clearPings = 8
	// lossyGaps is the number of separate gaps in the replies to the last 32 pings that makes a
	// path lossy.
	lossyGaps = 5
)

// Pings is the ping history of one client.
type Pings struct {
	missed uint32 // one bit per missed large ping, the latest in the lowest bit
	small  uint32 // likewise for answered small pings
	// large and any report whether a large ping, or any ping, was ever answered. unrouted reports
	// that the last ping could not be sent.
	large, any, unrouted bool
}

// Record records the outcome of one round.
func (p *Pings) Record(routed, large, small bool) {
	p.missed, p.small = p.missed<<1, p.small<<1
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
	inARow, gaps := bits.TrailingZeros32(^p.missed), bits.OnesCount32(p.missed&^(p.missed<<1))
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
