package clock

import (
	"sync/atomic"
	"time"
)

// recentTTL is how long a Recent caches its value.
const recentTTL = 100 * time.Millisecond

// Recent briefly caches a value that is expensive to compute and that many callers request on the
// same tick. Callers never wait for each other's computation. The zero value is ready for use.
type Recent[T any] struct {
	last atomic.Pointer[cachedValue[T]]
}

type cachedValue[T any] struct {
	value T
	at    time.Time
}

// Get returns the cached value if it is fresh, and otherwise calls find. The caller must not modify
// the value.
func (r *Recent[T]) Get(find func() T) T {
	now := time.Now()
	cached := r.last.Load()
	if cached == nil || now.Sub(cached.at) >= recentTTL {
		cached = &cachedValue[T]{value: find(), at: now}
		r.last.Store(cached)
	}
	return cached.value
}

// Forget makes the next Get recompute the value.
func (r *Recent[T]) Forget() { r.last.Store(nil) }
