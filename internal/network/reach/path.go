package reach

import "math/bits"

// Path is how packets of full size fare between a member and clients. ARP and NFS calls that do
// nothing are small, and pass no router, so they do not tell.
type Path uint8

// The values of Path. Of several clients, the greatest counts.
const (
	// PathUnknown: nothing has ever answered. Many machines ignore pings.
	PathUnknown Path = iota
	// PathSilent: answers came, and come no more. The client may be off.
	PathSilent
	// PathNarrow: only small packets were ever answered. The client may have a smaller MTU.
	PathNarrow
	PathNoRoute   // this machine has no route there
	PathLargeLost // large packets were answered, and now only small ones are
	PathLossy     // many are lost, by chance
	PathUnsure    // it works, but did not a moment ago
	PathClear
)

// Broken reports whether clients would wait, if they were there.
func (p Path) Broken() bool { return p >= PathSilent && p <= PathLossy }

// Paths are those of one member.
type Paths struct {
	// Near is to clients in the volume's own network, Far to those behind a router.
	Near, Far Path
	// Jumbo: full size is more than 1500 bytes there, which not all clients need take.
	Jumbo bool
}

// surpassedBy reports whether another member's paths are clear where one of these is broken, and
// wherever these are clear.
func (p Paths) surpassedBy(o Paths) bool {
	if p.Near == PathClear && o.Near != PathClear || p.Far == PathClear && o.Far != PathClear {
		return false
	}
	return p.Near.Broken() && o.Near == PathClear && (o.Jumbo || !p.Jumbo) || p.Far.Broken() && o.Far == PathClear
}

const (
	// clearPings is how many pings in a row are answered on a clear path. It is enough for all
	// members to have heard of a client that comes back.
	clearPings = 8
	// lossyGaps is in how many places of the last 32 pings answers are missing on a lossy path.
	lossyGaps = 5
)

// Pings is what became of the pings to one client.
type Pings struct {
	missed uint32 // a bit for each large one, the latest lowest
	small  uint32 // the same for small ones that were answered
	// large and any: one was ever answered. unrouted: the last one could not be sent.
	large, any, unrouted bool
}

// Note takes the outcome of one round.
func (p *Pings) Note(routed, large, small bool) {
	p.missed, p.small = p.missed<<1, p.small<<1
	if !large {
		p.missed |= 1
	}
	if small {
		p.small |= 1
	}
	p.large, p.any, p.unrouted = p.large || large, p.any || large || small, !routed
}

// Path is what they amount to.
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
