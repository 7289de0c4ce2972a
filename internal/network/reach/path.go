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

// surpassedBy reports whether another member's paths are better than p: a path that is broken
// in p is clear in other, and every path that is clear in p is also clear in other.
func (p Paths) surpassedBy(other Paths) bool {
	nearWorse := p.Near == PathClear && other.Near != PathClear
	farWorse := p.Far == PathClear && other.Far != PathClear
	if nearWorse || farWorse {
		return false
	}

	// If only p uses jumbo packets, the difference may just be that a client does not accept them.
	onlyOursJumbo := p.Jumbo && !other.Jumbo
	nearBetter := p.Near.Broken() && other.Near == PathClear && !onlyOursJumbo
	farBetter := p.Far.Broken() && other.Far == PathClear
	return nearBetter || farBetter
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
	missedLarge   uint32 // one bit per missed large ping, the latest in the lowest bit
	answeredSmall uint32 // likewise for answered small pings

	everAnsweredLarge bool // a large ping was ever answered
	everAnswered      bool // a ping of either size was ever answered
	unrouted          bool // there was no route for the last ping
}

// Record records the outcome of one round: whether there was a route, and which pings were
// answered.
func (p *Pings) Record(routed, large, small bool) {
	p.missedLarge <<= 1
	if !large {
		p.missedLarge |= 1
	}

	p.answeredSmall <<= 1
	if small {
		p.answeredSmall |= 1
	}

	p.everAnsweredLarge = p.everAnsweredLarge || large
	p.everAnswered = p.everAnswered || large || small
	p.unrouted = !routed
}

// Path summarizes the history. The first case that applies wins: a missing route is reported even
// for a client that has never answered, and frequent loss even if the latest pings were answered.
func (p *Pings) Path() Path {
	missedInARow := bits.TrailingZeros32(^p.missedLarge)
	answeredInARow := bits.TrailingZeros32(p.missedLarge)

	// A gap is a run of missed pings. Keeping only the latest miss of each run leaves one bit per
	// gap.
	gaps := bits.OnesCount32(p.missedLarge &^ (p.missedLarge << 1))

	const lastTwo = 0b11
	smallAnswered := p.answeredSmall&lastTwo == lastTwo

	largeFailing := missedInARow >= missLost
	steady := gaps <= 1 && answeredInARow >= clearPings
	switch {
	case largeFailing && p.unrouted:
		return PathNoRoute
	case !p.everAnswered:
		return PathUnknown
	case gaps >= lossyGaps:
		return PathLossy
	case steady:
		return PathClear
	case !largeFailing:
		return PathUnsure
	}

	// Large pings are failing. The small ones show whether their size is the cause.
	if !smallAnswered {
		return PathSilent
	}
	if p.everAnsweredLarge {
		return PathLargeLost
	}
	return PathNarrow
}
