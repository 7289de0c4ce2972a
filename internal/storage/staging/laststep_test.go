package staging

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestLastStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var step LastStep
		var progress atomic.Uint64
		slow := func() error {
			for range 10 {
				time.Sleep(time.Second)
				progress.Add(1)
			}
			return nil
		}
		if err := step.Run("/disk", 2*time.Second, progress.Load, slow); err != nil || step.Wait() {
			t.Errorf("a slow step: got %v, want it to complete", err)
		}

		began := time.Now()
		thaw := make(chan error)
		err := step.Run("/disk", 2*time.Second, progress.Load, func() error { return <-thaw })
		if waited := time.Since(began); err == nil || waited > 2*time.Second {
			t.Errorf("a hung step: got %v after %v, want an error within 2 s", err, waited)
		}

		close(thaw)
		if !step.Wait() {
			t.Error("a hung step does not count as abandoned")
		}
	})
}
