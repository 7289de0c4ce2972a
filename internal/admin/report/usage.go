package report

import (
	"context"
	"math"
	"runtime"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/resources"
	"holdfast/internal/base/wait"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/wal"
)

const (
	// usageInterval is the length of a usageStep on a node that keeps time.
	usageInterval = time.Second
	// kernelInterval is how often the kernel's counters are read, which takes about twenty files.
	kernelInterval = 4 * time.Second
	// minPause is how much of a step must be stalled to count as a pause.
	minPause = 900 * time.Millisecond
)

// logWrites counts completed writes to a log, each with its flush.
type logWrites struct {
	count int64
	took  time.Duration // in total
}

// Usage measures a node's CPU, memory and disks in the background, so that a request for the status
// costs a starved node no system calls for them. It is safe for concurrent use.
type Usage struct {
	// Kernel reads the kernel's counters.
	Kernel func() resources.Sample
	// Stalled is pace.Meter.Stalled.
	Stalled func() time.Duration
	// Backlogged is pace.Turnstile.Backlogged.
	Backlogged func() bool
	// PoolsFull is memory.Plan.KeepsClientsWaiting.
	PoolsFull func() bool

	mu      sync.Mutex
	steps   []usageStep             // those that ended within api.ResourceWindow, oldest first
	samples []kernelSample          // likewise
	writes  map[*timedLog]logWrites // in the present step
	total   logWrites               // in all finished steps
	running []time.Time             // when the unfinished writes began, oldest first
	// waited is total.took with the oldest unfinished write, or a disk that hangs would seem idle.
	waited time.Duration
}

// usageStep is what a node has measured itself between two wakeups.
type usageStep struct {
	end        time.Time
	stalled    time.Duration
	writes     logWrites // to the busiest log
	backlogged bool      // at the end
	poolsFull  bool      // likewise
}

type kernelSample struct {
	resources.Sample
	at time.Time
}

// Run measures until ctx is done.
func (u *Usage) Run(ctx context.Context) {
	var sampledAt time.Time
	stalledBefore := u.Stalled()
	for {
		if time.Since(sampledAt) >= kernelInterval {
			sampledAt = time.Now()
			u.addSample(kernelSample{Sample: u.Kernel(), at: sampledAt})
		}
		if !wait.Pause(ctx, wait.UntilBeat(usageInterval)) {
			return
		}

		stalled := u.Stalled()
		u.addStep(usageStep{
			end:        time.Now(),
			stalled:    stalled - stalledBefore,
			writes:     u.takeWrites(),
			backlogged: u.Backlogged(),
			poolsFull:  u.PoolsFull(),
		})
		stalledBefore = stalled
	}
}

// TimeLog returns a log whose flushes count toward the usage of the node's disks.
func (u *Usage) TimeLog(log durable.Log) durable.Log { return &timedLog{Log: log, usage: u} }

type timedLog struct {
	durable.Log
	usage *Usage
}

// Append implements durable.Log.
func (l *timedLog) Append(batch wal.Batch) error {
	commitOnly := batch.NoSync && len(batch.Entries) == 0
	if !commitOnly && !batch.Buffered {
		defer l.usage.endWrite(l, l.usage.beginWrite())
	}
	return l.Log.Append(batch)
}

// Sync implements durable.Log.
func (l *timedLog) Sync() error {
	defer l.usage.endWrite(l, l.usage.beginWrite())
	return l.Log.Sync()
}

// SegmentEnds passes on the optional method by which a replica learns the size of an existing log.
func (l *timedLog) SegmentEnds() []wal.SegmentEnd {
	if log, ok := l.Log.(interface{ SegmentEnds() []wal.SegmentEnd }); ok {
		return log.SegmentEnds()
	}
	return nil
}

func (u *Usage) beginWrite() (began time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()

	began = time.Now()
	u.running = append(u.running, began)
	return began
}

func (u *Usage) endWrite(log *timedLog, began time.Time) {
	took := time.Since(began)
	u.mu.Lock()
	defer u.mu.Unlock()

	at := slices.IndexFunc(u.running, began.Equal)
	u.running = slices.Delete(u.running, at, at+1)

	if u.writes == nil {
		u.writes = make(map[*timedLog]logWrites)
	}
	before := u.writes[log]
	u.writes[log] = logWrites{count: before.count + 1, took: before.took + took}
}

// takeWrites returns the writes to the busiest log since the last call. Logs are written in
// parallel, so their times cannot be added.
func (u *Usage) takeWrites() logWrites {
	u.mu.Lock()
	defer u.mu.Unlock()

	var busiest logWrites
	for _, writes := range u.writes {
		if writes.took > busiest.took {
			busiest = writes
		}
	}
	clear(u.writes)
	return busiest
}

func (u *Usage) addStep(step usageStep) {
	u.mu.Lock()
	defer u.mu.Unlock()

	expired := func(old usageStep) bool { return step.end.Sub(old.end) >= api.ResourceWindow }
	u.steps = append(slices.DeleteFunc(u.steps, expired), step)

	// A write seems to last for as long as the process is stalled, however fast the disk is.
	u.total.took += max(step.writes.took-step.stalled, 0)
	u.total.count += step.writes.count

	var unfinished time.Duration
	if len(u.running) > 0 {
		unfinished = max(step.end.Sub(u.running[0])-step.stalled, 0)
	}
	u.waited = max(u.waited, u.total.took+unfinished)
}

// Writes returns the number and the total duration of all writes so far, counting the busiest log
// of each second.
func (u *Usage) Writes() (count int64, took time.Duration) {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.total.count, u.waited
}

func (u *Usage) addSample(sample kernelSample) {
	u.mu.Lock()
	defer u.mu.Unlock()

	// The counters of different quotas cannot be compared. Without them, the stalls under the old
	// quota would pass for pauses.
	if len(u.samples) > 0 && u.samples[0].CPU.Quota != sample.CPU.Quota {
		u.samples = nil
		u.steps = nil
	}

	expired := func(old kernelSample) bool { return sample.at.Sub(old.at) >= api.ResourceWindow }
	u.samples = append(slices.DeleteFunc(u.samples, expired), sample)
}

// CPUShare returns the process's share of the CPUs between the last two samples.
func (u *Usage) CPUShare() resources.CPUShare {
	u.mu.Lock()
	defer u.mu.Unlock()

	if len(u.samples) < 2 {
		return resources.CPUShare{}
	}
	before, after := &u.samples[len(u.samples)-2], &u.samples[len(u.samples)-1]
	return resources.ShareBetween(&before.CPU, &after.CPU, after.at.Sub(before.at), runtime.NumCPU())
}

// Status returns the measurements of the last api.ResourceWindow, except those of the network.
func (u *Usage) Status() *api.ResourceStatus {
	u.mu.Lock()
	defer u.mu.Unlock()

	status := new(api.ResourceStatus)
	describeSteps(status, u.steps)
	status.Memory.ThrashingPercent = percent(thrashingTime(u.samples), api.ResourceWindow)
	if len(u.samples) > 0 {
		describeKernel(status, &u.samples[0], &u.samples[len(u.samples)-1])
	}
	return status
}

// describeSteps adds the node's own measurements.
func describeSteps(status *api.ResourceStatus, steps []usageStep) {
	var stalled, worstStall, queued, poolsFull, writing, worstWriting time.Duration
	var writes int64
	for _, step := range steps {
		stalled += step.stalled
		worstStall = max(worstStall, step.stalled)
		if step.stalled >= minPause {
			status.CPU.Pauses++
		}
		if step.poolsFull {
			poolsFull += usageInterval
		}
		if step.backlogged {
			queued += usageInterval
		}

		writes += step.writes.count
		writing += step.writes.took
		worstWriting = max(worstWriting, step.writes.took)
	}

	status.CPU.QueuedPercent = percent(queued, api.ResourceWindow)
	status.Memory.QueuedPercent = percent(poolsFull, api.ResourceWindow)

	// A write seems to last for as long as the process is stalled, however fast the disk is.
	writing = max(writing-stalled, 0)
	if writes > 0 {
		status.Disk.Flush = writing / time.Duration(writes)
	}

	// One hiccup, however long, is no shortage.
	status.CPU.StalledPercent = percent(stalled-worstStall, api.ResourceWindow)
	status.Disk.BusyPercent = percent(writing-worstWriting, api.ResourceWindow)
}

// thrashingTime returns for how long the garbage collector has run repeatedly with less than an
// eighth of the usual room for garbage. Its CPU time would not tell, because that includes stalls.
func thrashingTime(samples []kernelSample) time.Duration {
	var total time.Duration
	for i := 1; i < len(samples); i++ {
		before, after := &samples[i-1], &samples[i]
		full := after.Heap.Goal < after.Heap.Live+after.Heap.Live/8
		if full && after.Heap.Collections > before.Heap.Collections+1 {
			total += after.at.Sub(before.at)
		}
	}
	return total
}

// describeKernel adds what the kernel has counted between two samples.
func describeKernel(status *api.ResourceStatus, first, last *kernelSample) {
	status.Memory.UsedBytes = last.Memory.Used
	status.Memory.LimitBytes = last.Memory.Limit()
	status.CPU.Limit = last.CPU.Quota

	periods := int64(last.CPU.Periods - first.CPU.Periods)
	throttled := int64(last.CPU.ThrottledPeriods - first.CPU.ThrottledPeriods)
	status.CPU.ThrottledPercent = percent(throttled, periods)

	// On a nearly idle machine, a few stolen milliseconds must not make a large share.
	elapsed := last.at.Sub(first.at)
	wanted := (last.CPU.Total - last.CPU.Idle) - (first.CPU.Total - first.CPU.Idle)
	status.CPU.StealPercent = percent(last.CPU.Steal-first.CPU.Steal, max(wanted, elapsed))

	status.CPU.PressurePercent = percent(last.Pressure.CPU.Some-first.Pressure.CPU.Some, elapsed)
	status.Memory.PressurePercent = percent(last.Pressure.Memory.Some-first.Pressure.Memory.Some, elapsed)
	status.Disk.PressurePercent = percent(last.Pressure.IO.Some-first.Pressure.IO.Some, elapsed)
}

// percent returns a share from 0 to 100. Either argument is negative if its counter was reset.
func percent[T ~int64](part, whole T) int {
	if part <= 0 || whole <= 0 {
		return 0
	}
	return int(math.Round(100 * float64(min(part, whole)) / float64(whole)))
}
