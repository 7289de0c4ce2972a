package platformtest

import (
	"slices"
	"sync"
	"time"
)

// The CPU time that a process with a limit spends. Each cost includes the work that the call leads
// to, and is an estimate for a node on a small cloud instance.
const (
	connectionCost = 20 * time.Microsecond  // accepting or dialing
	setupCost      = 200 * time.Microsecond // a new connection's goroutine and buffers, at its first read
	readCost       = 60 * time.Microsecond
	writeCost      = 40 * time.Microsecond
	byteCost       = 3 * time.Nanosecond // for each byte that is read or written
)

const (
	// quotaPeriod is the default of cpu.cfs_period_us.
	quotaPeriod = 100 * time.Millisecond
	// timeSlice is how long Go lets a goroutine run while others wait.
	timeSlice = 10 * time.Millisecond
)

// cpu schedules the work of one process on one core. The network's lock guards it. Until the
// process is paused or limited, nothing waits and nothing costs time.
//
// Goroutines cannot be stopped from outside, so the process is held where it meets its machine.
// Input blocks until the goroutine's turn has come. Output never blocks, but takes effect only when
// the process runs: its caller may hold a sync.Mutex, and waiting for that would stop virtual time.
type cpu struct {
	pausedUntil time.Time
	busyUntil   time.Time // the end of the work that has been charged

	quota       time.Duration // CPU time in each quotaPeriod; 0 if there is no limit
	periodStart time.Time
	used        time.Duration // since periodStart, plus what earlier periods were overdrawn by

	runQueue []*turn
	held     []func()    // the output of the stopped process, in order
	timer    *time.Timer // calls schedule; nil until something has had to wait
}

// turn is a goroutine's place in the run queue.
type turn struct {
	cost    time.Duration
	granted bool
	changed *sync.Cond
}

// stoppedFor returns for how much longer the process is paused or throttled, or 0 if it runs.
func (c *cpu) stoppedFor() time.Duration {
	left := max(time.Until(c.pausedUntil), 0)
	if c.quota == 0 {
		return left
	}

	usedPeriods := c.used / c.quota
	throttledUntil := c.periodStart.Add(usedPeriods * quotaPeriod)
	return max(left, time.Until(throttledUntil))
}

// untilFree returns the time until another goroutine can run.
func (c *cpu) untilFree() time.Duration { return max(c.stoppedFor(), time.Until(c.busyUntil)) }

// charge accounts for work, which delays all that follows it.
func (c *cpu) charge(cost time.Duration) {
	if c.quota == 0 {
		return
	}

	endedPeriods := time.Since(c.periodStart) / quotaPeriod
	c.periodStart = c.periodStart.Add(endedPeriods * quotaPeriod)
	c.used = max(c.used-endedPeriods*c.quota, 0) + cost

	unfinished := max(time.Until(c.busyUntil), 0)
	c.busyUntil = time.Now().Add(unfinished + cost)
}

// Pause stops the process for a while, as SIGSTOP and a later SIGCONT do, and returns at once. The
// process reads, writes, accepts and dials nothing, and renews no address. Its machine still
// completes connections, and acknowledges and buffers data. Its timers still fire; see
// AwaitRunning. A new pause replaces the current one, so a duration of 0 resumes the process.
func (p *Process) Pause(duration time.Duration) {
	defer p.net.lock()()
	p.cpu.pausedUntil = time.Now().Add(duration)
	p.schedule()
}

// Paused reports whether a pause is in progress.
func (p *Process) Paused() bool {
	defer p.net.lock()()
	return p.paused()
}

func (p *Process) paused() bool { return time.Now().Before(p.cpu.pausedUntil) }

// LimitCPU gives the process a share of one core, between 0 and 1, as a cgroup's quota does. Its
// connections, reads, writes and bytes then cost time, and wait in one queue. Once it has used its
// share of 100 ms, it is stopped for the rest of that period. A share of 0 lifts the limit.
func (p *Process) LimitCPU(share float64) {
	defer p.net.lock()()

	// The periods of different machines are not aligned.
	phase := time.Duration(p.net.rand.Int64N(int64(quotaPeriod)))
	p.cpu.periodStart = time.Now().Add(-phase)
	p.cpu.quota = time.Duration(share * float64(quotaPeriod))
	p.cpu.used = 0
	p.schedule()
}

// AwaitRunning blocks while the process is paused or throttled. Calling it after a timer has fired
// makes that timer as late as a real one. It skips the run queue, because Go also runs a goroutine
// that a timer has woken ahead of the others.
func (p *Process) AwaitRunning() {
	defer p.net.lock()()

	running := false
	changed := sync.NewCond(&p.net.mu)
	p.whenRunning(func() {
		running = true
		changed.Broadcast()
	})
	for !running {
		changed.Wait()
	}
}

// AwaitTurn blocks for as long as a message that arrives now would wait to be read.
func (p *Process) AwaitTurn() {
	// In virtual time, this lets the goroutines that are runnable join the queue first.
	time.Sleep(time.Nanosecond)
	p.work(0 /* cost */)
}

// whenRunning calls output now or, if the process is stopped, when it runs again or is killed.
func (p *Process) whenRunning(output func()) {
	p.cpu.held = append(p.cpu.held, output)
	p.schedule()
}

// transmit is like whenRunning for a write of size bytes, which is lost if the process is killed
// first.
func (p *Process) transmit(size int, send func()) {
	p.whenRunning(func() {
		if !p.dead {
			p.cpu.charge(writeCost + time.Duration(size)*byteCost)
			send()
		}
	})
}

// work waits for the caller's turn, and charges its cost. The caller does not hold the lock.
func (p *Process) work(cost time.Duration) {
	defer p.net.lock()()
	unbound := socket{owner: p, changed: sync.Cond{L: &p.net.mu}}
	unbound.awaitTurn(cost)
}

// awaitTurn blocks until the socket's goroutine gets the CPU, and charges its cost. It returns
// early if the socket is closed, because the closer may wait for the goroutine under a sync.Mutex.
func (s *socket) awaitTurn(cost time.Duration) {
	cpu := &s.owner.cpu
	next := &turn{cost: cost, changed: &s.changed}

	// A goroutine that has not blocked since its last turn keeps the CPU. That is how one loop
	// accepts a burst of connections before any of them is served.
	neverBlocked := s.lastTurn.Equal(time.Now())
	if neverBlocked && s.ranFor < timeSlice {
		s.ranFor += cost
		cpu.runQueue = slices.Insert(cpu.runQueue, 0, next)
	} else {
		s.ranFor = cost
		cpu.runQueue = append(cpu.runQueue, next)
	}

	s.owner.schedule()
	for !next.granted && !s.closed {
		s.changed.Wait()
	}
	s.lastTurn = time.Now()
}

// schedule runs all that may run now, and sets the timer for the rest.
func (p *Process) schedule() {
	cpu := &p.cpu
	for len(cpu.held) > 0 && cpu.stoppedFor() == 0 {
		output := cpu.held[0]
		cpu.held = slices.Delete(cpu.held, 0, 1)
		output()
	}

	for len(cpu.runQueue) > 0 && cpu.untilFree() == 0 {
		next := cpu.runQueue[0]
		cpu.runQueue = cpu.runQueue[1:]
		cpu.charge(next.cost)
		next.granted = true
		next.changed.Broadcast()
	}

	switch {
	case len(cpu.held) > 0:
		p.scheduleAfter(cpu.stoppedFor())
	case len(cpu.runQueue) > 0:
		p.scheduleAfter(cpu.untilFree())
	}
}

func (p *Process) scheduleAfter(delay time.Duration) {
	if p.cpu.timer == nil {
		p.cpu.timer = p.net.after(delay, p.schedule)
		return
	}
	p.cpu.timer.Reset(delay)
}
