package transitions

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
	"holdfast/test/tier"
)

// An interruption is something that happens to a node just before it changes a name on a disk.
type interruption struct {
	name string
	// strike runs in place of the change, which is made if it returns nil.
	strike func(s *site, change nodetest.Change) error
	// overcome runs in the test's goroutine once strike has begun. It leaves the node running.
	overcome func(s *site, change nodetest.Change)
}

var interruptions = []interruption{
	{
		// The next process sees changes that the power cut in the end may yet undo.
		name:   "kill",
		strike: awaitKill,
		overcome: func(s *site, _ nodetest.Change) {
			s.Kill(s.node)
			s.Start(s.node)
		},
	},
	{
		name:   "power cut",
		strike: awaitKill,
		overcome: func(s *site, _ nodetest.Change) {
			s.PowerOff(s.node)
			s.Start(s.node)
		},
	},
	{
		name: "hang",
		strike: func(s *site, change nodetest.Change) error {
			if drive := s.node.Drives.At(change.Path); drive != nil {
				drive.Hang()
			} else {
				time.Sleep(hangTime)
			}
			return nil
		},
		overcome: func(s *site, change nodetest.Change) {
			time.Sleep(hangTime / 2)
			s.expectSettingsFollowed()
			if drive := s.node.Drives.At(change.Path); drive != nil {
				s.AwaitStatus(s.node, func(status *api.Status) bool {
					return slices.ContainsFunc(status.Alerts, isAboutDisk)
				})
				drive.Release()
			}
		},
	},
	{name: "I/O error", strike: failWith(syscall.EIO), overcome: restartLater},
	{name: "full disk", strike: failWith(syscall.ENOSPC), overcome: restartLater},
}

// hangTime is longer than the node waits for any disk.
const hangTime = 16 * time.Second

func isAboutDisk(alert api.Alert) bool {
	return alert.Code == "disk-hangs" || alert.Code == "disk-failed"
}

func awaitKill(_ *site, change nodetest.Change) error {
	<-change.Killed
	return errors.New("the process is gone")
}

func failWith(err error) func(*site, nodetest.Change) error {
	return func(*site, nodetest.Change) error { return err }
}

// restartLater lets the node deal with an error, and then restarts it. That brings a failed disk
// back, and ends the pause of a move.
func restartLater(s *site, _ nodetest.Change) {
	time.Sleep(5 * time.Second)
	if s.node.Ended() {
		_ = s.AwaitExit(s.node) // the node stops if its data directory fails
	} else {
		s.expectSettingsFollowed()
		s.PowerOff(s.node)
	}
	s.Start(s.node)
}

// TestInterruptions checks that each transition comes to its end with all data, wherever it is
// interrupted, and that another volume keeps following its settings meanwhile. The standard run
// takes a sample of the steps.
func TestInterruptions(t *testing.T) {
	stride := tier.Size(29, 1)
	offset := int(seed.Value(t) % uint64(stride))

	for _, transition := range transitions {
		var steps int
		nodetest.Subtest(t, transition.name, func(t *testing.T) { steps = countSteps(t, transition) })
		if steps == 0 && !t.Failed() {
			steps = maxSteps // -run has left the counting out
		}

		for _, interruption := range interruptions {
			for step := 1; step <= steps; step++ {
				offset++
				if offset%stride != 0 {
					continue
				}
				name := fmt.Sprintf("%s, %s at step %d", transition.name, interruption.name, step)
				nodetest.Subtest(t, name, func(t *testing.T) { interrupt(t, transition, interruption, step) })
			}
		}
	}
}

// maxSteps is more than any transition takes.
const maxSteps = 100

// countSteps returns the number of changes that a transition makes if nothing interrupts it.
func countSteps(t *testing.T, transition transition) int {
	s := newSite(t, transition)
	var steps atomic.Int32
	s.atEachStep(func(nodetest.Change) error {
		steps.Add(1)
		return nil
	})

	s.Must(transition.begin(s))
	transition.awaitEnd(s)
	if count := steps.Load(); count == 0 || count > maxSteps {
		t.Errorf("the transition has %d steps, want 1 to %d", count, maxSteps)
	}
	return int(steps.Load())
}

func interrupt(t *testing.T, transition transition, interruption interruption, step int) {
	s := newSite(t, transition)
	var steps atomic.Int32
	struck := make(chan nodetest.Change, 1)
	s.atEachStep(func(change nodetest.Change) error {
		if int(steps.Add(1)) != step {
			return nil
		}
		struck <- change
		return interruption.strike(s, change)
	})

	// The request may not return until the interruption is over, and may fail with it.
	requested := make(chan struct{})
	var err error
	go func() {
		defer close(requested)
		err = transition.begin(s)
	}()

	select {
	case change := <-struck:
		t.Logf("interrupted at %s %s", change.Op, change.Path)
		interruption.overcome(s, change)
	case <-time.After(nodetest.Timeout):
		// The order of the goroutines has saved a step.
		s.node.Drives.Interrupt(nil)
	}

	<-requested
	for began := time.Now(); err != nil && time.Since(began) < nodetest.Timeout; err = transition.begin(s) {
		wait.Pause(t.Context(), time.Second)
	}
	s.Must(err)
	transition.awaitEnd(s)

	// The end must be durable too.
	s.PowerOff(s.node)
	s.Start(s.node)
	transition.awaitEnd(s)
}

// atEachStep is Drives.Interrupt for the first node. It leaves out the sync with which the node
// starts, when it cannot be killed yet.
func (s *site) atEachStep(f func(nodetest.Change) error) {
	var renamed atomic.Bool
	s.node.Drives.Interrupt(func(change nodetest.Change) error {
		if change.Op == "Rename" && filepath.Dir(change.Path) == s.node.Dir {
			renamed.Store(true)
		}
		if change.Op == "SyncDir" && change.Path == s.node.Dir && !renamed.Swap(false) {
			return nil
		}
		return f(change)
	})
}
