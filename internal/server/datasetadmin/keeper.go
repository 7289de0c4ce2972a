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
	"sync"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/calendar"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
)

const (
	// The summary is renewed at most every surveyInterval. Surveys may take 1/surveyShare of the
	// time, or 1/urgentShare while space is lacking and the summary must name snapshots to delete.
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
	// ConfirmSpec is feature.Server.ConfirmSpec.
	ConfirmSpec func(ctx context.Context) error
	// Exec executes a command through the volume's log.
	Exec func(ctx context.Context, cmd dataset.Command) error
	// BytesToFree returns the bytes that must be freed to end an alert about space, or 0.
	BytesToFree func() uint64
	// Headroom, if set, is feature.Space.Headroom.
	Headroom func() (bytes uint64, writesWait bool)
	// Receiving returns the copy or restore that is running for a dataset, or "".
	Receiving func(path string) cause.Transfer
	// Now reads the wall clock.
	Now func() time.Time
	// AgreedTime returns a time that the clocks of a majority of the nodes have reached.
	AgreedTime func(ctx context.Context) (time.Time, error)
	// MajorityTime is feature.Cluster.MajorityTime.
	MajorityTime func(ctx context.Context) (_ time.Time, outvoted bool)
	// TimeZone returns the time zone of the schedules.
	TimeZone func() *time.Location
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

	schedules := scheduler{Config: k.cfg}
	locks := unlocker{Config: k.cfg}
	usage := surveyor{Config: k.cfg}
	elected := time.Now()

	for {
		select {
		case <-k.tick:
		case <-ctx.Done():
			return
		}

		// The error only says that the job is turned off, which has an alert of its own.
		_ = quarantine.Run(ctx, "the snapshot schedule", func() error {
			if unlocked := locks.step(ctx); unlocked {
				schedules.forceFullPass() // there may be more to delete
			}
			schedules.step(ctx)
			return nil
		})

		firstTick := k.Summary() == nil
		usage.step(ctx, firstTick)

		summary := usage.lastFindings.DatasetSummary
		k.addUnfinished(&summary, usage.lastFindings.unfinishedExports, time.Since(elected))
		summary.Unscheduled = schedules.troubles()
		k.summary.Store(&summary)
	}
}

// surveyor repeats the survey during one leadership.
type surveyor struct {
	Config
	// lastFindings is the result of the last successful survey. appliedIndex and lackingBytes are
	// the applied index and the result of Config.BytesToFree at that time.
	lastFindings               findings
	appliedIndex, lackingBytes uint64
	// nextSurveyAt is the earliest time for another survey.
	nextSurveyAt time.Time
}

// step makes a survey if the volume or the bytes that it lacks have changed since the last one, but
// not before nextSurveyAt. firstTick means that there is no summary yet, which counts as a change.
func (s *surveyor) step(ctx context.Context, firstTick bool) {
	lackingBytes := s.BytesToFree()
	applied := s.Volume.Applied()
	began := time.Now()
	outdated := firstTick || applied != s.appliedIndex || lackingBytes != s.lackingBytes
	if !outdated || began.Before(s.nextSurveyAt) {
		return
	}

	var found findings
	err := quarantine.Run(ctx, "the usage summary", func() (err error) {
		found, err = survey(ctx, s.Volume, s.Spec(), lackingBytes)
		return err
	})
	if err == nil {
		s.lastFindings = found
		s.appliedIndex = applied
		s.lackingBytes = lackingBytes
	} else if ctx.Err() == nil && !errors.Is(err, quarantine.ErrOff) {
		s.Log.Warn("failed to summarize the usage of the exports", "err", err)
	}

	// Surveys may take at most 1/share of the time. They are more urgent if little space is left,
	// but not on a disk that may stay four fifths full for years.
	share := time.Duration(surveyShare)
	var headroom uint64
	if s.Headroom != nil {
		headroom, _ = s.Headroom()
	}
	if lackingBytes > headroom {
		share = urgentShare
	}
	s.nextSurveyAt = began.Add(max(surveyInterval, share*time.Since(began)))
}

// scheduler runs the schedules during one leadership.
type scheduler struct {
	Config
	// These are what the last pass was made for.
	passSpec              *config.VolumeSpec
	passZone              *time.Location
	passHour, passQuarter calendar.Span
	// correction is what must be added to this node's clock, if the other nodes have outvoted it.
	correction time.Duration
	// doneSchedules holds the schedules that have been carried out in that quarter, by path.
	doneSchedules map[string]config.SnapshotSchedule
	// failures holds each export's first error in the last pass.
	failures []api.ExportTrouble
	// failingSince is when passes began to fail, and retryAt when the next one is due.
	failingSince, retryAt time.Time
	// lastWall and lastMonotonic are the readings of the two clocks at the last step.
	lastWall, lastMonotonic time.Time
	// pausedUntil is the monotonic time at which schedules resume after a jump of the wall clock.
	pausedUntil time.Time
	// lockStart is the time from which the locks of this pass are counted.
	lockStart time.Time
}

// forceFullPass makes the next step go over all exports, including those that are done.
func (s *scheduler) forceFullPass() { s.passSpec = nil }

// troubles returns the failures once they have lasted long enough to be reported.
func (s *scheduler) troubles() []api.ExportTrouble {
	if time.Since(s.failingSince) < scheduleGrace {
		return nil
	}
	return s.failures
}

// step makes a pass over the exports' schedules if a quarter of an hour has begun, if the
// configuration has changed, or if a retry is due.
func (s *scheduler) step(ctx context.Context) {
	wall := s.Now().Round(0) // without the monotonic reading, which would hide a jump
	monotonic := time.Now()
	s.detectClockJump(wall, monotonic)

	spec := s.Spec()
	zone := s.TimeZone()
	unchanged := spec == s.passSpec && zone == s.passZone && s.passQuarter.Contains(wall.Add(s.correction))
	retryDue := len(s.failures) > 0 && !monotonic.Before(s.retryAt)
	if unchanged && !retryDue {
		return
	}
	now := s.checkClock(ctx, spec)

	// If this pass fails, the next one waits for as long as passes have been failing, up to a
	// limit.
	if len(s.failures) == 0 {
		s.failingSince = monotonic
	}
	s.retryAt = monotonic.Add(min(monotonic.Sub(s.failingSince), scheduleRetry))

	scheduled := s.beginPass(spec, now, zone)
	if len(scheduled) > 0 && monotonic.Before(s.pausedUntil) {
		// Nothing is carried out. One failure is enough to report the pause and to cause retries.
		clear(s.doneSchedules)
		s.noteError(scheduled[0].Path, cause.Errorf(cause.Busy,
			"the leader's clock has jumped, so schedules pause until it has been steady for %v",
			config.Duration(clockSettle)))
		return
	}
	s.carryOut(ctx, scheduled, now)

	beganToFail := len(s.failures) > 0 && s.failingSince.Equal(monotonic)
	if beganToFail && ctx.Err() == nil {
		s.Log.Info("a snapshot schedule failed; retrying", "export", s.failures[0].Path, "err", s.failures[0].Detail)
	}
}

// checkClock renews the correction of this node's clock, and returns the corrected time. A node
// that has started with a wrong clock has seen no jump.
func (s *scheduler) checkClock(ctx context.Context, spec *config.VolumeSpec) time.Time {
	s.correction = 0
	hasSchedule := func(export config.Export) bool { return export.Snapshots != config.SnapshotSchedule{} }
	if slices.ContainsFunc(spec.Exports, hasSchedule) {
		if majority, outvoted := s.MajorityTime(ctx); outvoted {
			s.correction = majority.Sub(s.Now().Round(0))
		}
	}
	return s.Now().Round(0).Add(s.correction)
}

// detectClockJump pauses the schedules if the wall clock has not kept pace with the monotonic
// clock since the last call.
func (s *scheduler) detectClockJump(wall, monotonic time.Time) {
	if !s.lastMonotonic.IsZero() {
		expected := s.lastWall.Add(monotonic.Sub(s.lastMonotonic))
		if wall.Sub(expected).Abs() > clockJump {
			s.pausedUntil = monotonic.Add(clockSettle)
			s.forceFullPass()
		}
	}

	s.lastWall = wall
	s.lastMonotonic = monotonic
}

// beginPass returns the exports whose schedules have not been carried out in their current periods.
// It marks them as done in advance, which scheduler.noteError undoes.
func (s *scheduler) beginPass(spec *config.VolumeSpec, now time.Time, zone *time.Location) []*config.Export {
	// All periods but the quarters begin with an hour.
	needsFullPass := s.passSpec == nil || zone != s.passZone || !s.passHour.Contains(now)
	newQuarter := !s.passQuarter.Contains(now)
	var doneBefore map[string]config.SnapshotSchedule
	if !needsFullPass {
		doneBefore = s.doneSchedules
	}

	s.passSpec = spec
	s.passZone = zone
	s.passHour = calendar.Hour.Containing(now, zone)
	s.passQuarter = calendar.QuarterHour.Containing(now, zone)
	s.failures = nil
	s.doneSchedules = map[string]config.SnapshotSchedule{}

	var scheduled []*config.Export
	for i := range spec.Exports {
		export := &spec.Exports[i]
		if export.Snapshots == (config.SnapshotSchedule{}) {
			continue
		}

		s.doneSchedules[export.Path] = export.Snapshots
		dueAgain := newQuarter && export.Snapshots.Frequent > 0
		if dueAgain || doneBefore[export.Path] != export.Snapshots {
			scheduled = append(scheduled, export)
		}
	}
	return scheduled
}

// carryOut takes and deletes snapshots as the schedules of the given exports demand.
func (s *scheduler) carryOut(ctx context.Context, scheduled []*config.Export, now time.Time) {
	s.lockStart = s.lockTime(ctx, scheduled, now)

	// All snapshots are taken before any is deleted, so that the last ones are not late.
	var changed []*config.Export
	for batch := range slices.Chunk(scheduled, batchExports) {
		changed = append(changed, s.take(ctx, batch, now)...)
	}

	// Doubt about the settings postpones the deletions, but not the new snapshots.
	confirm := sync.OnceValue(func() error { return s.ConfirmSpec(ctx) })
	for _, export := range changed {
		// Plan again, because the new snapshots count toward those that are kept.
		_, drop := s.plan(ctx, export, now)
		for _, name := range drop {
			if err := confirm(); err != nil {
				s.noteError(export.Path, fmt.Errorf("old snapshots are kept for now: %w", err))
				break
			}
			if current := s.Spec().Export(export.Path); current == nil || current.Snapshots != export.Snapshots {
				break // the next pass follows the new schedule
			}

			err := s.Exec(ctx, dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: export.Path, Name: name}})
			s.noteError(export.Path, unlessGone(err))
		}
	}
}

// lockTime returns the time from which the locks of new snapshots are counted. That is now, unless
// the time on which a majority of the nodes agrees differs by more than a minute. One wrong clock
// thus neither cuts locks short nor makes them endless. If too few nodes respond, it returns now,
// because a lock by this node's clock is better than none.
func (s *scheduler) lockTime(ctx context.Context, exports []*config.Export, now time.Time) time.Time {
	hasLock := func(export *config.Export) bool { return export.Snapshots.LockedUntil != "" }
	if !slices.ContainsFunc(exports, hasLock) {
		return now
	}

	agreed, err := s.AgreedTime(ctx)
	ownClockIsWrong := err == nil && agreed.Sub(now).Abs() > time.Minute
	if ownClockIsWrong {
		return agreed
	}
	return now
}

// plan returns the snapshots that an export's schedule must take and delete. There are none for a
// mirror, or after an error, which it records.
func (s *scheduler) plan(
	ctx context.Context, export *config.Export, now time.Time,
) (take []schema.SnapshotSpec, drop []string) {
	if ctx.Err() != nil {
		return nil, nil
	}

	info, err := s.Volume.Dataset(export.Path)
	if errors.Is(err, cause.NotFound) {
		err = errors.New("the export is not in effect yet")
	}
	if err != nil {
		s.noteError(export.Path, err)
		return nil, nil
	}

	existing, err := s.Volume.Snapshots(export.Path)
	if err != nil {
		s.noteError(export.Path, err)
		return nil, nil
	}
	if info.Mirror {
		return nil, nil
	}
	return plan(export.Snapshots, existing, now, s.lockStart, s.passZone)
}

// take takes the snapshots that are due, and returns the exports that may have some to delete.
func (s *scheduler) take(ctx context.Context, exports []*config.Export, now time.Time) (changed []*config.Export) {
	// Exports that need the same snapshot get it with one command.
	due := map[schema.SnapshotSpec][]string{}
	for _, export := range exports {
		take, drop := s.plan(ctx, export, now)
		for _, spec := range take {
			due[spec] = append(due[spec], export.Path)
		}
		if len(take)+len(drop) > 0 {
			changed = append(changed, export)
		}
	}

	create := func(spec schema.SnapshotSpec, paths ...string) error {
		spec.ID = rand.Text()
		return s.Exec(ctx, dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{Paths: paths, SnapshotSpec: spec}})
	}
	byNameDescending := func(a, b schema.SnapshotSpec) int { return cmp.Compare(b.Name, a.Name) }
	for _, spec := range slices.SortedFunc(maps.Keys(due), byNameDescending) {
		paths := due[spec]
		if len(paths) > 1 {
			if err := create(spec, paths...); err == nil {
				continue
			}
		}

		// One export must not keep the others from their snapshots, so each is tried alone.
		for _, path := range paths {
			err := create(spec, path)
			s.noteError(path, err)
		}
	}
	return changed
}

// noteError records that an export's schedule has failed, so that the next pass tries it again.
// Only the export's first error in a pass is kept. It does nothing if err is nil.
func (s *scheduler) noteError(path string, err error) {
	if err == nil {
		return
	}

	delete(s.doneSchedules, path)
	if !slices.ContainsFunc(s.failures, func(t api.ExportTrouble) bool { return t.Path == path }) {
		s.failures = addTrouble(s.failures, path, err)
	}
}
