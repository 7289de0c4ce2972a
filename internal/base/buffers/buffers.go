// Package buffers keeps the memory of large WRITEs for the next ones. New memory has to be cleared,
// and a stream of it has the garbage collector run many times a second.
//
// Giving back is optional: what does not come back is collected as usual.
package buffers

import (
	"math/bits"
	"sync"
)

// Clients write in powers of two, so there is one pool for each from MinBytes to 1 MiB. Its buffers
// are a sixteenth longer, for the headers around the data.
const (
	minBits, maxBits = 17, 20
	// MinBytes is the least that is worth giving back.
	MinBytes = 1 << minBits
)

var pools [maxBits - minBits + 1]sync.Pool // of *[]byte

// poolFor returns the pool for n bytes and how long its new buffers are, or nil.
func poolFor(n int) (*sync.Pool, int) {
	power := bits.Len(uint(n)) - 1
	if power < minBits || power > maxBits {
		return nil, 0
	}
	if size := 1<<power + 1<<power/16; n <= size {
		return &pools[power-minBits], size
	}
	return nil, 0
}

// Get returns n bytes of any content, such as what another client has written.
func Get(n int) []byte {
	pool, size := poolFor(n)
	if pool == nil {
		return make([]byte, n)
	}
	if b, ok := pool.Get().(*[]byte); ok && cap(*b) >= n {
		return (*b)[:n]
	}
	return make([]byte, n, size)
}

// Put gives back b up to its capacity, which nobody may use any more. It may be the tail of what
// Get has returned: a buffer that loses a header each time still lasts for many uses.
func Put(b []byte) {
	if pool, _ := poolFor(cap(b)); pool != nil {
		pool.Put(&b)
	}
}
