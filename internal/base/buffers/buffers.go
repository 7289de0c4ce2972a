// Package buffers recycles the buffers of large WRITEs. Newly allocated memory must be zeroed, and
// a steady stream of allocations triggers the garbage collector many times a second.
//
// Returning a buffer is optional: unreturned buffers are collected as usual.
package buffers

import (
	"math/bits"
	"sync"
)

// Clients' write sizes are powers of two, so there is one pool for each power of two from MinBytes
// to 1 MiB. Each buffer is one sixteenth larger than that, to fit the headers around the data.
const (
	minBits = 17
	maxBits = 20
	// MinBytes is the size of the smallest buffer worth recycling.
	MinBytes = 1 << minBits
)

var pools [maxBits - minBits + 1]sync.Pool // of *[]byte

// poolFor returns the pool for n bytes and the size of its new buffers, or nil if no pool fits.
func poolFor(n int) (*sync.Pool, int) {
	power := bits.Len(uint(n)) - 1 // the logarithm of n to base 2, rounded down
	if power < minBits || power > maxBits {
		return nil, 0
	}

	payload := 1 << power
	size := payload + payload/16 // with room for the headers around the data
	if n > size {
		return nil, 0
	}
	return &pools[power-minBits], size
}

// Get returns a buffer of n bytes. The buffer is not zeroed and may hold another client's data.
func Get(n int) []byte {
	pool, size := poolFor(n)
	if pool == nil {
		return make([]byte, n)
	}

	// A recycled buffer may be too small, because Put also accepts the tail of one.
	if recycled, ok := pool.Get().(*[]byte); ok && cap(*recycled) >= n {
		return (*recycled)[:n]
	}
	return make([]byte, n, size)
}

// Put recycles b, including its spare capacity. The caller must not use the memory afterward. b may
// be the tail of a buffer returned by Get: even if a header is sliced off on each use, the buffer
// stays large enough to be reused many times.
func Put(b []byte) {
	if pool, _ := poolFor(cap(b)); pool != nil {
		pool.Put(&b)
	}
}
