// Package quarantine turns off a background job that has crashed twice, so that its volume is
// served. Jobs work from stored state, so a job that crashes one node would otherwise crash every
// node that has a copy, after every restart.
//
// That a job was running when its node ended proves nothing: machines lose power, and processes are
// killed, while backups run. A crash counts against a job only on this evidence:
//
//   - The job panicked. Run sees that itself.
//   - The Go runtime ended the process in a goroutine of the job. The runtime writes its traceback
//     to the Guard's file, with a label that the job's goroutines inherit.
//   - The process ran out of memory, and its memory had grown steeply during the job's current run.
//     The kernel's OOM killer leaves no traceback, but it counts its kills. What the caches
//     have gained does not count, because they fill up during any long job after a start.
//
// The last is circumstantial, because Go does not account memory by goroutine. Of several such
// jobs, the one that started last is blamed, since the others had run without harm until then.
//
// The evidence is kept in one file, which is allocated at the start and overwritten in place, so a
// full disk does not lose it. Deleting the file turns all jobs on again, and so does another
// release. Like a volume's panic handler, the Guard travels in the context.
package quarantine

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"runtime/pprof"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// FileName is the name of the Guard's file in the data directory.
const FileName = "crashed-jobs"

const (
	// A job is turned off by maxCrashes crashes that are at most crashWindow apart.
	maxCrashes  = 2
	crashWindow = 7 * 24 * time.Hour

	// sampleInterval is how often the memory is measured during a run. Most runs end sooner.
	sampleInterval = 50 * time.Millisecond
	// Growth is steep if it exceeds both minGrowth and half of the memory at the start of the run.
	minGrowth = 64 << 20
	// cacheOverhead is the memory that a cached byte takes, with the garbage collector's headroom.
	cacheOverhead = 2
)

// ErrOff is the result of a job that is turned off.
var ErrOff = errors.New("the job is turned off on this node, because it has crashed twice: " +
	"delete the file " + FileName + " in the node's data directory to turn it on again")

// Config configures a Guard.
type Config struct {
	Path    string // of the file
	Release string
	Boot    string // identifies the machine's current boot
	Now     func() time.Time
	// Memory is the function of the same name, except in tests.
	Memory func() uint64
	// OOMKills returns the present value of resources.Memory.OOMKills.
	OOMKills func() uint64
	// Cached returns the bytes in the node's caches. It must not wait for a disk.
	Cached func() uint64
	Log    *slog.Logger
}

// Guard watches the jobs of one node. It is safe for concurrent use.
type Guard struct {
	cfg Config
	// disabledJobs lists the jobs that are turned off. The status reads it, and must not wait for
	// the disk.
	disabledJobs atomic.Pointer[[]string]

	mu      sync.Mutex
	file    *os.File // nil if it could not be opened
	record  record
	running []*run // oldest first
	// sampler calls sample while there are runs. It is nil before the first.
	sampler *time.Timer
}

// run is one call of Run.
type run struct {
	job string
	// memoryAtStart and cachedAtStart are the measurements at its start.
	memoryAtStart, cachedAtStart uint64
	// mostCached is the peak since then, because memory is returned long after a cache shrinks.
	mostCached uint64
}

// hasGrownSteeply reports whether memory is far more than the filling of the caches explains.
func (r *run) hasGrownSteeply(memory uint64) bool {
	explained := r.memoryAtStart + cacheOverhead*(r.mostCached-r.cachedAtStart)
	return memory > explained+max(minGrowth, r.memoryAtStart/2)
}

// Open judges how the node's previous process ended, and starts to collect evidence. A node must
// start even if the file is unusable, so errors are only logged.
func Open(cfg Config) *Guard {
	guard := &Guard{cfg: cfg}
	previous, traceback := readFile(cfg.Path)
	guard.record = record{Release: cfg.Release, Crashes: map[string]crashes{}}

	// Another release may have fixed the cause, so it starts with all jobs turned on.
	if previous.Release == cfg.Release {
		maps.Copy(guard.record.Crashes, previous.Crashes)
		if job := guard.culprit(previous.Suspect, traceback); job != "" {
			guard.countCrash(job)
		}
	}

	guard.publish()
	guard.openFile()
	return guard
}

// Close releases the file.
func (g *Guard) Close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closeFile()
}

// Path returns the path of the file.
func (g *Guard) Path() string { return g.cfg.Path }

// DisabledJobs returns the sorted names of the jobs that are turned off. The caller must not modify
// them.
func (g *Guard) DisabledJobs() []string { return *g.disabledJobs.Load() }

// CheckFile turns all jobs on again if the file has been deleted. It must be called regularly.
func (g *Guard) CheckFile() {
	if _, err := os.Stat(g.cfg.Path); !errors.Is(err, fs.ErrNotExist) {
		return
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	wasDeleted := g.file != nil // otherwise it could not be created
	if wasDeleted {
		g.cfg.Log.Info("the record of crashed jobs was deleted; all jobs are turned on")
		clear(g.record.Crashes)
		g.publish()
	}

	// Closing the old file first frees the space that the new one needs on a full disk.
	g.closeFile()
	g.openFile()
}

type (
	guardKey  struct{}
	volumeKey struct{}
)

// With returns a context whose jobs are watched by g.
func With(ctx context.Context, g *Guard) context.Context {
	return context.WithValue(ctx, guardKey{}, g)
}

// ForVolume returns a context whose jobs belong to the named volume.
func ForVolume(ctx context.Context, name string) context.Context {
	return context.WithValue(ctx, volumeKey{}, name)
}

// Run calls work, or returns ErrOff if the job is turned off. job is a noun phrase, such as "the
// scrub". work should be one pass of the job and not its loop, so that an idle job is never
// suspected. A panic is counted and continues. Without a Guard in ctx, Run only calls work.
func Run(ctx context.Context, job string, work func() error) (err error) {
	guard, ok := ctx.Value(guardKey{}).(*Guard)
	if !ok {
		return work()
	}

	if volume, ok := ctx.Value(volumeKey{}).(string); ok {
		job += " of volume " + volume
	}
	if slices.Contains(guard.DisabledJobs(), job) {
		return ErrOff
	}

	current := guard.begin(job)
	panicked := true // unless work returns
	defer func() { guard.end(current, panicked) }()

	// Do removes the label during a panic, so the traceback does not count it a second time.
	pprof.Do(ctx, pprof.Labels(jobLabel, job), func(context.Context) { err = work() })
	panicked = false
	return err
}

// begin registers a run of a job, and starts to sample the memory.
func (g *Guard) begin(job string) *run {
	cached := g.cfg.Cached()
	current := &run{job: job, memoryAtStart: g.cfg.Memory(), cachedAtStart: cached, mostCached: cached}

	g.mu.Lock()
	defer g.mu.Unlock()
	g.running = append(g.running, current)
	if len(g.running) == 1 {
		g.sampler = time.AfterFunc(sampleInterval, g.sample)
	}
	return current
}

// sample measures the memory and schedules the next sample, unless all runs have ended.
func (g *Guard) sample() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.running) > 0 {
		g.updateSuspect()
		g.sampler.Reset(sampleInterval)
	}
}

// end undoes begin, and counts a panic as a crash.
func (g *Guard) end(finished *run, panicked bool) {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.running = slices.DeleteFunc(g.running, func(other *run) bool { return other == finished })
	if len(g.running) == 0 {
		g.sampler.Stop()
	}

	// A run that has ended must not be blamed if the process runs out of memory later.
	if g.record.Suspect.Job == finished.job {
		g.updateSuspect()
	}
	if panicked {
		g.countCrash(finished.job)
		g.publish()
		g.save()
	}
}

// updateSuspect records the job to blame if the process runs out of memory now.
func (g *Guard) updateSuspect() {
	memory := g.cfg.Memory()
	cached := g.cfg.Cached()

	// The peak counts, because memory is returned long after a cache shrinks.
	for _, r := range g.running {
		r.mostCached = max(r.mostCached, cached)
	}

	// Of several jobs, the newest is blamed, since the others had run without harm until it began.
	var current suspect
	for _, r := range slices.Backward(g.running) {
		if r.hasGrownSteeply(memory) {
			current = suspect{Job: r.job, Boot: g.cfg.Boot, OOMKills: g.cfg.OOMKills()}
			break
		}
	}

	if current != g.record.Suspect {
		g.record.Suspect = current
		g.save()
	}
}

// countCrash counts a crash against a job. It first forgets old crashes that have not turned their
// job off.
func (g *Guard) countCrash(job string) {
	now := g.cfg.Now()
	maps.DeleteFunc(g.record.Crashes, func(_ string, c crashes) bool {
		return c.Count < maxCrashes && now.Sub(c.Last) > crashWindow
	})

	count := g.record.Crashes[job].Count + 1
	g.record.Crashes[job] = crashes{Count: count, Last: now}
	g.cfg.Log.Error("a background job has crashed", "job", job, "off", count >= maxCrashes)
}

// publish updates the result of DisabledJobs.
func (g *Guard) publish() {
	var off []string
	for job, c := range g.record.Crashes {
		if c.Count >= maxCrashes {
			off = append(off, job)
		}
	}

	slices.Sort(off)
	g.disabledJobs.Store(&off)
}
