package login

import (
	"hash/maphash"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"holdfast/client/api"
)

const (
	// A network may fail sourceBurst times, and then once per sourceInterval.
	sourceBurst, sourceInterval = 10, 30 * time.Second
	// The limit for a name is looser, so that one attacking network cannot lock the user out.
	nameBurst, nameInterval = 30, 10 * time.Second
	// buckets bounds the memory. Keys that share a bucket share its limit.
	buckets = 4096
)

// throttle limits the failed logins of each network and for each name, whether or not a user has
// that name. An attempt is charged in advance, so that concurrent attempts cannot exceed the limit.
type throttle struct {
	mu sync.Mutex
	// sources and names hold the time at which each bucket's failures will all be forgotten.
	sources, names map[uint64]time.Time
}

var seed = maphash.MakeSeed()

func bucketsOf(from netip.Prefix, name string) (source, named uint64) {
	return maphash.Comparable(seed, from) % buckets, maphash.String(seed, name) % buckets
}

// charge counts a login attempt as a failure of both the network and the name, until refund takes
// it back. If either has had too many recent failures, charge counts nothing and returns an error.
func (t *throttle) charge(from netip.Prefix, name string) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.sources == nil {
		t.sources = map[uint64]time.Time{}
		t.names = map[uint64]time.Time{}
	}

	// Each failure adds one interval to its bucket's debt, which shrinks as time passes. The
	// attempt is refused if it would raise a debt above that of a full burst of failures.
	now := time.Now()
	source, named := bucketsOf(from, name)
	sourceDebt := max(t.sources[source].Sub(now), 0) + sourceInterval
	nameDebt := max(t.names[named].Sub(now), 0) + nameInterval

	sourceExcess := sourceDebt - sourceBurst*sourceInterval
	nameExcess := nameDebt - nameBurst*nameInterval
	if wait := max(sourceExcess, nameExcess); wait > 0 {
		roundedUp := (wait + time.Second - 1).Truncate(time.Second)
		return api.Errorf(http.StatusTooManyRequests,
			"too many failed logins: try again in %v, or run `holdfast web` on the node for a link", roundedUp)
	}

	t.sources[source] = now.Add(sourceDebt)
	t.names[named] = now.Add(nameDebt)
	return nil
}

// refund takes back the charge for an attempt that succeeded.
func (t *throttle) refund(from netip.Prefix, name string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	source, named := bucketsOf(from, name)
	t.sources[source] = t.sources[source].Add(-sourceInterval)
	t.names[named] = t.names[named].Add(-nameInterval)
}
