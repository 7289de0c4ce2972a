package work

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"
)

func init() { registry["paced-files"] = with(pacedFiles) }

// PacedFileBytes is the size of the files of a paced workload.
const PacedFileBytes = 8 << 10

// Call is one request or system call, timed by the wall clock.
type Call struct {
	Start, End time.Time
	// Completes is set if the call has completed a unit of work, such as a file.
	Completes bool `json:",omitempty"`
}

// Trace lists the calls of a workload, in no particular order.
type Trace []Call

// Record runs and times the calls that make up one unit of work. It stops at the first error.
func (t *Trace) Record(calls ...func() error) error {
	for i, call := range calls {
		start := time.Now()
		err := call()
		*t = append(*t, Call{Start: start, End: time.Now(), Completes: err == nil && i == len(calls)-1})
		if err != nil {
			return err
		}
	}
	return nil
}

// Rate returns the units of work per second that were completed in the interval [from, to).
func (t Trace) Rate(from, to time.Time) float64 {
	units := 0
	for _, call := range t {
		if call.Completes && !call.End.Before(from) && call.End.Before(to) {
			units++
		}
	}
	return float64(units) / to.Sub(from).Seconds()
}

// LongestWait returns the duration of the longest call that overlaps the interval [from, to).
func (t Trace) LongestWait(from, to time.Time) (longest time.Duration) {
	for _, call := range t {
		if call.Start.Before(to) && !call.End.Before(from) {
			longest = max(longest, call.End.Sub(call.Start))
		}
	}
	return longest
}

// PaceFiles calls handle with ten new file names a second, or as often as it can, until it fails or
// ctx is done. The intervals vary, so that they do not fall into step with a CPU limit's period.
func PaceFiles(ctx context.Context, worker int, handle func(name string) error) error {
	random := rand.New(rand.NewPCG(1, uint64(worker)))
	for i := 0; ctx.Err() == nil; i++ {
		next := time.Now().Add(time.Duration(50+random.IntN(100)) * time.Millisecond)
		if err := handle(fmt.Sprintf("file-%d-%d", worker, i)); err != nil {
			return err
		}
		pause(ctx, time.Until(next))
	}
	return nil
}

// pacedFiles creates, writes and removes small files in a new directory below parent, until it is
// told to stop. It emits one event when it begins.
func pacedFiles(ctx context.Context, parent string, emit func(any)) (Trace, error) {
	dir, err := os.MkdirTemp(parent, "paced")
	if err != nil {
		return nil, err
	}
	emit("ready")

	var trace Trace
	data := pattern(1 /* seed */, PacedFileBytes)
	err = PaceFiles(ctx, 0 /* worker */, func(name string) error {
		path := filepath.Join(dir, name)
		var file *os.File
		create := func() (err error) {
			file, err = os.Create(path)
			return err
		}
		write := func() error {
			_, err := file.Write(data)
			return err
		}
		flush := func() error { return file.Close() }
		remove := func() error { return os.Remove(path) }
		return trace.Record(create, write, flush, remove)
	})
	return trace, err
}
