package staging

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// LastStep runs the part of a move during which the owner of the files is closed, and gives it up
// if the target hangs. The zero value is ready for use.
type LastStep struct {
	working   sync.WaitGroup
	abandoned atomic.Bool
}

// Run calls work, but stops waiting for it once progress has stayed the same for timeout. A system
// call cannot be interrupted, so work then goes on in the background, and must not change the
// originals. target is the path of the disk to which work writes.
func (s *LastStep) Run(target string, timeout time.Duration, progress func() uint64, work func() error) error {
	done := make(chan error, 1)
	s.working.Go(func() { done <- work() })

	// Counting the checks keeps a pause of the whole process from looking like a hang.
	const checks = 10
	position := progress()
	for idle := 0; idle < checks; {
		select {
		case err := <-done:
			return err
		case <-time.After(timeout / checks):
		}

		idle++
		if now := progress(); now != position {
			position = now
			idle = 0
		}
	}

	s.abandoned.Store(true)
	return fmt.Errorf("the disk of %s has not responded for %v", target, timeout)
}

// Wait waits until the work has ended. abandoned means that Run has given up on it, so that
// whatever it has produced is out of date.
func (s *LastStep) Wait() (abandoned bool) {
	s.working.Wait()
	return s.Abandoned()
}

// Abandoned reports whether Run has given up on the work.
func (s *LastStep) Abandoned() bool { return s.abandoned.Load() }
