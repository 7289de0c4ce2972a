// Package nodetest runs clusters of real nodes in the test's process.
//
// Within Run, time is virtual, and each node has a machine of its own on a simulated network
// (package platformtest). A wait then costs only the work that the nodes do meanwhile, and its
// length does not depend on the load of the real machine. Files are real, and take no time.
// Node.Pause, Node.LimitCPU and Disk.SetSpeed make a node slow.
//
// The seed decides the faults, the data and the nodes' random numbers, but Go still schedules the
// goroutines, so a failure may need -count to recur. test/sim repeats a run exactly.
//
// Outside Run, a cluster uses real time and loopback sockets. That is for benchmarks, and for tests
// in which another program connects.
//
// The tests are below test/node, with a package for each subject. Those of one package cannot run
// in parallel, so a package that takes more than half a minute should be split.
package nodetest

import (
	"cmp"
	"os"
	"runtime"
	"runtime/debug"
	"testing"
	"time"

	"holdfast/test/bubble"
	"holdfast/test/tier"
)

// Timeout limits each wait in a test.
const Timeout = 2 * time.Minute

// Run runs a test in virtual time, and fails if it leaves a goroutine behind. The test cannot have
// subtests, or run in parallel with others.
//
// If the test hangs without using the CPU, a goroutine waits for a sync.Mutex whose holder waits
// for time to pass. The dump of `go test -timeout` shows which; make it a wait.Mutex.
func Run(t *testing.T, test func(t *testing.T)) {
	t.Helper()

	// Without GOGC, a witness would tune the garbage collector of the whole process.
	t.Setenv("GOGC", cmp.Or(os.Getenv("GOGC"), "100"))

	// Collecting garbage less often trades memory for speed.
	previousPercent := debug.SetGCPercent(400)
	defer debug.SetGCPercent(previousPercent)

	// In virtual time, there is rarely work for a second thread, and looking for some takes a sixth
	// of the CPU time. The nightly run keeps all threads, for the orders of events that they add.
	if os.Getenv("GOMAXPROCS") == "" {
		previousThreads := runtime.GOMAXPROCS(tier.Size(1, runtime.GOMAXPROCS(0)))
		defer runtime.GOMAXPROCS(previousThreads)
	}

	bubble.Test(t, func(t *testing.T) {
		// Some goroutines end only at their next timer.
		t.Cleanup(func() { time.Sleep(Timeout) })
		test(t)
	})
}

// Subtest is t.Run around Run.
func Subtest(t *testing.T, name string, test func(t *testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { Run(t, test) })
}

// Await polls until ok returns true, and fails the test with the result of why after Timeout. The
// conditions are visible only from outside, so there is no event to wait on.
func Await(t testing.TB, ok func() bool, why func() string) {
	t.Helper()
	began := time.Now()
	for !ok() {
		if time.Since(began) > Timeout {
			t.Fatalf("waited %v: %s", Timeout, why())
		}

		// The pause grows with the wait, so that a long wait needs few polls.
		pause := 5*time.Millisecond + time.Since(began)/4
		time.Sleep(min(pause, time.Second))
	}
}
