package activity

import (
	"math/bits"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"holdfast/client/api"
)

// Counts are the totals of a set of requests.
type Counts struct {
	Ops     uint64        `json:"ops,omitempty"`
	Read    uint64        `json:"read,omitempty"`
	Written uint64        `json:"written,omitempty"`
	Took    time.Duration `json:"took,omitempty"`
	Longest time.Duration `json:"longest,omitempty"`
	Limited uint64        `json:"limited,omitempty"`
}

func (c *Counts) add(other *Counts) {
	c.Ops += other.Ops
	c.Read += other.Read
	c.Written += other.Written
	c.Took += other.Took
	c.Limited += other.Limited
	c.Longest = max(c.Longest, other.Longest)
}

// load returns the rates of requests that were counted during the given period.
func (c *Counts) load(period time.Duration) api.Load {
	if c.Ops == 0 {
		return api.Load{}
	}

	seconds := period.Seconds()
	return api.Load{
		Ops:          float64(c.Ops) / seconds,
		ReadBytes:    float64(c.Read) / seconds,
		WrittenBytes: float64(c.Written) / seconds,
		Latency:      c.Took / time.Duration(c.Ops),
		MaxLatency:   c.Longest,
		Limited:      float64(c.Limited) / seconds,
	}
}

// weight ranks the keys of a full table, which drops the lightest. A request, 4 KiB and a
// millisecond count the same, so that one table can be sorted by any of them.
func (c *Counts) weight() uint64 {
	return c.Ops + (c.Read+c.Written)/4096 + uint64(c.Took/time.Millisecond)
}

// key is an IPv6 address, or a number in its second word.
type key [2]uint64

// hashSeed keeps clients from choosing keys that share a bucket.
var hashSeed = [3]uint64{rand.Uint64(), rand.Uint64(), rand.Uint64() | 1}

// hash mixes the key with the seed in two rounds. Each round multiplies two words and folds the
// halves of the product together.
func (k key) hash() uint64 {
	hi, lo := bits.Mul64(k[0]^hashSeed[0], k[1]^hashSeed[1])
	hi, lo = bits.Mul64(hi^lo, hashSeed[2])
	return hi ^ lo
}

const (
	keysPerBucket = 8 // keys in a bucket, which then has 576 bytes
	// unchargedBuckets is the size that any table may reach, and maxBuckets the size that none
	// exceeds.
	unchargedBuckets, maxBuckets = 8, 512
	// sharedBuckets limits the total size of a node's larger tables to 9 MiB.
	sharedBuckets = 16384
)

// bucket holds its keys without gaps. A weight of 0 marks a free place.
type bucket struct {
	keys    [keysPerBucket]key
	weights [keysPerBucket]uint64
	counts  [keysPerBucket]Counts
}

// lightest returns the place of the key with the least weight.
func (b *bucket) lightest() int {
	lightest := 0
	for i := range keysPerBucket {
		if b.weights[i] < b.weights[lightest] {
			lightest = i
		}
	}
	return lightest
}

// table counts requests by key in bounded memory. The zero value is empty.
//
// Each bucket runs the Space-Saving algorithm (Metwally, Agrawal and El Abbadi, 2005): a new key
// replaces the lightest key and inherits its weight. A key with more than an eighth of its bucket's
// weight is therefore never lost. Counts are not inherited, so they are never too high.
type table struct{ buckets []bucket }

// add adds counts and weight to the totals of a key. weight must not be 0, which marks a free
// place. If the key's bucket is full, add grows the table at the expense of budget and tries again,
// or replaces the lightest key if the table may not grow.
func (t *table) add(key key, counts *Counts, weight uint64, budget *budget) {
	if t.buckets == nil {
		t.buckets = make([]bucket, 1)
	}

	for {
		bucket := t.bucket(key)
		for i := range keysPerBucket {
			free := bucket.weights[i] == 0
			if free || bucket.keys[i] == key {
				bucket.keys[i] = key
				bucket.weights[i] += weight
				bucket.counts[i].add(counts)
				return
			}
		}

		grown := t.grow(budget)
		if !grown {
			// The new key inherits the old one's weight, but not its counts; see table.
			lightest := bucket.lightest()
			bucket.keys[lightest] = key
			bucket.counts[lightest] = *counts
			bucket.weights[lightest] += weight
			return
		}
	}
}

func (t *table) bucket(k key) *bucket {
	mask := uint64(len(t.buckets) - 1) // the number of buckets is a power of two
	return &t.buckets[k.hash()&mask]
}

// grow doubles the table if maxBuckets and the budget allow it, and reports whether it did. Each
// bucket is split in two, so all keys find a place.
func (t *table) grow(budget *budget) bool {
	old := t.buckets
	if len(old) == maxBuckets {
		return false
	}
	extra := chargedBuckets(2*len(old)) - chargedBuckets(len(old))
	if granted := budget.take(extra); !granted {
		return false
	}

	t.buckets = make([]bucket, 2*len(old))
	for i := range old {
		from := &old[i]
		for j := 0; j < keysPerBucket && from.weights[j] != 0; j++ {
			t.add(from.keys[j], &from.counts[j], from.weights[j], budget)
		}
	}
	return true
}

// release empties the table and returns its memory to the budget.
func (t *table) release(budget *budget) {
	budget.used.Add(-chargedBuckets(len(t.buckets)))
	t.buckets = nil
}

// addTo adds the counts of each key to all.
func (t *table) addTo(all map[key]Counts) {
	for i := range t.buckets {
		bucket := &t.buckets[i]
		for j := 0; j < keysPerBucket && bucket.weights[j] != 0; j++ {
			total := all[bucket.keys[j]]
			total.add(&bucket.counts[j])
			all[bucket.keys[j]] = total
		}
	}
}

// budget shares sharedBuckets among the tables of a node.
type budget struct{ used atomic.Int64 }

// chargedBuckets returns the part of the budget that a table of the given size uses.
func chargedBuckets(buckets int) int64 { return int64(max(buckets-unchargedBuckets, 0)) }

// take reserves buckets and reports whether it could. It grants only a small part of what is left,
// so the largest tables stop growing first, and a few busy volumes cannot exhaust the budget.
func (b *budget) take(buckets int64) bool {
	const leftPerTaken = 32

	for {
		used := b.used.Load()
		if leftPerTaken*buckets > sharedBuckets-used {
			return false
		}
		if b.used.CompareAndSwap(used, used+buckets) {
			return true
		}
	}
}
