// Package bubble runs tests that open a Pebble database in virtual time.
package bubble

import (
	"runtime"
	"testing"
	"testing/synctest"
)

// Test is like synctest.Test, but shares no pooled values with other tests. Pebble pools channels,
// and the process crashes if a channel that was made in a bubble is used outside it. The test must
// not run in parallel with others.
func Test(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	emptyPools()
	defer emptyPools()

	synctest.Test(t, test)
}

// emptyPools empties every sync.Pool, whose contents survive one collection.
func emptyPools() {
	runtime.GC()
	runtime.GC()
}
