package clock

import (
	"sync/atomic"
	"time"
)

// moment is for how long a Recent keeps its value.
const moment = 100 * time.Millisecond

// Recent keeps for a moment what is dear to find out, for many who ask at the same beat. Nobody
// waits for another who finds it out. The zero value is ready for use.
type Recent[T any] struct{ last atomic.Pointer[found[T]] }

type found[T any] struct {
	value T
	at    time.Time
}

// Get returns what find returns, or did a moment ago. The value must not be changed.
func (r *Recent[T]) Get(find func() T) T {
	now := time.Now()
	f := r.last.Load()
	if f == nil || now.Sub(f.at) >= moment {
		f = &found[T]{find(), now}
		r.last.Store(f)
	}
	return f.value
}

// Forget has the next Get find the value out anew.
func (r *Recent[T]) Forget() { r.last.Store(nil) }
