package loadgen

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
)

// SmallInFlight and LargeInFlight are the numbers of concurrent requests with which Measure finds
// the rates of 4 KiB and of 1 MiB requests.
const (
	SmallInFlight = 16
	LargeInFlight = 8
)

const (
	smallBytes = 4 << 10
	largeBytes = 1 << 20

	// A step ends after stepTime, or when it has made its number of requests.
	stepTime         = 3 * time.Second
	maxSmallRequests = 100_000
	maxLargeRequests = 2048
	maxSmallFiles    = 2000

	// The large file gets an eighth of the available space, and each of the three steps with small
	// writes a thirty-second, so that other clients keep more than three quarters.
	largeShare = 8
	smallShare = 32
	// The small files get a quarter of the available inodes.
	inodeShare = 4
	minInodes  = 16

	// interruptGrace is how long requests may continue after an interrupt. The cleanup then gets
	// as long again.
	interruptGrace = 15 * time.Second
)

// ErrWrongData means that a read returned other data than was written.
var ErrWrongData = errors.New("a read returned other data than was written")

// Timing is the result of one step of Measure. It is zero if the step did not finish.
type Timing struct {
	Count  int           `json:"count"`
	Took   time.Duration `json:"took_ns"` // for all operations together
	Median time.Duration `json:"median_ns"`
	P99    time.Duration `json:"p99_ns"`
	Max    time.Duration `json:"max_ns"`
}

// PerSecond returns the rate of the operations, or 0 if they took no time.
func (t Timing) PerSecond() float64 {
	if t.Took <= 0 {
		return 0
	}
	return float64(t.Count) / t.Took.Seconds()
}

// timingOf summarizes the latencies of a step, of which there must be at least one.
func timingOf(latencies []time.Duration, took time.Duration) Timing {
	slices.Sort(latencies)
	percentile := func(percent int) time.Duration {
		rank := (len(latencies)*percent + 99) / 100 // rounded up
		return latencies[rank-1]
	}
	return Timing{Count: len(latencies), Took: took, Median: percentile(50), P99: percentile(99), Max: percentile(100)}
}

// Speed is the result of Measure. Every write is FILE_SYNC, so no COMMIT is left to wait for.
type Speed struct {
	GetAttr         Timing `json:"getattr,omitzero"`
	Write           Timing `json:"write_4k,omitzero"`
	Create          Timing `json:"create_4k,omitzero"` // OPEN, WRITE and CLOSE
	ConcurrentWrite Timing `json:"concurrent_write_4k,omitzero"`
	SequentialWrite Timing `json:"sequential_write_1m,omitzero"`
	SequentialRead  Timing `json:"sequential_read_1m,omitzero"`
}

// Measure times a server. It works in a new directory of the export, with the name dirName, which
// it removes even after an error or the end of ctx. It calls note before each step. With an error,
// it returns the results of the steps that finished.
func Measure(ctx context.Context, client *nfsclient.V4, dirName string, note func(text string)) (Speed, error) {
	space, inodes, err := client.Available(ctx)
	if err != nil {
		return Speed{}, fmt.Errorf("ask for the free space: %w", err)
	}
	if space < largeShare*largeBytes || inodes < minInodes {
		return Speed{}, fmt.Errorf("the export needs room for %d MiB and %d files: %w",
			largeShare, minInodes, nfsstatus.ErrNoSpace)
	}

	// An abandoned request could create its file after the cleanup, so requests outlive ctx.
	requests, cancel := withGrace(ctx)
	defer cancel()

	m := &measurement{client: client, note: note, interrupted: ctx.Err, random: make([]byte, 2*largeBytes)}
	_, _ = rand.Read(m.random) // never fails
	m.dir, err = client.Mkdir(requests, client.Root(), dirName, 0o700)
	if err != nil {
		return Speed{}, fmt.Errorf("create the directory %s: %w", dirName, err)
	}
	speed, err := m.run(requests, space, inodes)

	note("removing the measurement's files")
	cleanup, cancelCleanup := withGrace(ctx)
	defer cancelCleanup()
	if cleanErr := m.clean(cleanup, dirName); cleanErr != nil {
		err = errors.Join(err, fmt.Errorf("the directory %s remains in the export; remove it: %w", dirName, cleanErr))
	}
	return speed, err
}

// withGrace returns a context that ends interruptGrace after ctx, or interruptGrace from now if ctx
// has ended already.
func withGrace(ctx context.Context) (context.Context, context.CancelFunc) {
	extended, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		wait.Pause(extended, interruptGrace)
		cancel()
	})
	return extended, func() {
		stop()
		cancel()
	}
}

// measurement is the state of one call of Measure.
type measurement struct {
	client      *nfsclient.V4
	dir         nfsclient.Handle
	note        func(text string)
	interrupted func() error
	random      []byte // the source of all file data, so that no disk can compress it
}

// run performs the steps, given the bytes and the inodes that are available.
func (m *measurement) run(ctx context.Context, space, inodes uint64) (speed Speed, err error) {
	smallCount := int(min(space/smallShare/smallBytes, maxSmallRequests))
	largeCount := int(min(space/largeShare/largeBytes, maxLargeRequests))
	fileCount := int(min(uint64(smallCount), inodes/inodeShare, maxSmallFiles))

	m.note("measuring the latency of a trivial request")
	speed.GetAttr, err = m.step(smallCount, 1 /* inFlight */, func(_, _ int) error {
		_, err := m.client.GetAttr(ctx, m.dir)
		return err
	})
	if err != nil {
		return speed, err
	}

	m.note("measuring the latency of small writes")
	speed.Write, err = m.timeWrites(ctx, "serial", smallBytes, smallCount, 1 /* inFlight */)
	if err != nil {
		return speed, err
	}

	m.note("measuring the creation of small files")
	speed.Create, err = m.step(fileCount, 1 /* inFlight */, func(_, number int) error {
		return m.withFile(ctx, strconv.Itoa(number), nfsclient.Guarded, func(file nfsclient.File) error {
			return file.Write(ctx, m.block(number, smallBytes), 0)
		})
	})
	if err != nil {
		return speed, err
	}

	m.note("measuring concurrent small writes")
	speed.ConcurrentWrite, err = m.timeWrites(ctx, "concurrent", smallBytes, smallCount, SmallInFlight)
	if err != nil {
		return speed, err
	}

	m.note("measuring sequential writes")
	speed.SequentialWrite, err = m.timeWrites(ctx, "large", largeBytes, largeCount, LargeInFlight)
	if err != nil {
		return speed, err
	}

	m.note("measuring sequential reads")
	speed.SequentialRead, err = m.timeReads(ctx, "large", speed.SequentialWrite.Count)
	return speed, err
}

// block returns the content of a file's block. Each starts at another byte of the random data, so
// that blocks differ without costing the client any time.
func (m *measurement) block(number, size int) []byte {
	const stride = smallBytes + 1
	start := number * stride % largeBytes
	return m.random[start : start+size]
}

// withFile calls use while a file of the measurement's directory is open.
func (m *measurement) withFile(
	ctx context.Context, name string, create nfsclient.CreateMode, use func(nfsclient.File) error,
) error {
	file, err := m.client.Open(ctx, m.dir, name, nfsclient.OpenOptions{Create: create, Mode: 0o600})
	if err != nil {
		return err
	}

	useErr := use(file)
	closeErr := file.Close(ctx)
	return errors.Join(useErr, closeErr)
}

// timeWrites writes up to count consecutive blocks to a new file.
func (m *measurement) timeWrites(ctx context.Context, name string, size, count, inFlight int) (Timing, error) {
	var timing Timing
	err := m.withFile(ctx, name, nfsclient.Guarded, func(file nfsclient.File) (err error) {
		timing, err = m.step(count, inFlight, func(_, number int) error {
			return file.Write(ctx, m.block(number, size), uint64(number)*uint64(size))
		})
		return err
	})
	return timing, err
}

// timeReads reads and verifies up to count of the large blocks that timeWrites has written.
func (m *measurement) timeReads(ctx context.Context, name string, count int) (Timing, error) {
	buffers := make([][largeBytes]byte, LargeInFlight)

	var timing Timing
	err := m.withFile(ctx, name, nfsclient.NoCreate, func(file nfsclient.File) (err error) {
		timing, err = m.step(count, LargeInFlight, func(lane, number int) error {
			buffer := buffers[lane][:]
			read, _, err := file.Read(ctx, buffer, uint64(number)*largeBytes)
			if err == nil && !bytes.Equal(buffer[:read], m.block(number, largeBytes)) {
				return ErrWrongData
			}
			return err
		})
		return err
	})
	return timing, err
}

// step is like repeat, but times the calls, and stops after stepTime or an interrupt.
func (m *measurement) step(count, inFlight int, operation func(lane, number int) error) (Timing, error) {
	latencies := make([][]time.Duration, inFlight)
	began := time.Now()
	hasTime := func() bool { return time.Since(began) < stepTime }

	err := repeat(count, inFlight, hasTime, func(lane, number int) error {
		if err := m.interrupted(); err != nil {
			return err
		}

		sent := time.Now()
		err := operation(lane, number)
		latencies[lane] = append(latencies[lane], time.Since(sent))
		return err
	})
	took := time.Since(began)
	if err != nil {
		return Timing{}, err
	}
	return timingOf(slices.Concat(latencies...), took), nil
}

// repeat calls operation with the numbers below count, from inFlight goroutines, which lane
// identifies. It stops early after an error, or if more returns false after a call. The numbers
// that it has used have no gaps.
func repeat(count, inFlight int, more func() bool, operation func(lane, number int) error) error {
	var next atomic.Int64
	var firstErr atomic.Pointer[error]
	var lanes sync.WaitGroup
	for lane := range inFlight {
		lanes.Go(func() {
			for firstErr.Load() == nil {
				number := int(next.Add(1) - 1)
				if number >= count {
					return
				}

				if err := operation(lane, number); err != nil {
					firstErr.CompareAndSwap(nil, &err)
				}
				if !more() {
					return
				}
			}
		})
	}
	lanes.Wait()

	if err := firstErr.Load(); err != nil {
		return *err
	}
	return nil
}

// clean removes the measurement's directory with its files.
func (m *measurement) clean(ctx context.Context, dirName string) error {
	var files []string
	err := m.client.ReadDir(ctx, m.dir, false /* attrs */, func(entry nfsclient.DirEntry) error {
		files = append(files, entry.Name)
		return nil
	})
	if err != nil {
		return err
	}

	always := func() bool { return true }
	err = repeat(len(files), SmallInFlight, always, func(_, number int) error {
		return m.client.Remove(ctx, m.dir, files[number])
	})
	if err != nil {
		return err
	}
	return m.client.Remove(ctx, m.client.Root(), dirName)
}
