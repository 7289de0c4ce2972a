package wait

import (
	"sync"
	"time"
)

// Mutex is a sync.Mutex whose holder may wait for a timer, the network or free disk space. Virtual
// time stands still while a goroutine waits for a sync.Mutex, so such a holder would never wake.
// For the same reason, a mutex that is held while locking a Mutex must be a Mutex too.
type Mutex struct{ sync.Mutex }

// Lock locks m. In virtual time it polls, because blocking would stop the clock.
func (m *Mutex) Lock() {
	if m.TryLock() {
		return
	}
	if InVirtualTime() {
		poll(m.TryLock)
		return
	}
	m.Mutex.Lock()
}

// RWMutex is to sync.RWMutex what Mutex is to sync.Mutex.
type RWMutex struct{ sync.RWMutex }

// Lock locks m for writing. In virtual time it polls, because blocking would stop the clock.
func (m *RWMutex) Lock() {
	if m.TryLock() {
		return
	}
	if InVirtualTime() {
		poll(m.TryLock)
		return
	}
	m.RWMutex.Lock()
}

// RLock locks m for reading. In virtual time it polls, because blocking would stop the clock.
func (m *RWMutex) RLock() {
	if m.TryRLock() {
		return
	}
	if InVirtualTime() {
		poll(m.TryRLock)
		return
	}
	m.RWMutex.RLock()
}

// poll sleeps until try succeeds, which lets virtual time pass.
func poll(try func() bool) {
	pause := time.Microsecond
	for !try() {
		time.Sleep(pause)
		pause = min(2*pause, 10*time.Millisecond)
	}
}
