package wait

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestMutexesLetTimePass would hang with the mutexes of package sync.
func TestMutexesLetTimePass(t *testing.T) {
	if InVirtualTime() {
		t.Error("InVirtualTime outside synctest: got true, want false")
	}

	var m Mutex
	var rw RWMutex
	for _, tt := range []struct{ hold, release, lock, unlock func() }{
		{m.Lock, m.Unlock, m.Lock, m.Unlock},
		{rw.Lock, rw.Unlock, rw.RLock, rw.RUnlock},
		{rw.RLock, rw.RUnlock, rw.Lock, rw.Unlock},
	} {
		synctest.Test(t, func(t *testing.T) {
			if !InVirtualTime() {
				t.Fatal("InVirtualTime under synctest: got false, want true")
			}

			began := time.Now()
			tt.hold()
			time.AfterFunc(time.Second, tt.release)
			tt.lock()
			tt.unlock()
			if waited := time.Since(began); waited < time.Second || waited > 1010*time.Millisecond {
				t.Errorf("waited %v for a lock that was held for a second, want 1s to 1.01s", waited)
			}
		})
	}
}
