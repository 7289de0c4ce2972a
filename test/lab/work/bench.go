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
	m, err := phase(ctx, dir, args.Size)
	m.Phase = args.Phase
	return m, err
}

// repeat runs an operation n times and measures that.
func repeat(ctx context.Context, n int, op func(i int) error) (Measure, error) {
	start := time.Now()
	for i := range n {
		if err := errors.Join(op(i), ctx.Err()); err != nil {
			return Measure{}, err
		}
	}
	return Measure{Ops: n, Seconds: time.Since(start).Seconds()}, nil
}

func benchWrite(ctx context.Context, dir string, s BenchSize) (Measure, error) {
	const chunk = 1 << 20
	f, err := os.Create(filepath.Join(dir, "large"))
	if err != nil {
		return Measure{}, err
	}
	defer f.Close()
	data := pattern(1, chunk)
	n := int(s.FileBytes / chunk)
	start := time.Now()
	m, err := repeat(ctx, n, func(i int) error {
		_, err := f.WriteAt(data, int64(i)*chunk)
		return err
	})
	if err != nil {
		return m, err
	}
	err = f.Sync()
	// Individual writes go to the client's cache, so only the total is meaningful.
	return Measure{Ops: n, Seconds: time.Since(start).Seconds()}, err
}

func benchSync(ctx context.Context, dir string, s BenchSize) (Measure, error) {
	f, err := os.OpenFile(filepath.Join(dir, "sync"), os.O_CREATE|os.O_WRONLY|os.O_SYNC, 0o644)
	if err != nil {
		return Measure{}, err
	}
	defer f.Close()
	data := pattern(2, 4<<10)
	return repeat(ctx, s.SyncWrites, func(int) error {
		_, err := f.Write(data)
		return err
	})
}

// benchUntar performs the same calls for each file as GNU tar running as root.
func benchUntar(ctx context.Context, dir string, s BenchSize) (Measure, error) {
	dir, err := os.MkdirTemp(dir, "untar")
	if err != nil {
		return Measure{}, err
	}
	data := pattern(4, 4<<10)
	return repeat(ctx, s.SmallFiles, func(i int) error {
		f, err := os.OpenFile(filepath.Join(dir, fmt.Sprint(i)), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		_, err = f.Write(data)
		return errors.Join(err, os.Chtimes(f.Name(), time.Time{}, time.Unix(1e9, 0)), f.Chown(0, 0), f.Chmod(0o644), f.Close())
	})
}
