package loadgen

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Result is one measurement.
type Result struct {
	Name     string  `json:"name"`
	Version  string  `json:"version"` // NFS version
	InFlight int     `json:"in_flight"`
	Ops      int     `json:"ops"`
	Bytes    int64   `json:"bytes,omitempty"`
	Seconds  float64 `json:"seconds"`
	PerSec   float64 `json:"ops_per_second"`
	MBPerSec float64 `json:"mb_per_second,omitempty"` // 10^6 bytes
	// Latencies of one operation, in milliseconds.
	P50  float64 `json:"p50_ms"`
	P90  float64 `json:"p90_ms"`
	P99  float64 `json:"p99_ms"`
	P999 float64 `json:"p999_ms"`
	Max  float64 `json:"max_ms"`
	// Usage is the resource usage of the processes in BenchConfig.Pids during the measurement.
	// CPUPerOp is their CPU time per operation, in microseconds.
	Usage
	CPUPerOp float64 `json:"cpu_us_per_op,omitempty"`
}

// maxSamples limits the number of latencies kept for one measurement. Each time the limit is
// reached, every second sample is dropped.
const maxSamples = 1 << 20

// samples holds latencies, thinned evenly when there are too many.
type samples struct {
	d    []time.Duration
	skip int // samples to skip for each sample kept
	left int // samples still to skip
	max  time.Duration
}

func (s *samples) add(d time.Duration) {
	s.max = max(s.max, d)
	if s.left > 0 {
		s.left--
		return
	}
	s.left = s.skip
	if s.d = append(s.d, d); len(s.d) < maxSamples {
		return
	}
	for i := range len(s.d) / 2 {
		s.d[i] = s.d[2*i]
	}
	s.d = s.d[:len(s.d)/2]
	s.skip = 2*s.skip + 1
	s.left = s.skip
}

// quantile returns the q-quantile of the sorted latencies in milliseconds, using the nearest-rank
// method.
func quantile(sorted []time.Duration, q float64) float64 {
	if len(sorted) == 0 {
		return 0
	}
	at := int(math.Ceil(q*float64(len(sorted)))) - 1
	return milliseconds(sorted[min(max(at, 0), len(sorted)-1)])
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// plan specifies whether to run an operation count times or for a duration.
type plan struct {
	inFlight int
	count    int           // 0: as often as duration allows
	duration time.Duration // 0: until count is reached
}

// measure runs op for i = 0, 1, 2, ... from inFlight goroutines and times each call. It stops at
// the first error.
func measure(ctx context.Context, p plan, server Processes, op func(ctx context.Context, worker, i int) error) (Result, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var next atomic.Int64
	all := make([]samples, p.inFlight)
	var wg sync.WaitGroup
	before := server.Usage()
	start := time.Now()
	for worker := range p.inFlight {
		wg.Go(func() {
			for ctx.Err() == nil && (p.duration == 0 || time.Since(start) < p.duration) {
				i := int(next.Add(1) - 1)
				if p.count > 0 && i >= p.count {
					return
				}
				began := time.Now()
				if err := op(ctx, worker, i); err != nil {
					cancel(err)
					return
				}
				all[worker].add(time.Since(began))
			}
		})
	}
	wg.Wait()
	elapsed := time.Since(start)
	r := Result{InFlight: p.inFlight, Seconds: elapsed.Seconds()}
	if cause := context.Cause(ctx); cause != nil && !errors.Is(cause, context.Canceled) {
		return r, cause
	}
	if err := ctx.Err(); err != nil {
		return r, err
	}
	r.Usage = server.Usage().Since(before)
	r.Ops = int(next.Load())
	if p.count > 0 {
		r.Ops = min(r.Ops, p.count)
	}
	r.latencies(all)
	return r, nil
}

func (r *Result) latencies(all []samples) {
	var d []time.Duration
	var longest time.Duration
	for i := range all {
		d = append(d, all[i].d...)
		longest = max(longest, all[i].max)
	}
	slices.Sort(d)
	r.P50, r.P90, r.P99, r.P999 = quantile(d, 0.5), quantile(d, 0.9), quantile(d, 0.99), quantile(d, 0.999)
	r.Max = milliseconds(longest)
}

// finish computes the derived fields from the measured values.
func (r *Result) finish() {
	if r.Seconds > 0 {
		r.PerSec = float64(r.Ops) / r.Seconds
		r.MBPerSec = float64(r.Bytes) / 1e6 / r.Seconds
	}
	if r.Ops > 0 {
		r.CPUPerOp = r.CPUSeconds * 1e6 / float64(r.Ops)
	}
}
