package work

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

func init() { registry["load"] = with(runLoad) }

// LoadArgs describes the load that one guest puts on a mount, until it is told to stop.
type LoadArgs struct {
	Dir string // on the mount, the same for all guests
	// Name identifies the guest.
	Name string
	// Holds makes this guest hold a lock for the whole run while the other guests try to take it.
	Holds bool
	// ProbeOnly disables everything except the gap probe and Fsx.
	ProbeOnly bool
	// NoLocks disables locking, for mounts with local-only locks.
	NoLocks bool
	// Fsx is the number of files that get random operations, which are reproducible from Seed.
	// Sparse adds the operations introduced in NFSv4.2.
	Fsx    int
	Seed   uint64
	Sparse bool
	// Fills means that the file system may sometimes be full. ENOSPC is then counted and the
	// operation is retried.
	Fills bool
}

// Beat is a load event that reports what the probe saw since the previous beat. A stuck probe sends
// no beats.
type Beat struct {
	// OK is the number of acknowledged probe writes.
	OK int
	// LongestGap is the longest time between two consecutive acknowledgments, the second of which
	// is in this beat.
	LongestGap time.Duration
	// Holding is set in a separate event when the lock for LoadArgs.Holds has been acquired.
	Holding bool `json:",omitempty"`
	// Full is set in a separate event when the file system is out of space; see LoadArgs.Fills.
	Full bool `json:",omitempty"`
	// Error is set in a separate event when an unexpected error occurs.
	Error string `json:",omitempty"`
}

// LoadResult records what a load did, and therefore what verification must find.
type LoadResult struct {
	Name       string
	Probes     int
	LongestGap time.Duration
	Written    []int // acknowledged records, by writer
	Appended   int   // records
	Increments int   // of the shared counter
	Won        []int // claims that this guest won
	Tried      int   // claims that this guest tried, from 0
	Named      int   // rounds of creating, renaming and linking
	Full       int   // out-of-space errors
	Fsx        []FsxResult
	Errors     []string
	// ErrorCount is the total number of errors. Errors holds the first few.
	ErrorCount int
}

// AckedBytes returns the amount of data that the server has acknowledged as durable.
func (r *LoadResult) AckedBytes() int64 {
	records := 0
	for _, n := range r.Written {
		records += n
	}
	return int64(records)*recordSize + int64(r.Appended)*appendSize + int64(r.Probes)*probeSize
}

// FsxOps returns the number of random operations.
func (r *LoadResult) FsxOps() (ops int) {
	for _, f := range r.Fsx {
		ops += f.Ops
	}
	return ops
}

const (
	writers       = 2
	recordSize    = 8 << 10
	writerRecords = 2048 // a writer wraps to the start of its file after this many records
	appendSize    = 120
	probeSize     = 4 << 10
	probeEvery    = 10 * time.Millisecond
	beatEvery     = 100 * time.Millisecond
	keepNames     = 20 // rounds of names that are left in place
	maxErrors     = 50
)

// load is a running load. Each activity is a loop that runs until the context is done and reports
// unexpected errors.
type load struct {
	args LoadArgs
	emit func(any)

	mu     sync.Mutex // guards result
	result LoadResult
}

func runLoad(ctx context.Context, args LoadArgs, emit func(any)) (*LoadResult, error) {
	return (&load{args: args, emit: emit}).run(ctx), nil
}

// activities returns the activities that the arguments ask for, by name.
func (l *load) activities() map[string]func(context.Context) error {
	args := l.args
	activities := map[string]func(context.Context) error{"probe": l.probe}
	if !args.ProbeOnly {
		for i := range writers {
			activities[fmt.Sprintf("writer %d", i)] = func(ctx context.Context) error { return l.writer(ctx, i) }
		}
		activities["append"] = l.appender
		activities["names"] = l.names
		activities["claims"] = l.claims
	}

	if !args.ProbeOnly && !args.NoLocks {
		activities["counter"] = l.counter
		activities["held lock"] = l.contender
		if args.Holds {
			activities["held lock"] = l.holder
		}
	}

	for i := range args.Fsx {
		activities[fmt.Sprintf("fsx %d", i)] = func(ctx context.Context) error { return l.fsx(ctx, i) }
	}
	return activities
}

// run runs all activities until ctx is done, and restarts those that fail.
func (l *load) run(ctx context.Context) *LoadResult {
	l.result = LoadResult{Name: l.args.Name, Written: make([]int, writers), Fsx: make([]FsxResult, l.args.Fsx)}

	var wg sync.WaitGroup
	for name, activity := range l.activities() {
		wg.Go(func() {
			for ctx.Err() == nil {
				err := activity(ctx)
				if err == nil {
					continue
				}
				if !l.refused(err) {
					l.fail(name, err)
				}
				pause(ctx, 100*time.Millisecond)
			}
		})
	}
	wg.Wait()
	return &l.result
}

// fail records an unexpected error.
func (l *load) fail(activity string, err error) {
	text := activity + ": " + err.Error()

	l.mu.Lock()
	l.result.ErrorCount++
	if len(l.result.Errors) < maxErrors {
		l.result.Errors = append(l.result.Errors, text)
	}
	l.mu.Unlock()

	l.emit(Beat{Error: text})
}

// refused reports whether err is an expected out-of-space error, and counts it.
func (l *load) refused(err error) bool {
	if !l.args.Fills || !errors.Is(err, unix.ENOSPC) {
		return false
	}
	l.count(func(r *LoadResult) { r.Full++ })
	l.emit(Beat{Full: true})
	return true
}

// retryWhileFull retries f for as long as it fails with an out-of-space error.
func (l *load) retryWhileFull(ctx context.Context, f func() error) error {
	for {
		err := f()
		if err == nil || ctx.Err() != nil {
			return err
		}
		if !l.refused(err) {
			return err
		}
		pause(ctx, 100*time.Millisecond)
	}
}

// count updates the result.
func (l *load) count(f func(r *LoadResult)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f(&l.result)
}

func (l *load) path(name string) string { return filepath.Join(l.args.Dir, name) }

// own returns the path of a file that is private to this guest.
func (l *load) own(name string) string { return l.path(l.args.Name + "-" + name) }

// pause waits for d or until ctx is done.
func pause(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
	case <-t.C:
	}
}
