package volumeserver

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxIdleWorkers and workerIdleTimeout bound the memory in the stacks of a volume's idle
	// workers.
	maxIdleWorkers    = 64
	workerIdleTimeout = time.Second

	// maxBatchedBytes is the most data that a read in a batch may ask for. A larger one is worth a
	// worker and a system call of its own.
	maxBatchedBytes = 16 << 10
	// maxCorked is the number of replies that are sent even though more reads are queued.
	maxCorked = 16
	// workPerWorker is the amount of queued work for which it pays to wake another processor. It is
	// also about one read from an NVMe disk, so such reads all start at once.
	workPerWorker = 100 * time.Microsecond
)

// job is work for a workerPool. Unlike a function value, it needs no allocation.
type job interface{ work() }

// workerPool runs jobs on goroutines whose stacks have grown already. Growing a new stack costs
// more than a small read does. The garbage collector shrinks an idle worker's stack again, but that
// is one copy for each collection instead of several for each read.
//
// A job never waits for a worker, because all others may be waiting for a disk. The limits on the
// requests in flight bound their number.
type workerPool struct {
	tasks *tasks // owns the goroutines

	mu sync.Mutex
	// idle has the inboxes of the idle workers. The last is used first, so that spare ones time
	// out.
	idle []chan job
}

// start has a worker do a job, and returns at once.
func (p *workerPool) start(next job) {
	p.mu.Lock()
	last := len(p.idle) - 1
	if last < 0 {
		p.mu.Unlock()
		p.tasks.Go(func() { p.run(next) })
		return
	}
	inbox := p.idle[last]
	p.idle = p.idle[:last]
	p.mu.Unlock()

	inbox <- next
}

// run is a worker.
func (p *workerPool) run(first job) {
	inbox := make(chan job, 1)
	timeout := time.NewTimer(workerIdleTimeout)
	defer timeout.Stop()

	for next := first; next != nil; next = p.awaitJob(inbox, timeout) {
		next.work()
	}
}

// awaitJob returns a worker's next job, or nil if the worker must end.
func (p *workerPool) awaitJob(inbox chan job, timeout *time.Timer) job {
	p.mu.Lock()
	if len(p.idle) == maxIdleWorkers {
		p.mu.Unlock()
		return nil
	}
	p.idle = append(p.idle, inbox)
	p.mu.Unlock()

	timeout.Reset(workerIdleTimeout)
	select {
	case next := <-inbox:
		return next
	case <-timeout.C:
	case <-p.tasks.ctx.Done():
	}

	p.mu.Lock()
	i := slices.Index(p.idle, inbox)
	if i < 0 {
		p.mu.Unlock()
		return <-inbox // start has chosen this worker in the meantime
	}
	p.idle = slices.Delete(p.idle, i, i+1)
	p.mu.Unlock()
	return nil
}

// readQueue holds the small reads of a busy connection. Workers take them one at a time. Their
// replies are corked: they stay in the connection's output until the queue is empty or there are
// maxCorked of them, and then leave with one system call.
//
// Any read may turn out to wait for the disk, even forever. Therefore:
//
// Invariant: a worker that starts a read while others are queued or replies are corked makes sure
// that another worker is on its way. That one takes over as soon as it gets a processor, as a
// goroutine for each read would. If none is idle, the runtime first has to take one from a blocked
// system call, which can last 10 ms; a connection that keeps reading slowly therefore bypasses its
// queue. Idle processors thus shorten the batches, and busy ones leave them whole.
//
// A timer would not do in its place. Timers take a millisecond, which is ten reads from a fast
// disk.
type readQueue struct {
	pool *workerPool
	conn interface{ Flush() }

	readTimeNS atomic.Int64 // a moving average; see noteRead

	mu       sync.Mutex
	reads    []job // those from head on are queued
	head     int
	corked   int // reads that have ended since the last flush
	arriving int // workers that were started for this queue, and have not looked at it yet
}

// noteRead updates the estimate of how long a read takes. A lost update does no harm.
func (q *readQueue) noteRead(took time.Duration) {
	const weight = 16 // of the average against the new sample
	average := q.readTimeNS.Load()
	sample := int64(min(took, 2*workPerWorker)) // one preemption must not distort it for long
	q.readTimeNS.Store(average + (sample-average)/weight)
}

// add queues a read, which must leave its reply in the connection's output.
func (q *readQueue) add(read job) {
	q.mu.Lock()
	// The slice must not grow forever if the queue never runs empty.
	if q.head > len(q.reads)/2 {
		q.reads = slices.Delete(q.reads, 0, q.head)
		q.head = 0
	}
	q.reads = append(q.reads, read)

	queuedWork := time.Duration(q.queuedLocked()) * time.Duration(q.readTimeNS.Load())
	needsWorker := q.arriving <= int(queuedWork/workPerWorker)
	if needsWorker {
		q.arriving++
	}
	q.mu.Unlock()

	if needsWorker {
		q.pool.start(q)
	}
}

func (q *readQueue) queuedLocked() int { return len(q.reads) - q.head }

// work implements job. It serves reads until none is queued and no reply is corked.
func (q *readQueue) work() {
	q.mu.Lock()
	q.arriving--

	for q.queuedLocked() > 0 || q.corked > 0 {
		if q.queuedLocked() == 0 || q.corked >= maxCorked {
			q.corked = 0
			q.mu.Unlock()
			q.conn.Flush() // It never waits for the client.
			q.mu.Lock()
			continue
		}

		read := q.reads[q.head]
		q.reads[q.head] = nil
		q.head++
		needsWorker := q.arriving == 0 && (q.queuedLocked() > 0 || q.corked > 0)
		if needsWorker {
			q.arriving++
		}
		q.mu.Unlock()

		if needsWorker {
			q.pool.start(q)
		}
		read.work()

		q.mu.Lock()
		q.corked++
	}
	q.mu.Unlock()
}
