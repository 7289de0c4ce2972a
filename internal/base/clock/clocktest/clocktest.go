// Package clocktest lets tests check how long an operation takes, even on a busy machine.
package clocktest

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// grain is the resolution of a Stopwatch. A stall of the process adds at most this much to the
// measured time.
const grain = 10 * time.Millisecond

// Stopwatch measures the time during which this process was able to run. On an idle machine that
// equals real time; on a busy machine it excludes stalls, which also delay the code under test. Use
// it in tests that cannot use testing/synctest and must distinguish a short wait from a slightly
// longer timeout.
type Stopwatch struct {
	ticks atomic.Int64
	stop  func()
}

// Start returns a Stopwatch that runs until Stop is called or the test ends.
func Start(t testing.TB) *Stopwatch {
	done, ended := make(chan struct{}), make(chan struct{})
	s := &Stopwatch{stop: sync.OnceFunc(func() { close(done); <-ended })}
	ticker := time.NewTicker(grain) // drops ticks when the reader falls behind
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

// Stop stops the measurement and returns its result.
func (s *Stopwatch) Stop() time.Duration {
	s.stop()
	return s.Elapsed()
}
