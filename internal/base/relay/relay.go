// Package relay lets the reader of a connection run an errand between two messages, such as a write
// to a disk, which saves waking another thread. If the errand takes long, another goroutine reads
// on: a disk that hangs does not stop the connection.
package relay

import (
	"sync"
	"time"

	"holdfast/internal/base/wait"
)

// lookEvery is how often it is looked whether the same errand still runs. A busy node wakes as
// often for its ticks; a timer for each errand would cost what the errand saves.
const lookEvery = 20 * time.Millisecond

// Step reads and handles the next message. It may return an errand, or an error.
type Step func() (errand func(), err error)

// Run calls step, one call at a time, until it fails, and returns its error. An errand runs before
// the next step, but delays it by 40 ms at most. Run does not wait for errands that it has left
// behind: that is for whom they work for.
func Run(step Step) error {
	for {
		errand, err := step()
		if err != nil {
			return err
		}
		if errand != nil {
			// Not in this goroutine, which has to return when the connection ends.
			r := &relay{step: step, end: make(chan error, 1)}
			go r.run(errand)
			return <-r.end
		}
	}
}

type relay struct {
	step Step
	end  chan error

	mu sync.Mutex
	// begun counts errands. away is the number of the one that the reader is on; 0: none. seen is
	// begun as of the last look.
	begun, away, seen uint64
	looking           bool // a look is due
}

// run is the reader, until the end or until another takes its place.
func (r *relay) run(errand func()) {
	for errand == nil || r.leaveFor(errand) {
		var err error
		if errand, err = r.step(); err != nil {
			r.end <- err
			return
		}
	}
}

// leaveFor runs an errand, and reports whether the caller is still the reader.
func (r *relay) leaveFor(errand func()) bool {
	r.mu.Lock()
	r.begun++
	mine := r.begun
	r.away = mine
	if !r.looking {
		r.looking = true
		time.AfterFunc(wait.UntilBeat(lookEvery), r.look)
	}
	r.mu.Unlock()

	errand()

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.away != mine {
		return false
	}
	r.away = 0
	return true
}

// look takes the place of a reader that has been away since the last look.
func (r *relay) look() {
	r.mu.Lock()
	r.looking = r.begun != r.seen
	r.seen = r.begun
	stuck := !r.looking && r.away != 0
	if stuck {
		r.away = 0
	}
	if r.looking {
		time.AfterFunc(wait.UntilBeat(lookEvery), r.look)
	}
	r.mu.Unlock()
	if stuck {
		r.run(nil)
	}
}

// Streak tells whether a reader is likely to have time for an errand, by the messages so far.
type Streak int

// longStreak is after how many messages in a row the next is expected to be like them.
const longStreak = 8

// Add notes whether a message came alone, and reports whether many in a row did.
func (s *Streak) Add(alone bool) bool {
	if *s = min(*s+1, longStreak); !alone {
		*s = 0
	}
	return *s == longStreak
}
