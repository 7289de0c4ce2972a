package work

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

func init() { registry["bench"] = with(bench) }

// BenchArgs describes one phase of a benchmark in a directory on the mount.
type BenchArgs struct {
	Dir   string
	Phase string
	Size  BenchSize
}

// BenchSize sets the amount of work in a benchmark.
type BenchSize struct {
	FileBytes  int64 // size of the file that is written sequentially
	SyncWrites int   // writes of 4 KiB with O_SYNC, one at a time
	SmallFiles int   // files of 4 KiB
}

// Measure is the result of one phase.
type Measure struct {
	Phase   string
	Ops     int
	Seconds float64
}

var benchPhases = map[string]func(context.Context, string, BenchSize) (Measure, error){
	"write": benchWrite, "sync-1": benchSync, "untar": benchUntar,
}

func bench(ctx context.Context, args BenchArgs, _ func(any)) (Measure, error) {
	phase, ok := benchPhases[args.Phase]
	if !ok {
		return Measure{}, fmt.Errorf("no phase %q", args.Phase)
	}

	dir := filepath.Join(args.Dir, "bench")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return Measure{}, err
	}
	if err := dropCaches(); err != nil {
		return Measure{}, err
	}

	measure, err := phase(ctx, dir, args.Size)
	measure.Phase = args.Phase
	return measure, err
}

// repeat runs an operation n times and measures that.
func repeat(ctx context.Context, n int, op func(i int) error) (Measure, error) {
	start := time.Now()
	for i := range n {
		opErr := op(i)
		if err := errors.Join(opErr, ctx.Err()); err != nil {
			return Measure{}, err
		}
	}
	return Measure{Ops: n, Seconds: time.Since(start).Seconds()}, nil
}

func benchWrite(ctx context.Context, dir string, size BenchSize) (Measure, error) {
	const chunk = 1 << 20
	file, err := os.Create(filepath.Join(dir, "large"))
	if err != nil {
		return Measure{}, err
	}
	defer file.Close()

	data := pattern(1 /* seed */, chunk)
	chunks := int(size.FileBytes / chunk)
	start := time.Now()
	measure, err := repeat(ctx, chunks, func(i int) error {
		_, err := file.WriteAt(data, int64(i)*chunk)
		return err
	})
	if err != nil {
		return measure, err
	}
	err = file.Sync()

	// Individual writes go to the client's cache, so only the total is meaningful.
	return Measure{Ops: chunks, Seconds: time.Since(start).Seconds()}, err
}

func benchSync(ctx context.Context, dir string, size BenchSize) (Measure, error) {
	file, err := os.OpenFile(filepath.Join(dir, "sync"), os.O_CREATE|os.O_WRONLY|os.O_SYNC, 0o644)
	if err != nil {
		return Measure{}, err
	}
	defer file.Close()

	data := pattern(2 /* seed */, 4<<10)
	return repeat(ctx, size.SyncWrites, func(int) error {
		_, err := file.Write(data)
		return err
	})
}

// benchUntar performs the same calls for each file as GNU tar running as root.
func benchUntar(ctx context.Context, dir string, size BenchSize) (Measure, error) {
	dir, err := os.MkdirTemp(dir, "untar")
	if err != nil {
		return Measure{}, err
	}

	data := pattern(4 /* seed */, 4<<10)
	return repeat(ctx, size.SmallFiles, func(i int) error {
		file, err := os.OpenFile(filepath.Join(dir, fmt.Sprint(i)), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}

		_, writeErr := file.Write(data)
		timesErr := os.Chtimes(file.Name(), time.Time{}, time.Unix(1e9, 0))
		ownerErr := file.Chown(0, 0)
		modeErr := file.Chmod(0o644)
		return errors.Join(writeErr, timesErr, ownerErr, modeErr, file.Close())
	})
}
