package outage

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

const (
	// batchDelay is how long a report waits for those of other volumes that failed over with it.
	batchDelay = 50 * time.Millisecond
	retryDelay = time.Second
	// maxPending limits the reports that wait for the cluster to have a majority.
	maxPending = 512
)

// Config configures a Recorder.
type Config struct {
	Self uint64 // this node's number
	Name string // this node's name
	// Do executes a cluster command.
	Do  func(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error)
	Log *slog.Logger
}

// Recorder sends a node's reports to the cluster as soon as the cluster can accept them. It is safe
// for concurrent use.
type Recorder struct {
	cfg Config
	due chan struct{}

	mu      sync.Mutex
	pending []*cluster.Report
}

// NewRecorder returns a Recorder, which does nothing until Run is called.
func NewRecorder(cfg Config) *Recorder {
	return &Recorder{cfg: cfg, due: make(chan struct{}, 1)}
}

// Record queues a report, in place of any earlier version of it. It does not block.
func (r *Recorder) Record(report cluster.Report) {
	r.mu.Lock()
	defer r.mu.Unlock()

	sameVolume := func(other *cluster.Report) bool { return other.VolumeID == report.VolumeID }
	sameTakeover := func(other *cluster.Report) bool { return sameVolume(other) && other.Term == report.Term }
	r.pending = slices.DeleteFunc(r.pending, sameTakeover)

	// A full queue drops only an older report of the same volume, so each volume keeps its latest.
	if len(r.pending) >= maxPending {
		if i := slices.IndexFunc(r.pending, sameVolume); i >= 0 {
			r.pending = slices.Delete(r.pending, i, i+1)
		}
	}

	r.pending = append(r.pending, &report)
	wait.Notify(r.due)
}

// Run works until ctx is done.
func (r *Recorder) Run(ctx context.Context) {
	for wait.For(ctx, r.due) == nil {
		// Volumes that have failed over together are reported in one command.
		wait.Pause(ctx, batchDelay)
		if err := r.send(ctx); err != nil && ctx.Err() == nil {
			r.cfg.Log.Info("failed to record a failover; retrying", "err", err)
			wait.Pause(ctx, retryDelay)
			wait.Notify(r.due)
		}
	}
}

// send sends the pending reports in one command.
func (r *Recorder) send(ctx context.Context) error {
	r.mu.Lock()
	batch := slices.Clone(r.pending)
	r.mu.Unlock()
	if len(batch) == 0 {
		return nil
	}

	takeovers := &cluster.Takeovers{Node: r.cfg.Self}
	for _, report := range batch {
		takeovers.Reports = append(takeovers.Reports, *report)
	}
	if _, err := r.cfg.Do(ctx, r.cfg.Name, cluster.Command{Takeovers: takeovers}); err != nil {
		return err
	}

	// Reports that were recorded meanwhile stay pending.
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pending = slices.DeleteFunc(r.pending, func(other *cluster.Report) bool { return slices.Contains(batch, other) })
	return nil
}
