package inbound

import (
	"hash/maphash"
	"net/netip"
	"time"

	"golang.org/x/time/rate"
)

const (
	// networkRate (per second) and networkBurst limit the UDP replies to one network. They are high
	// enough for all machines of a network to mount after a power failure.
	networkRate  = 200
	networkBurst = 400
	// totalRate and totalBurst limit the UDP replies to all networks combined.
	totalRate  = 2000
	totalBurst = 2000
	// favoredRate and favoredTotal limit the favored datagrams per second, and their bursts, from
	// one address and from all.
	favoredRate  = 5000
	favoredTotal = 20000
	// buckets is the number of per-network token buckets. Networks that share a bucket share its
	// rate.
	buckets = 1024
)

// limiter rate-limits replies to senders, whose addresses may be spoofed. It is not safe for
// concurrent use.
type limiter struct {
	seed         maphash.Seed
	bits4, bits6 int        // the prefix lengths of a network
	rate         rate.Limit // of a network
	burst        int
	total        *rate.Limiter
	networks     [buckets]*rate.Limiter // created on first use
}

// newLimiter returns the limiter for ordinary datagrams, which groups senders by network.
func newLimiter() *limiter {
	return &limiter{
		seed:  maphash.MakeSeed(),
		bits4: 24,
		bits6: 56,
		rate:  networkRate,
		burst: networkBurst,
		total: rate.NewLimiter(totalRate, totalBurst),
	}
}

// newFavoredLimiter returns the limiter for favored datagrams (see ServeDatagramsFavoring), which
// has higher rates and counts each address separately.
func newFavoredLimiter() *limiter {
	return &limiter{
		seed:  maphash.MakeSeed(),
		bits4: 32,
		bits6: 128,
		rate:  favoredRate,
		burst: favoredRate,
		total: rate.NewLimiter(favoredTotal, favoredTotal),
	}
}

// allow reports whether a reply may be sent to the sender now.
func (l *limiter) allow(from netip.Addr, now time.Time) bool {
	bits := l.bits4
	if from.Is6() {
		bits = l.bits6
	}
	network, err := from.WithZone("").Prefix(bits)
	if err != nil {
		return false
	}

	// Networks share a fixed number of buckets, so that spoofed addresses cannot use up memory.
	bucket := maphash.Comparable(l.seed, network) % buckets
	if l.networks[bucket] == nil {
		l.networks[bucket] = rate.NewLimiter(l.rate, l.burst)
	}

	// A network that is over its own limit must not use up the total.
	if !l.networks[bucket].AllowN(now, 1) {
		return false
	}
	return l.total.AllowN(now, 1)
}
