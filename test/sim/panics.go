package sim

import (
	"fmt"
	"runtime/debug"

	"holdfast/internal/base/invariants"
)

// panicked returns the error for a panic in a node's process. A node with faulty storage may fail
// and start again, but no fault excuses a broken invariant, so that also fails the run.
func (w *World) panicked(p any) error {
	if violation, ok := p.(invariants.Violation); ok {
		w.fail("broken invariant: %s\n%s", violation, debug.Stack())
	}
	return fmt.Errorf("panic: %v\n%s", p, debug.Stack())
}
