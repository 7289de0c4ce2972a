// Package clocktest lets tests bound real time on a busy machine.
package clocktest

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// grain is the resolution of a Stopwatch, and the most that one stall adds to it.
const grain = 10 * time.Millisecond

// Stopwatch measures the time in which this process got to run. On a quiet machine that is real
// time; a stall, which holds up the code under test too, is left out. It is for tests that cannot
// use testing/synctest and must tell a short wait from a timeout that is not much longer.
type Stopwatch struct {
	ticks atomic.Int64
	stop  func()
}

// Start returns a Stopwatch that runs until Stop is called or the test ends.
func Start(t testing.TB) *Stopwatch {
	done, ended := make(chan struct{}), make(chan struct{})
	s := &Stopwatch{stop: sync.OnceFunc(func() { close(done); <-ended })}
	ticker := time.NewTicker(grain) // drops the ticks that its reader is too late for
	go func() {
		defer close(ended)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				s.ticks.Add(1)
			case <-done:
				return
			}
		}
	}()
	t.Cleanup(s.stop)
	return s
}

// Elapsed returns the time measured so far.
func (s *Stopwatch) Elapsed() time.Duration { return time.Duration(s.ticks.Load()) * grain }

// Stop ends the measurement and returns its result.
func (s *Stopwatch) Stop() time.Duration {
	s.stop()
	return s.Elapsed()
}
