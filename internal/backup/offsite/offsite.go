// Package offsite copies a volume's snapshots out of the cluster: to the repositories of its backup
// jobs, and to its mirrors in other clusters. It also restores backups and receives mirrors,
// and finds and restores single files from snapshots and backups (fileRestore).
//
// The jobs run on the volume's leader, and have no state of their own. A new leader finds out where
// to continue from the volume's snapshots, each of which names the job that owns it, and from the
// other side: a repository's catalog, or the cursor of the mirror's transfer. A job deletes a
// snapshot only after the other side has confirmed a newer one, except that a backup job gives up
// its snapshots when clients need the space (yieldSpace). The volume therefore also records each
// job's newest backup, which serves only to notice that a repository has lost it (backupRecord).
//
// Which side of a mirror is writable is part of the volume's state, not of the configuration. The
// writable side sends, and only a read-only side accepts changes, so a source that returns after
// its mirror was promoted can overwrite nothing.
package offsite

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/limit"
	"holdfast/internal/base/lists"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/volume"
	"holdfast/internal/volume/browse"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
)

// Volume is a volume on its leader. The methods are those of volume.Volume and feature.Server.
type Volume interface {
	applier
	measurer
	Version() uint32
	Datasets() ([]dataset.Info, error)
	Dataset(path string) (dataset.Info, error)
	Snapshots(path string) ([]dataset.Snapshot, error)
	CheckVacant(path string) error
	Unfilled(path string) (bool, error)
	GivesWay(path string) (bool, error)
	RestoreRecords() ([]byte, error)
	BackupRecords() ([]byte, error)
	Browse(ctx context.Context, path string, read func(*browse.View) error) error
	Identity() (volume.Identity, error)
	Diff(ctx context.Context, path, from, to string, limit int) ([]snapdiff.Difference, bool, error)
	Send(ctx context.Context, o snapdiff.SendOptions, yield func(changes []snapdiff.Change, cursor []byte) error) error
	Exec(ctx context.Context, kind volume.EntryKind, payload []byte) error
	TryExecAll(ctx context.Context, kind volume.EntryKind, payloads [][]byte) (int, error)
}

// Host holds what the volumes of a node share.
type Host struct {
	// Stored opens the secrets that the cluster stores. If it is nil, only files can be used.
	Stored config.SecretSource
	// Node is the node's name.
	Node string

	secrets string
	slots   chan struct{}
	// trials maps the probe of each running trial that began here to what undoes its preparation.
	trials sync.Map
}

// maxTransfers limits the backups that a node makes at once, each of which needs about 150 MiB.
const maxTransfers = 4

// NewHost returns a Host whose secrets are in the given directory.
func NewHost(secrets string) *Host {
	return &Host{secrets: secrets, slots: make(chan struct{}, maxTransfers)}
}

// secret returns the content of a stored secret or a file, or nil if the name is empty.
func (h *Host) secret(name string, kind config.SecretKind) ([]byte, error) {
	if name == "" {
		return nil, nil
	}

	content, err := os.ReadFile(filepath.Join(h.secrets, filepath.Base(name)))
	if stored, ok := config.StoredName(name); ok && h.Stored != nil {
		value, storedErr := h.Stored(stored, kind)
		// In release 1.0, secret:NAME was a valid name for a file.
		onlyFile := err == nil && errors.Is(storedErr, cause.NotFound)
		if !onlyFile {
			return value, storedErr
		}
	}
	if err != nil {
		return nil, fmt.Errorf("%w: put the file on each data node, readable by the node's user", err)
	}
	return content, nil
}

// Config configures the jobs of one volume.
type Config struct {
	Host   *Host
	Volume Volume
	// Spec returns the volume's current configuration.
	Spec func() *config.VolumeSpec
	// ConfirmSpec is feature.Server.ConfirmSpec.
	ConfirmSpec func(ctx context.Context) error
	// TimeZone, if not nil, is feature.Replica.TimeZone.
	TimeZone func() *time.Location
	// MajorityTime, if not nil, is feature.Cluster.MajorityTime.
	MajorityTime func(ctx context.Context) (_ time.Time, outvoted bool)
	// ID identifies the volume among all that have ever existed. Cluster is its cluster's name.
	ID, Cluster string
	// Admit, if not nil, is called before a backup puts that many bytes into a directory.
	Admit func(dir string, bytes int) error
	// Headroom, if not nil, is feature.Space.Headroom.
	Headroom func() (bytes uint64, writesWait bool)
	// Note records an event in the name of the context's caller.
	Note func(ctx context.Context, text string)
	// Warn records an event about damage or loss.
	Warn func(text string)
	Log  *slog.Logger
}

// Jobs runs a volume's jobs during one leadership.
type Jobs struct {
	Config
	ctx             context.Context
	changed         chan struct{}
	reconciliations *wait.Changes
	// groupMu is held shared while a group of batches is being proposed and applied.
	groupMu wait.RWMutex
	// trackerMu guards tracker, which is nil until restoreTracker has loaded it.
	trackerMu   wait.Mutex
	tracker     *tracker
	restoreWork sync.WaitGroup
	// keyMu is held while a key is offered to a repository, or confirmed, at a caller's request.
	keyMu wait.Mutex
	// recordsMu is held while the backupRecords are changed.
	recordsMu wait.Mutex
	// yields counts the times that the backup jobs' snapshots were given up for their space.
	yields atomic.Uint64
	// clockCorrection is the time.Duration that Jobs.now adds to this node's clock.
	clockCorrection atomic.Int64

	mu           sync.Mutex
	backups      map[string]*backupJob // by name
	mirrors      map[string]*mirrorJob // by export
	restoring    map[string]bool       // the datasets that are being restored
	readerCounts map[string]int        // the number of readers of each location

	restores []*restoreProgress // the running ones
}

// New returns the jobs for a leadership that lasts as long as ctx.
func New(ctx context.Context, cfg Config) *Jobs {
	return &Jobs{
		Config:          cfg,
		ctx:             ctx,
		changed:         make(chan struct{}, 1),
		reconciliations: new(wait.Changes),
		backups:         map[string]*backupJob{},
		mirrors:         map[string]*mirrorJob{},
		restoring:       map[string]bool{},
		readerCounts:    map[string]int{},
	}
}

// Configure is called after the configuration has changed. It does not block.
func (js *Jobs) Configure() { wait.Notify(js.changed) }

// Run runs the jobs until the leadership ends.
func (js *Jobs) Run() {
	daily := time.NewTicker(24 * time.Hour)
	defer daily.Stop()
	abandoned := time.After(fileScratchLife)
	unrepeated := time.After(repeatGrace)
	defer js.awaitRestores()
	defer js.reconcile(&config.VolumeSpec{}) // stops all jobs

	var yielding sync.WaitGroup
	defer yielding.Wait()
	if js.Headroom != nil {
		wait.Go(js.ctx, &yielding, js.yieldSpace)
	}

	// After a failure, orphans are looked for again when retryDrop fires.
	var retryDrop <-chan time.Time
	var postponed []string

	for newLeader := true; js.ctx.Err() == nil; newLeader = false {
		spec := js.Spec()
		stopped, unmirrored := js.reconcile(spec)
		unmirrored = append(postponed, unmirrored...)
		if newLeader || stopped || retryDrop != nil {
			err := js.dropOrphans(unmirrored, newLeader)
			js.warn("failed to delete the snapshots of former jobs", err)

			postponed = nil
			retryDrop = nil
			if err != nil {
				postponed = unmirrored
				retryDrop = time.After(maxRetry)
			}
		}

		select {
		case <-js.ctx.Done():
		case <-retryDrop:
		case <-js.changed:
		case <-unrepeated:
			js.warn("failed to look for interrupted restores", js.reportInterrupted())
		case <-abandoned:
			err := js.dropScratch(fileScratchPrefix)
			js.warn("failed to delete an abandoned restore", err)
		case <-daily.C:
			err := js.dropScratch(scratchPrefix)
			js.warn("failed to delete an abandoned restore", err)
		}
	}
}

// warn logs err, unless it is nil or the leadership has ended.
func (js *Jobs) warn(text string, err error) {
	if err != nil && js.ctx.Err() == nil {
		js.Log.Warn(text, "err", err)
	}
}

// reconcile stops and starts jobs to match spec. stopped means that a job may have left snapshots
// behind. unmirrored lists the exports whose mirror was removed.
func (js *Jobs) reconcile(spec *config.VolumeSpec) (stopped bool, unmirrored []string) {
	// Only this goroutine changes the maps.
	backups := maps.Clone(js.backups)
	mirrors := maps.Clone(js.mirrors)

	// A job whose settings have changed is stopped here, and started anew below.
	for name, backup := range backups {
		if !backup.runsAs(spec.Backup(name)) {
			backup.stop()
			delete(backups, name)
			stopped = true
		}
	}
	for export, mirror := range mirrors {
		if next := spec.Mirror(export); !mirror.runsAs(next) {
			mirror.stop()
			delete(mirrors, export)
			if next == nil {
				stopped = true
				unmirrored = append(unmirrored, export)
			}
		}
	}

	for _, wanted := range spec.Backups {
		if backups[wanted.Name] == nil {
			backup := &backupJob{job: js.newJob("backup", wanted.Name), spec: wanted}
			backup.throttle = limit.NewThrottle(backup.currentRate)
			backups[wanted.Name] = backup
			backup.start(backup.step)
		}
	}
	for _, wanted := range spec.Mirrors {
		if mirrors[wanted.Export] == nil {
			mirror := &mirrorJob{job: js.newJob("mirror", wanted.Export), spec: wanted}
			mirror.throttle = limit.NewThrottle(mirror.currentRate)
			mirrors[wanted.Export] = mirror
			mirror.start(mirror.step)
		}
	}

	js.mu.Lock()
	js.backups = backups
	js.mirrors = mirrors
	js.mu.Unlock()
	js.reconciliations.Signal()
	return stopped, unmirrored
}

// dropOrphans deletes the snapshots that no job needs. The snapshots of a mirror are deleted only
// for the exports in unmirrored, whose mirror this leader saw being removed, because a new leader's
// configuration may be out of date. The snapshots of a manual backup are deleted only if newLeader
// is set, because that backup may otherwise still be running.
func (js *Jobs) dropOrphans(unmirrored []string, newLeader bool) error {
	all, err := js.Volume.Datasets()
	if err != nil {
		return err
	}

	// A job that only seems to be gone would have to send everything again.
	var doubt error
	confirm := sync.OnceFunc(func() { doubt = js.ConfirmSpec(js.ctx) })
	confirmed := func(unneeded func() bool) bool {
		if !unneeded() {
			return false
		}
		confirm()
		return doubt == nil && unneeded()
	}

	for _, info := range all {
		if info.Snapshots == 0 {
			continue
		}

		mirrorRemoved := func() bool {
			return slices.Contains(unmirrored, info.Path) && js.Spec().Mirror(info.Path) == nil
		}
		isOrphan := func(snapshot *dataset.Snapshot) bool {
			if snapshot.Owner == backupOwner {
				// The owner names no job, so this is the snapshot of a manual backup.
				return newLeader
			}
			if name, ok := strings.CutPrefix(snapshot.Owner, backupOwner); ok {
				return confirmed(func() bool { return !mayCover(js.Spec().Backup(name), &info) })
			}

			// A read-only export keeps the snapshot that its files are equal to.
			return snapshot.Owner == mirrorOwner && snapshot.ID != info.MatchingSnapshotID && confirmed(mirrorRemoved)
		}
		if err := js.dropSnapshots(js.ctx, info.Path, isOrphan); err != nil {
			return err
		}
	}

	// A job that is added again under its old name starts without a history.
	err = js.editRecords(js.ctx, func(records backupRecords) {
		maps.DeleteFunc(records, func(name string, _ backupRecord) bool {
			return confirmed(func() bool { return js.Spec().Backup(name) == nil })
		})
	})
	return errors.Join(err, doubt)
}

// mayCover reports whether a backup job may need its snapshots of a dataset. spec is nil if the job
// was removed. A former export may be covered without being named; see backupJob.covers.
func mayCover(spec *config.Backup, info *dataset.Info) bool {
	if spec == nil {
		return false
	}
	return len(spec.Exports) == 0 || !info.Exported || slices.Contains(spec.Exports, info.Path)
}

// Status returns the state of the jobs. It does not block.
func (js *Jobs) Status() (backups []api.BackupStatus, mirrors []api.MirrorStatus) {
	js.mu.Lock()
	defer js.mu.Unlock()

	for _, name := range slices.Sorted(maps.Keys(js.backups)) {
		backup := js.backups[name]
		status := api.BackupStatus{
			Name:     name,
			Location: backup.spec.Repository.Location,
			JobState: backup.state(backup.spec.AgeLimit()),
		}
		backup.withLock(func() {
			status.Damaged = errors.Is(backup.err, repository.ErrDamaged)
			status.LockedUntil = backup.lockedUntil
		})
		backups = append(backups, status)
	}

	for _, export := range slices.Sorted(maps.Keys(js.mirrors)) {
		mirrors = append(mirrors, js.mirrors[export].status())
	}
	return backups, mirrors
}

// configTimeout is how long a request waits for a change of the configuration to reach this node.
const configTimeout = 2 * time.Second

// await calls find, with js.mu held, until it succeeds or configTimeout has passed.
func await[T any](ctx context.Context, js *Jobs, find func() (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, configTimeout+pace.From(ctx).Slack())
	defer cancel()

	for {
		reconciled := js.reconciliations.Next()
		js.mu.Lock()
		found, err := find()
		js.mu.Unlock()
		if err == nil || ctx.Err() != nil {
			return found, err
		}
		_ = wait.For(ctx, reconciled) // after the timeout, find is called one last time
	}
}

// ErrInterrupted means that the leadership or the job has ended. The request can be repeated.
var ErrInterrupted = api.Errorf(http.StatusMisdirectedRequest,
	"the volume's leader or the job's configuration has changed: repeat the command to continue")

// conflict returns an error with status 409.
func conflict(format string, args ...any) error {
	return api.Errorf(http.StatusConflict, format, args...)
}

// runInterruptible calls f with a context that ends when either ctx or outer ends. outer is the
// context of a job or of a leadership. If f fails and outer has ended, within returns
// ErrInterrupted.
func runInterruptible(ctx, outer context.Context, f func(ctx context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(outer, cancel)
	defer stop()

	err := f(ctx)
	if err != nil && outer.Err() != nil {
		return ErrInterrupted
	}
	return err
}

// The pause after a failure doubles between these limits.
const (
	minRetry = 2 * time.Second
	maxRetry = 5 * time.Minute
)

// job runs one operation at a time, and keeps its state for the status.
type job struct {
	*Jobs
	title  string // its kind and name
	log    *slog.Logger
	ctx    context.Context
	cancel context.CancelFunc
	work   sync.WaitGroup
	turn   chan struct{} // is held during an operation
	wake   chan struct{} // makes the loop reconsider its pause
	// throttle paces what the job sends.
	throttle *limit.Throttle

	mu           sync.Mutex // guards the following fields
	newestTime   time.Time  // of the newest snapshot that was transferred
	since        time.Time  // stands in for newestTime while there is none
	progress     string
	remaining    time.Duration // of the running transfer, if known
	err          error         // of the last attempt
	failingSince time.Time     // when the attempts began to fail
	sentBytes    uint64        // bytes of data
	unfinished   bool          // an attempt has sent data, and can be resumed
}

func (js *Jobs) newJob(kind, name string) *job {
	created := &job{
		Jobs:  js,
		title: kind + " " + name,
		log:   js.Log.With(kind, name),
		turn:  make(chan struct{}, 1),
		wake:  make(chan struct{}, 1),
		since: time.Now(),
	}
	created.ctx, created.cancel = context.WithCancel(js.ctx)
	return created
}

// start calls step in a loop. step does what is due, and returns the time until its next call.
func (j *job) start(step func(ctx context.Context) (time.Duration, error)) {
	wait.Go(j.ctx, &j.work, func() {
		backoff := minRetry
		for j.ctx.Err() == nil {
			pause, err := j.runStep(step)
			if err != nil {
				pause = backoff
				backoff = min(2*backoff, maxRetry)
			} else {
				backoff = minRetry
			}

			// The pause is limited, because the wall clock may be set meanwhile.
			select {
			case <-j.ctx.Done():
			case <-j.wake:
			case <-time.After(min(pause, maxRetry)):
			}
		}
	})
}

// runStep calls step once, unless the job is in quarantine, and records the outcome.
func (j *job) runStep(step func(ctx context.Context) (time.Duration, error)) (pause time.Duration, err error) {
	err = j.exclusively(j.ctx, func(ctx context.Context) error {
		err := quarantine.Run(ctx, j.title, func() (err error) {
			pause, err = step(ctx)
			return err
		})
		return j.recordOutcome(err)
	})
	return pause, err
}

// wakeUp ends the pause of the job's loop.
func (j *job) wakeUp() { wait.Notify(j.wake) }

// stop ends the job, and waits for its loop and its requests.
func (j *job) stop() {
	// Canceling under the lock keeps request from starting work after the wait has begun.
	j.withLock(j.cancel)
	j.work.Wait()
}

// withLock calls f with j.mu held.
func (j *job) withLock(f func()) {
	j.mu.Lock()
	defer j.mu.Unlock()
	f()
}

// exclusively calls f once no other operation of the job is running, and then clears the progress.
func (j *job) exclusively(ctx context.Context, f func(ctx context.Context) error) error {
	select {
	case j.turn <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}

	defer func() { <-j.turn }()
	defer j.setProgress("")
	return f(ctx)
}

// request runs an administrator's operation once the job's current operation has ended, and passes
// the progress of both to say. If ctx ends, request returns, but an operation that has begun
// continues.
func (j *job) request(ctx context.Context, say func(string), operation func(ctx context.Context) error) error {
	done := make(chan error, 1)
	run := func() {
		// Only the wait for the turn ends with ctx. The operation gets the job's context.
		detached := apiserver.WithCaller(j.ctx, apiserver.CallerOf(ctx))
		err := runInterruptible(ctx, j.ctx, func(ctx context.Context) error {
			return j.exclusively(ctx, func(context.Context) error { return operation(detached) })
		})
		done <- err
		if err == nil {
			j.wakeUp() // the operation may have changed what is due
		}
	}

	// The lock orders this with stop.
	j.withLock(func() {
		if j.ctx.Err() == nil {
			wait.Go(j.ctx, &j.work, run)
		}
	})

	for {
		select {
		case err := <-done:
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-j.ctx.Done():
			return ErrInterrupted
		case <-time.After(time.Second):
			if text := j.state(noAgeLimit).Progress; text != "" {
				say(text)
			}
		}
	}
}

// recordOutcome records the outcome of an attempt, and returns it.
func (j *job) recordOutcome(err error) error {
	j.mu.Lock()
	defer j.mu.Unlock()

	if j.ctx.Err() != nil {
		return err // being stopped is not a failure
	}

	repeated := err != nil && j.err != nil && j.err.Error() == err.Error()
	if err != nil && !repeated {
		j.log.Warn("the job has failed, and will be retried", "err", err)
	}

	// A series of failures keeps the time of its first one. The time is not shown after a success.
	if j.err == nil {
		j.failingSince = time.Now()
	}
	j.err = err
	if err == nil {
		j.unfinished = false
	}
	return err
}

// setProgress sets the progress that the status shows.
func (j *job) setProgress(text string) {
	j.withLock(func() {
		j.progress = text
		j.remaining = 0
	})
}

// noteOldestAttempt moves j.since back to the oldest of the job's snapshots, so that a failover
// does not reset the age of a job that has never succeeded.
func (j *job) noteOldestAttempt(all []dataset.Snapshot) {
	j.withLock(func() {
		if len(all) > 0 && timeOf(&all[0]).Before(j.since) {
			j.since = timeOf(&all[0])
		}
	})
}

// noAgeLimit is the argument of job.state for callers that do not need MaxAge.
const noAgeLimit = 0

// state returns the job's status, with limit as its MaxAge.
func (j *job) state(limit time.Duration) api.JobState {
	j.mu.Lock()
	defer j.mu.Unlock()

	state := api.JobState{
		Newest:    j.newestTime,
		Age:       max(0, j.now().Sub(j.newestTime)),
		MaxAge:    limit,
		Progress:  j.progress,
		Remaining: j.remaining.Seconds(),
		SentBytes: j.sentBytes,
	}
	if j.newestTime.IsZero() {
		state.Age = max(0, time.Since(j.since))
	}
	if j.err != nil {
		state.Error = j.err.Error()
		state.FailingFor = time.Since(j.failingSince)
		state.Cause = cause.Of(j.err)
	}
	return state
}

// applier is a replica that applies log entries.
type applier interface {
	Applied() uint64
	WaitApplied(ctx context.Context, index uint64) error
}

// watch calls check now and whenever more entries have been applied, until it is done or fails.
func watch(ctx context.Context, replica applier, check func() (done bool, err error)) error {
	for {
		// The index is read first, so that an entry that is applied during the check is not missed.
		next := replica.Applied() + 1
		if done, err := check(); done || err != nil {
			return err
		}

		if err := replica.WaitApplied(ctx, next); err != nil {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			return err
		}
	}
}

// retryPause scales the pauses between the attempts at a refused request.
const retryPause = 20 * time.Millisecond

// retry calls attempt, less and less often, until it is done or fails.
func retry(ctx context.Context, attempt func() (done bool, err error)) error {
	const (
		firstPause = retryPause / 4
		maxPause   = 25 * retryPause
	)

	for pause := firstPause; ; pause = min(2*pause, maxPause) {
		if done, err := attempt(); done || err != nil {
			return err
		}

		wait.Pause(ctx, pause)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}
}

// busyTimeout is how long a volume may be busy before that is reported as a failure.
const busyTimeout = time.Minute

// exec proposes an entry, and repeats it for up to busyTimeout while the volume is busy. The
// proposal uses js.ctx, so exec waits for its outcome even if ctx ends. Otherwise a stopped job
// could take a snapshot after its snapshots were deleted.
func (js *Jobs) exec(ctx context.Context, kind volume.EntryKind, payload []byte) error {
	begin := time.Now()
	return retry(ctx, func() (done bool, _ error) {
		if ctx.Err() != nil {
			return true, context.Cause(ctx)
		}

		err := js.Volume.Exec(js.ctx, kind, payload)
		if errors.Is(err, cause.Busy) && time.Since(begin) < busyTimeout {
			return false, nil
		}
		return true, err
	})
}

// command executes a command on behalf of the request's caller, if there is one.
func (js *Jobs) command(ctx context.Context, command dataset.Command) error {
	// A command without a caller stays out of the audit log, where scratch datasets would confuse.
	subject, _ := command.Describe()
	if command.Clone != nil {
		subject = command.Clone.To
	}
	if command.Graft != nil || !strings.HasPrefix(subject, scratchPrefix) {
		command.By = apiserver.CallerOf(ctx).Name
	}
	return js.exec(ctx, volume.EntryDataset, command.Encode())
}

// awaitSettled waits until the volume has finished its own work on a dataset, and returns the
// dataset. It then has no transfer, or one that needs more changes from its sender.
func (js *Jobs) awaitSettled(ctx context.Context, path string) (info dataset.Info, err error) {
	err = watch(ctx, js.Volume, func() (done bool, err error) {
		info, err = js.Volume.Dataset(path)
		if stall := info.StallError(); stall != nil {
			return false, errStalled(path, stall)
		}
		if info.Transfer == nil {
			return true, err
		}

		awaitsChanges := info.Transfer.Kind == schema.TransferReceive && !info.Transfer.Finishing
		return awaitsChanges, err
	})
	return info, err
}

// errStalled returns the error for a transfer that cannot continue. Its status is 409 whatever the
// cause, as in release 1.0: a mirror's sender would take 507 for an exceeded quota.
func errStalled(path string, stall error) error {
	err := api.Errorf(http.StatusConflict, "%s cannot be completed for now: %v", path, stall)
	err.Cause = cause.Of(stall)
	return err
}

// ownedSnapshots returns an owner's snapshots of a dataset, oldest first.
func (js *Jobs) ownedSnapshots(path, owner string) ([]dataset.Snapshot, error) {
	all, err := js.Volume.Snapshots(path)
	return slices.DeleteFunc(all, func(s dataset.Snapshot) bool { return s.Owner != owner }), err
}

// dropSnapshots deletes the snapshots of a dataset that drop selects, unless they are locked or in
// use. The dataset need not exist.
func (js *Jobs) dropSnapshots(ctx context.Context, path string, drop func(s *dataset.Snapshot) bool) error {
	all, err := js.Volume.Snapshots(path)
	if errors.Is(err, cause.NotFound) {
		return nil
	}
	if err != nil {
		return err
	}

	for i := range all {
		if !drop(&all[i]) {
			continue
		}

		command := dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: path, Name: all[i].Name}}
		err := js.Volume.Exec(ctx, volume.EntryDataset, command.Encode())
		harmless := errors.Is(err, cause.Conflict) || errors.Is(err, cause.Busy) || errors.Is(err, cause.NotFound)
		if err != nil && !harmless {
			return err
		}
	}
	return nil
}

// dropEmptySnapshots deletes what schedules and jobs have taken of an export that has never had
// files, because a first transfer requires a dataset without snapshots.
func (js *Jobs) dropEmptySnapshots(ctx context.Context, path string) error {
	return js.dropSnapshots(ctx, path, func(snapshot *dataset.Snapshot) bool {
		return snapshot.Owner != "" && !hasFiles(snapshot.Usage)
	})
}

// hasFiles reports whether a dataset or a snapshot has more than its root directory.
func hasFiles(usage exportfs.Usage) bool { return usage.Files > 1 }

func findSnapshot(all []dataset.Snapshot, id string) *dataset.Snapshot {
	return lists.Find(all, func(s *dataset.Snapshot) bool { return s.ID == id })
}

func timeOf(s *dataset.Snapshot) time.Time { return time.Unix(0, s.Time).UTC() }

func timeText(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// ProgressReporter returns a function that reports the progress of a request, at most twice a
// second.
func ProgressReporter(ctx context.Context) func(string) {
	sometimes := rate.Sometimes{Interval: time.Second / 2}
	return func(text string) {
		sometimes.Do(func() { apiserver.Progress(ctx, text) })
	}
}

// Classify gives the error of a backup, a restore or a mirror its cause.
func Classify(err error) error {
	switch {
	case errors.Is(err, gateway.ErrNotServing):
		return ErrInterrupted
	case errors.Is(err, repository.ErrNotFound) || errors.Is(err, repository.ErrNone):
		return cause.Errorf(cause.NotFound, "%v", err)
	}
	return cause.Final(err)
}

// isFilled is like hasFiles for a dataset, but ignores the directories that exist only for the sake
// of empty nested exports, which a transfer replaces.
func (js *Jobs) isFilled(info *dataset.Info) bool {
	if !hasFiles(info.Usage) {
		return false
	}
	unfilled, err := js.Volume.Unfilled(info.Path)
	return err != nil || !unfilled
}
