package loadgen

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/admin/drill"
	"holdfast/internal/base/wait"
	"holdfast/internal/wire/nfsclient"
)

// WorkloadConfig configures StartWorkload. Zero values select the defaults.
type WorkloadConfig struct {
	// Mount creates the clients (see MountWith). Each worker has its own.
	Mount MountFunc
	// Dir names the directory that the workload creates in the export. It must not exist yet. If
	// empty, a name with a timestamp is used.
	Dir string
	// Writers is the number of workers that append records. Default 2.
	Writers int
	// FileBytes is the size at which a writer starts a new file, and Files is the number of files
	// that it keeps (older files are verified and removed). Defaults 8 MiB and 8.
	FileBytes int
	Files     int
	// Names is the number of files that the create-and-rename worker keeps. Older files are
	// removed. Default 200.
	Names int
	// LockInterval is how often another client tests a held lock. Default 20 ms.
	LockInterval time.Duration
}

func (cfg *WorkloadConfig) setDefaults() {
	if cfg.Dir == "" {
		cfg.Dir = fmt.Sprintf("workload-%d", time.Now().UnixNano())
	}
	cfg.Writers = cmp.Or(cfg.Writers, 2)
	cfg.FileBytes = cmp.Or(cfg.FileBytes, 8<<20)
	cfg.Files = cmp.Or(cfg.Files, 8)
	cfg.Names = cmp.Or(cfg.Names, 200)
	cfg.LockInterval = cmp.Or(cfg.LockInterval, 20*time.Millisecond)
}

// errorPause keeps a worker whose calls fail from spinning.
const errorPause = 50 * time.Millisecond

// worker is one activity of the workload. Workload.run calls step repeatedly until the workload
// stops. Afterwards, verify checks the worker's acknowledged operations against the state that a
// new client sees.
type worker interface {
	// step performs one unit of work and returns an error if the server reports a failure. Unless
	// ctx is canceled, step waits for the outcome of every request that it sends.
	step(ctx context.Context) error
	verify(ctx context.Context, fresh Client) error
}

// Workload is a running workload.
type Workload struct {
	cfg        WorkloadConfig
	dir        nfsclient.Handle
	acks       drill.AckLog // of the first writer
	lockWorker *lockWorker
	workers    []worker

	stopping chan struct{} // closed by Stop
	stopOnce sync.Once
	running  sync.WaitGroup

	ops, ackedBytes atomic.Uint64
	findings        findings

	mu      sync.Mutex // guards clients
	clients []Client
}

// Live holds counters for display while the workload runs.
type Live struct {
	Ops        uint64 // operations that succeeded
	AckedBytes uint64 // data bytes acknowledged as stable
	Errors     int
	LocksLost  int
	LocksHeld  int
	Reconnects uint64
	Retries    uint64
}

// StartWorkload mounts the clients and starts the workers, which run until Stop is called.
// Canceling ctx interrupts them, and Verify may then report unknown outcomes.
func StartWorkload(ctx context.Context, cfg WorkloadConfig) (*Workload, error) {
	cfg.setDefaults()
	w := &Workload{cfg: cfg, stopping: make(chan struct{})}
	if err := w.prepare(ctx); err != nil {
		w.closeClients(ctx)
		return nil, fmt.Errorf("loadgen: starting the workload: %w", err)
	}

	for _, activity := range w.workers {
		w.running.Go(func() { w.run(ctx, activity) })
	}
	return w, nil
}

// prepare creates the directory, the clients and the workers.
func (w *Workload) prepare(ctx context.Context) error {
	first, err := w.mount(ctx)
	if err != nil {
		return err
	}
	w.dir, err = first.Mkdir(ctx, first.Root(), w.cfg.Dir, 0o755)
	if err != nil {
		return err
	}

	makers := []func(context.Context) (worker, error){w.newLockWorker, w.newCounter, w.newNames}
	for i := range w.cfg.Writers {
		makers = append(makers, func(ctx context.Context) (worker, error) { return w.newWriter(ctx, i) })
	}
	for _, newWorker := range makers {
		activity, err := newWorker(ctx)
		if err != nil {
			return err
		}
		w.workers = append(w.workers, activity)
	}
	return nil
}

// mount returns a new client, which Close will close.
func (w *Workload) mount(ctx context.Context) (Client, error) {
	client, err := w.cfg.Mount(ctx)
	if err != nil {
		return nil, err
	}

	w.mu.Lock()
	w.clients = append(w.clients, client)
	w.mu.Unlock()
	return client, nil
}

func (w *Workload) closeClients(ctx context.Context) {
	w.mu.Lock()
	clients := w.clients
	w.clients = nil
	w.mu.Unlock()

	var wg sync.WaitGroup
	for _, client := range clients {
		// Any state left on the server expires with the lease.
		wg.Go(func() { _ = client.Close(ctx) })
	}
	wg.Wait()
}

// run repeats a worker's step until the workload stops, and records its failures.
func (w *Workload) run(ctx context.Context, activity worker) {
	for {
		select {
		case <-w.stopping:
			return
		case <-ctx.Done():
			return
		default:
		}

		err := activity.step(ctx)
		if err == nil {
			continue
		}
		if ctx.Err() != nil {
			return
		}
		w.findings.addError(err)
		w.pause(ctx, errorPause)
	}
}

// pause waits for d, or until the workload stops.
func (w *Workload) pause(ctx context.Context, d time.Duration) {
	if d <= 0 {
		return
	}
	wait.AtMost(ctx, d, w.stopping)
}

// recordOps counts successful operations and the bytes that they made stable.
func (w *Workload) recordOps(ops, bytes int) {
	w.ops.Add(uint64(ops))
	w.ackedBytes.Add(uint64(bytes))
}

// Live returns the counters.
func (w *Workload) Live() Live {
	live := Live{Ops: w.ops.Load(), AckedBytes: w.ackedBytes.Load(), LocksHeld: heldLocks}
	live.Errors, live.LocksLost = w.findings.counts()

	w.mu.Lock()
	defer w.mu.Unlock()
	for _, client := range w.clients {
		stats := client.Stats()
		live.Reconnects += stats.Reconnects
		live.Retries += stats.Retries
	}
	return live
}

// Gap returns the longest time that the first writer went without an acknowledged write in the
// window [from, to]. A gap that extends beyond the window counts in full. A gap that is still open
// counts until the end of the window.
func (w *Workload) Gap(from, to time.Time) time.Duration { return w.acks.LongestGap(from, to) }

// Stop waits for every worker to finish its current step and exit. The locks stay held. Stop may be
// called more than once.
func (w *Workload) Stop() {
	w.stopOnce.Do(func() { close(w.stopping) })
	w.running.Wait()
}

// Verify stops the workload, reads everything back through a new client and returns its findings.
// An error means that the verification could not be completed. Data loss appears in the report.
func (w *Workload) Verify(ctx context.Context) (Report, error) {
	w.Stop()

	fresh, err := w.mount(ctx)
	if err != nil {
		return w.report(), fmt.Errorf("loadgen: verifying: %w", err)
	}
	for _, activity := range w.workers {
		if err := activity.verify(ctx, fresh); err != nil {
			return w.report(), fmt.Errorf("loadgen: verifying: %w", err)
		}
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	for _, client := range w.clients {
		if n := client.Stats().LostState; n > 0 {
			w.findings.addError(fmt.Errorf("the server reported lost state to a client %d times", n))
		}
	}
	return w.report(), nil
}

func (w *Workload) report() Report {
	r := w.findings.report()
	r.Ops = w.ops.Load()
	r.AckedBytes = w.ackedBytes.Load()
	return r
}

// Close stops the workload if it is running and closes its clients, which releases its locks. The
// directory remains.
func (w *Workload) Close(ctx context.Context) {
	w.Stop()
	w.closeClients(ctx)
}
