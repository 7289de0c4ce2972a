package datasetadmin

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
)

const (
	// The summary is renewed at most every surveyInterval, and in at most 1/surveyShare of the
	// time, or 1/urgentShare while it has to say what to delete.
	surveyInterval = 2 * time.Second
	surveyShare    = 100
	urgentShare    = 10
	// A schedule that failed is tried again within scheduleRetry, and reported after scheduleGrace.
	scheduleRetry = 20 * time.Second
	scheduleGrace = time.Minute
	// Schedules pause for clockSettle after the clock has jumped by more than clockJump, so that a
	// clock that keeps jumping cannot replace the history one snapshot at a time.
	clockJump   = 10 * time.Minute
	clockSettle = 10 * time.Minute
	// batchExports is the number of exports in one command, which clients have to wait for.
	batchExports = 64
)

// Config configures a Keeper.
type Config struct {
	Volume Volume
	// Spec returns the volume's configuration, which is replaced as a whole when it changes.
	Spec func() *config.VolumeSpec
	// Exec executes a command through the volume's log.
	Exec func(ctx context.Context, cmd dataset.Command) error
	// Lacks returns the bytes that must be freed to end an alert about space, or 0.
	Lacks func() uint64
	// Receiving returns the copy or restore that is running for a dataset, or "".
	Receiving func(path string) cause.Transfer
	// Now reads the wall clock.
	Now func() time.Time
	// AgreedTime returns a time that the clocks of a majority of the nodes have reached.
	AgreedTime func(ctx context.Context) (time.Time, error)
	// PublishLock tells the cluster when the last lock ends, unless it knows that already.
	PublishLock func(ctx context.Context, until time.Time) error
	Log         *slog.Logger
}

// Keeper runs a volume's snapshot schedules and keeps its summary up to date.
type Keeper struct {
	cfg     Config
	tick    chan struct{}
	summary atomic.Pointer[api.DatasetSummary]
}

// NewKeeper returns a Keeper, which works while Run is running.
func NewKeeper(cfg Config) *Keeper { return &Keeper{cfg: cfg, tick: make(chan struct{}, 1)} }

// Summary returns the latest summary, or nil. It never waits. The caller must not modify it.
func (k *Keeper) Summary() *api.DatasetSummary { return k.summary.Load() }

// Tick makes Run check whether anything is due. The leader calls it every second.
func (k *Keeper) Tick() { wait.Notify(k.tick) }

// Run works until ctx is done, which must happen when this node stops leading.
func (k *Keeper) Run(ctx context.Context) {
	defer k.summary.Store(nil)
	s := scheduler{Config: k.cfg}
	u := unlocker{Config: k.cfg}
	var surveyed, lacked uint64 // the applied index, and the result of Lacks
	var next time.Time
	var base findings
	elected := time.Now()
	for {
		select {
		case <-k.tick:
		case <-ctx.Done():
			return
		}
		// A job that is turned off has an alert of its own.
		_ = quarantine.Run(ctx, "the snapshot schedule", func() error {
			if u.step(ctx) {
				s.spec = nil // the schedules may have more to delete
			}
			s.step(ctx)
			return nil
		})
		lacks := k.cfg.Lacks()
		if applied, began := k.cfg.Volume.Applied(), time.Now(); (applied != surveyed || lacks != lacked || k.Summary() == nil) && !began.Before(next) {
			var summary findings
			err := quarantine.Run(ctx, "the usage summary", func() (err error) {
				summary, err = survey(ctx, k.cfg.Volume, k.cfg.Spec(), lacks)
				return err
			})
			if err == nil {
				base = summary
				surveyed = applied
				lacked = lacks
			} else if ctx.Err() == nil && !errors.Is(err, quarantine.ErrOff) {
				k.cfg.Log.Warn("failed to summarize the usage of the exports", "err", err)
			}
			share := time.Duration(surveyShare)
			if lacks > 0 {
				share = urgentShare
			}
			next = began.Add(max(surveyInterval, share*time.Since(began)))
		}
		summary := base.DatasetSummary
		k.addUnfinished(&summary, base.unfinished, time.Since(elected))
		summary.Unscheduled = s.troubles()
		k.summary.Store(&summary)
	}
}

// scheduler runs the schedules during one leadership.
type scheduler struct {
	Config
	// spec and hour are what the last pass was made for.
	spec *config.VolumeSpec
	hour time.Time
	// done holds the schedules that have been carried out in that hour, by path.
	done map[string]config.SnapshotSchedule
	// failures are the first of that pass. failing is when passes began to fail.
	failures       []api.ExportTrouble
	failing, retry time.Time
	// wall is the wall clock's reading at the monotonic time read.
	wall, read, settled time.Time
	// agreed is the time from which the locks of this pass are counted.
	agreed time.Time
}

func (s *scheduler) troubles() []api.ExportTrouble {
	if time.Since(s.failing) < scheduleGrace {
		return nil
	}
	return s.failures
}

// step makes a pass if one is due.
func (s *scheduler) step(ctx context.Context) {
	now, read := s.Now().Round(0), time.Now()
	if !s.read.IsZero() && now.Sub(s.wall.Add(read.Sub(s.read))).Abs() > clockJump {
		s.settled = read.Add(clockSettle)
		s.spec = nil
	}
	s.wall = now
	s.read = read
	spec := s.Spec()
	hour := now.Truncate(time.Hour)
	if spec == s.spec && hour.Equal(s.hour) && (len(s.failures) == 0 || read.Before(s.retry)) {
		return
	}
	if len(s.failures) == 0 {
		s.failing = read
	}
	var before map[string]config.SnapshotSchedule
	if s.spec != nil && hour.Equal(s.hour) {
		before = s.done
	}
	s.spec = spec
	s.hour = hour
	s.failures = nil
	s.done = map[string]config.SnapshotSchedule{}
	s.retry = read.Add(min(read.Sub(s.failing), scheduleRetry))
	var scheduled []*config.Export
	for i := range spec.Exports {
		if e := &spec.Exports[i]; e.Snapshots != (config.SnapshotSchedule{}) {
			s.done[e.Path] = e.Snapshots
			if before[e.Path] != e.Snapshots {
				scheduled = append(scheduled, e)
			}
		}
	}
	if len(scheduled) > 0 && read.Before(s.settled) {
		clear(s.done)
		s.fail(scheduled[0].Path, fmt.Errorf("the leader's clock has jumped, so schedules pause until it has been steady for %v", config.Duration(clockSettle)))
		return
	}
	s.agreed = s.lockTime(ctx, scheduled, now)
	// All snapshots are taken before any is deleted, so that the last ones are not late.
	var changed []*config.Export
	for batch := range slices.Chunk(scheduled, batchExports) {
		changed = append(changed, s.take(ctx, batch, now)...)
	}
	for _, e := range changed {
		_, drop := s.plan(ctx, e, now)
		for _, name := range drop {
			s.fail(e.Path, unlessGone(s.Exec(ctx, dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: e.Path, Name: name}})))
		}
	}
	if len(s.failures) > 0 && ctx.Err() == nil && s.failing.Equal(read) {
		s.Log.Info("a snapshot schedule failed; retrying", "export", s.failures[0].Path, "err", s.failures[0].Detail)
	}
}

// lockTime returns the time from which to count locks, so that one wrong clock neither cuts them
// short nor makes them endless. If too few nodes respond, a lock by this clock is better than none.
func (s *scheduler) lockTime(ctx context.Context, exports []*config.Export, now time.Time) time.Time {
	if slices.ContainsFunc(exports, func(e *config.Export) bool { return e.Snapshots.LockedUntil != "" }) {
		if agreed, err := s.AgreedTime(ctx); err == nil && agreed.Sub(now).Abs() > time.Minute {
			return agreed
		}
	}
	return now
}

func (s *scheduler) plan(ctx context.Context, e *config.Export, now time.Time) (take []schema.SnapshotSpec, drop []string) {
	if ctx.Err() != nil {
		return nil, nil
	}
	d, err := s.Volume.Dataset(e.Path)
	if errors.Is(err, cause.NotFound) {
		err = errors.New("the export is not in effect yet")
	}
	var existing []dataset.Snapshot
	if err == nil {
		existing, err = s.Volume.Snapshots(e.Path)
	}
	s.fail(e.Path, err)
	if err != nil || d.Mirror {
		return nil, nil
	}
	return plan(e.Snapshots, existing, now, s.agreed)
}

// take takes the snapshots that are due, and returns the exports that may have some to delete.
func (s *scheduler) take(ctx context.Context, exports []*config.Export, now time.Time) (changed []*config.Export) {
	due := map[schema.SnapshotSpec][]string{}
	for _, e := range exports {
		take, drop := s.plan(ctx, e, now)
		for _, spec := range take {
			due[spec] = append(due[spec], e.Path)
		}
		if len(take)+len(drop) > 0 {
			changed = append(changed, e)
		}
	}
	create := func(spec schema.SnapshotSpec, paths ...string) error {
		spec.ID = rand.Text()
		return s.Exec(ctx, dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{Paths: paths, SnapshotSpec: spec}})
	}
	for _, spec := range slices.SortedFunc(maps.Keys(due), func(a, b schema.SnapshotSpec) int { return cmp.Compare(b.Name, a.Name) }) {
		if len(due[spec]) > 1 && create(spec, due[spec]...) == nil {
			continue
		}
		for _, path := range due[spec] { // one export must not keep the others from their snapshots
			s.fail(path, create(spec, path))
		}
	}
	return changed
}

// fail records an export's first error, unless it is nil.
func (s *scheduler) fail(path string, err error) {
	if err == nil {
		return
	}
	delete(s.done, path)
	if !slices.ContainsFunc(s.failures, func(t api.ExportTrouble) bool { return t.Path == path }) {
		s.failures = addTrouble(s.failures, path, err)
	}
}
