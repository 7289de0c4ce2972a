package inbound

import (
	"hash/maphash"
	"net/netip"
	"time"
)

const (
	// networkRate (per second) and networkBurst limit the UDP replies to one network. They are high
	// enough for all machines of a network to mount after a power failure.
	networkRate  = 200
	networkBurst = 400
	// totalRate and totalBurst limit the UDP replies to all networks combined.
	totalRate  = 2000
	totalBurst = 2000
	// buckets is the number of per-network token buckets. Networks that share a bucket share its
	// rate.
	buckets = 1024
)

// limiter rate-limits replies to senders, whose addresses may be spoofed. It is not safe for
// concurrent use.
type limiter struct {
	seed     maphash.Seed
	total    bucket
	networks [buckets]bucket
}

func newLimiter() *limiter { return &limiter{seed: maphash.MakeSeed()} }

// allow reports whether a reply may be sent to the sender now.
func (l *limiter) allow(from netip.Addr, now time.Time) bool {
	bits := 24
	if from.Is6() {
		bits = 56
	}
	network, err := from.WithZone("").Prefix(bits)
	if err != nil {
		return false
	}
	b := &l.networks[maphash.Comparable(l.seed, network)%buckets]
	return b.take(now, networkRate, networkBurst) && l.total.take(now, totalRate, totalBurst)
}

// bucket is a token bucket; the zero value is full.
type bucket struct {
	used float64 // tokens consumed
	at   time.Time
}

func (b *bucket) take(now time.Time, rate, burst float64) bool {
	b.used = max(0, b.used-rate*now.Sub(b.at).Seconds())
	b.at = now
	if b.used+1 > burst {
		return false
	}
	b.used++
	return true
}
