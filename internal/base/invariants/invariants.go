// Package invariants supports assertions that cost too much for a release. They are compiled only
// with the build tag "invariants", which the tests, the simulator and the lab use:
//
//	if invariants.Enabled {
//		assertIndex(l)
//	}
//
// An assertion only looks at memory. It does no I/O, reads no clock, draws no random number and
// fills no cache, so that a simulation takes the same course with and without the tag. It fails
// only for a bug in Holdfast: a damaged disk or a hostile client is a reason for an error.
package invariants

import (
	"fmt"
	"os"
	"runtime/debug"
	"sync/atomic"
)

// Heading starts the report with which Failf ends the process.
const Heading = "fatal error: broken invariant: "

// Violation describes a broken invariant. It is the value of Failf's panic; see Intercept.
type Violation string

// interceptors counts the calls of Intercept that are in effect.
var interceptors atomic.Int64

// Failf reports a broken invariant and ends the process. A panic would not do: a node recovers from
// one by stopping the replica, another replica takes over, and the test passes.
func Failf(format string, args ...any) {
	violation := Violation(fmt.Sprintf(format, args...))
	if interceptors.Load() > 0 {
		panic(violation)
	}

	fmt.Fprintf(os.Stderr, "%s%s\n\n%s", Heading, violation, debug.Stack())
	os.Exit(2) // the status of a Go program that has panicked
}

// Intercept makes Failf panic with a Violation, in all goroutines, until restore is called. The
// caller must ensure that nothing recovers from such a panic without reporting it.
func Intercept() (restore func()) {
	interceptors.Add(1)
	return func() { interceptors.Add(-1) }
}

// Catch calls fn, and returns the violation that ended it, or "". It is for the tests of
// assertions, which must not run in parallel with other tests.
func Catch(fn func()) (violation Violation) {
	restore := Intercept()
	defer restore()

	defer func() {
		switch p := recover().(type) {
		case nil:
		case Violation:
			violation = p
		default:
			panic(p)
		}
	}()
	fn()
	return ""
}
