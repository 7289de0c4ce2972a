// Package offsite copies a volume's snapshots out of the cluster: to the repositories of its backup
// jobs, and to its mirrors in other clusters. It also restores backups and receives mirrors.
//
// The jobs run on the volume's leader, and have no state of their own. A new leader finds out where
// to continue from the volume's snapshots, each of which names the job that owns it, and from the
// other side: a repository's catalog, or the cursor of the mirror's transfer. A job deletes a
// snapshot only after the other side has confirmed a newer one.
//
// Which side of a mirror is writable is part of the volume's state, not of the configuration. The
// writable side sends, and only a read-only side accepts changes, so a source that returns after
// its mirror was promoted can overwrite nothing.
package offsite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize"
	"golang.org/x/time/rate"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/lists"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// Volume is a volume on its leader. The methods are those of volume.Volume and feature.Server.
type Volume interface {
	applier
	Datasets() ([]dataset.Info, error)
	Dataset(path string) (dataset.Info, error)
	Snapshots(path string) ([]dataset.Snapshot, error)
	CheckVacant(path string) error
	Identity() (volume.Identity, error)
	Diff(ctx context.Context, path, from, to string, limit int) ([]snapdiff.Difference, bool, error)
	Send(ctx context.Context, o snapdiff.SendOptions, yield func(changes []snapdiff.Change, cursor []byte) error) error
	Exec(ctx context.Context, kind volume.EntryKind, payload []byte) error
}

// Host holds what the volumes of a node share.
type Host struct {
	secrets string
	slots   chan struct{}
}

// maxTransfers limits the backups that a node makes at once, each of which needs about 150 MiB.
const maxTransfers = 4

// NewHost returns a Host whose secrets are in the given directory.
func NewHost(secrets string) *Host { return &Host{secrets, make(chan struct{}, maxTransfers)} }

// secret returns the content of a file, or nil if the name is empty.
func (h *Host) secret(name string) ([]byte, error) {
	if name == "" {
		return nil, nil
	}
	b, err := os.ReadFile(filepath.Join(h.secrets, filepath.Base(name)))
	if err != nil {
		return nil, fmt.Errorf("%w: put the file on each data node, readable by the node's user", err)
	}
	return b, nil
}

// Config configures the jobs of one volume.
type Config struct {
	Host   *Host
	Volume Volume
	// Spec returns the volume's current configuration.
	Spec func() *config.VolumeSpec
	// ID identifies the volume among all that have ever existed. Cluster is its cluster's name.
	ID, Cluster string
	// Admit, if not nil, is called before a backup puts that many bytes into a directory.
	Admit func(dir string, bytes int) error
	// Slack is how much longer than usual a change of the configuration may take to arrive.
	Slack time.Duration
	// Note records an event.
	Note func(text string)
	Log  *slog.Logger
}

// Jobs runs a volume's jobs during one leadership.
type Jobs struct {
	Config
	ctx     context.Context
	changed chan struct{}
	started *wait.Changes

	mu        sync.Mutex
	backups   map[string]*backupJob // by name
	mirrors   map[string]*mirrorJob // by export
	restoring map[string]bool       // the datasets that are being restored
	reading   map[string]int        // the number of readers of each location

	destinations []string // of the running restores
}

// New returns the jobs for a leadership that lasts as long as ctx.
func New(ctx context.Context, c Config) *Jobs {
	return &Jobs{
		Config: c, ctx: ctx, changed: make(chan struct{}, 1), started: new(wait.Changes),
		backups: map[string]*backupJob{}, mirrors: map[string]*mirrorJob{}, restoring: map[string]bool{}, reading: map[string]int{},
	}
}

// Configure is called after the configuration has changed. It does not block.
func (js *Jobs) Configure() { wait.Notify(js.changed) }

// Run runs the jobs until the leadership ends.
func (js *Jobs) Run() {
	daily := time.NewTicker(24 * time.Hour)
	defer daily.Stop()
	defer js.reconcile(&config.VolumeSpec{})
	for first := true; js.ctx.Err() == nil; first = false {
		spec := js.Spec()
		if stopped, unmirrored := js.reconcile(spec); first || stopped {
			js.warn("failed to delete the snapshots of former jobs", js.dropOrphans(spec, unmirrored, first))
		}
		select {
		case <-js.ctx.Done():
		case <-js.changed:
		case <-daily.C:
			js.warn("failed to delete an abandoned restore", js.dropScratch())
		}
	}
}

func (js *Jobs) warn(text string, err error) {
	if err != nil && js.ctx.Err() == nil {
		js.Log.Warn(text, "err", err)
	}
}

// reconcile stops and starts jobs. unmirrored lists the exports whose mirror was removed.
func (js *Jobs) reconcile(spec *config.VolumeSpec) (stopped bool, unmirrored []string) {
	// Only this goroutine changes the maps.
	backups := maps.Clone(js.backups)
	mirrors := maps.Clone(js.mirrors)
	for name, b := range backups {
		if !reflect.DeepEqual(&b.spec, spec.Backup(name)) {
			b.stop()
			delete(backups, name)
			stopped = true
		}
	}
	for export, m := range mirrors {
		if next := spec.Mirror(export); !reflect.DeepEqual(&m.spec, next) {
			m.stop()
			delete(mirrors, export)
			if next == nil {
				stopped = true
				unmirrored = append(unmirrored, export)
			}
		}
	}
	for _, s := range spec.Backups {
		if backups[s.Name] == nil {
			b := &backupJob{job: js.newJob("backup", s.Name), spec: s}
			backups[s.Name] = b
			b.start(b.step)
		}
	}
	for _, s := range spec.Mirrors {
		if mirrors[s.Export] == nil {
			m := &mirrorJob{job: js.newJob("mirror", s.Export), spec: s}
			mirrors[s.Export] = m
			m.start(m.step)
		}
	}
	js.mu.Lock()
	js.backups = backups
	js.mirrors = mirrors
	js.mu.Unlock()
	js.started.Signal()
	return stopped, unmirrored
}

// dropOrphans deletes the snapshots that no job needs. A mirror's are deleted only if this leader
// saw its removal, because a new leader's configuration may be out of date. Those of a backup
// without a job, which may still be running, are deleted only by a new leader.
func (js *Jobs) dropOrphans(spec *config.VolumeSpec, unmirrored []string, newLeader bool) error {
	all, err := js.Volume.Datasets()
	for _, d := range all {
		if d.Snapshots == 0 || err != nil {
			continue
		}
		err = js.dropSnapshots(js.ctx, d.Path, func(s *dataset.Snapshot) bool {
			if s.Owner == backupOwner {
				return newLeader
			}
			if name, ok := strings.CutPrefix(s.Owner, backupOwner); ok {
				b := js.Spec().Backup(name)
				return b == nil || (len(b.Exports) > 0 && d.Exported && !slices.Contains(b.Exports, d.Path))
			}
			return s.Owner == mirrorOwner && s.ID != d.Matches && slices.Contains(unmirrored, d.Path) && spec.Mirror(d.Path) == nil
		})
	}
	return err
}

// Status returns the state of the jobs. It does not block.
func (js *Jobs) Status() (backups []api.BackupStatus, mirrors []api.MirrorStatus) {
	js.mu.Lock()
	defer js.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(js.backups)) {
		b := js.backups[name]
		s := api.BackupStatus{Name: name, Location: b.spec.Repository.Location, JobState: b.state(b.spec.AgeLimit())}
		b.update(func() {
			s.Damaged = errors.Is(b.err, repository.ErrDamaged)
			s.LockedUntil = b.lockedUntil
		})
		backups = append(backups, s)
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
	ctx, cancel := context.WithTimeout(ctx, configTimeout+js.Slack)
	defer cancel()
	for {
		next := js.started.Next()
		js.mu.Lock()
		v, err := find()
		js.mu.Unlock()
		if err == nil || ctx.Err() != nil {
			return v, err
		}
		_ = wait.For(ctx, next)
	}
}

// ErrInterrupted means that the leadership or the job has ended. The request can be repeated.
var ErrInterrupted = api.Errorf(http.StatusMisdirectedRequest, "the volume's leader or the job's configuration has changed: repeat the command to continue")

func conflict(format string, args ...any) error {
	return api.Errorf(http.StatusConflict, format, args...)
}

// within calls f with a context that also ends with outer.
func within(ctx, outer context.Context, f func(ctx context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(outer, cancel)()
	err := f(ctx)
	if err != nil && outer.Err() != nil {
		return ErrInterrupted
	}
	return err
}

// The pause after a failure doubles between these limits.
const minRetry, maxRetry = 2 * time.Second, 5 * time.Minute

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

	mu       sync.Mutex
	newest   time.Time
	since    time.Time // stands in for newest
	progress string
	err      error
	failing  time.Time
	sent     uint64
}

func (js *Jobs) newJob(kind, name string) *job {
	j := &job{Jobs: js, log: js.Log.With(kind, name), turn: make(chan struct{}, 1), wake: make(chan struct{}, 1), since: time.Now()}
	j.title = kind + " " + name
	j.ctx, j.cancel = context.WithCancel(js.ctx)
	return j
}

// start calls step in a loop. step does what is due, and returns the time until its next call.
func (j *job) start(step func(ctx context.Context) (time.Duration, error)) {
	wait.Go(j.ctx, &j.work, func() {
		for retry := minRetry; j.ctx.Err() == nil; {
			var pause time.Duration
			err := j.exclusively(j.ctx, func(ctx context.Context) error {
				err := quarantine.Run(ctx, j.title, func() (err error) {
					pause, err = step(ctx)
					return err
				})
				return j.report(err)
			})
			if err != nil {
				pause, retry = retry, min(2*retry, maxRetry)
			} else {
				retry = minRetry
			}
			select {
			case <-j.ctx.Done():
			case <-j.wake:
			case <-time.After(min(pause, maxRetry)): // the wall clock may be set meanwhile
			}
		}
	})
}

func (j *job) wakeUp() { wait.Notify(j.wake) }

func (j *job) stop() {
	j.update(j.cancel) // orders it with request
	j.work.Wait()
}

func (j *job) update(f func()) {
	j.mu.Lock()
	defer j.mu.Unlock()
	f()
}

func (j *job) exclusively(ctx context.Context, f func(ctx context.Context) error) error {
	select {
	case j.turn <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer func() { <-j.turn }()
	defer j.say("")
	return f(ctx)
}

// request runs an administrator's operation after the running one, and reports the progress of
// both. If ctx ends, an operation that has begun continues.
func (j *job) request(ctx context.Context, say func(string), f func(ctx context.Context) error) error {
	done := make(chan error, 1)
	j.update(func() {
		if j.ctx.Err() != nil {
			return
		}
		wait.Go(j.ctx, &j.work, func() {
			err := within(ctx, j.ctx, func(ctx context.Context) error {
				return j.exclusively(ctx, func(context.Context) error { return f(j.ctx) })
			})
			done <- err
			if err == nil {
				j.wakeUp()
			}
		})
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
			if text := j.state(0).Progress; text != "" {
				say(text)
			}
		}
	}
}

// report records the outcome of an attempt, and returns it.
func (j *job) report(err error) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.ctx.Err() != nil {
		return err
	}
	if err != nil && (j.err == nil || j.err.Error() != err.Error()) {
		j.log.Warn("the job has failed, and will be retried", "err", err)
	}
	if j.err == nil {
		j.failing = time.Now()
	}
	j.err = err
	return err
}

func (j *job) say(text string) { j.update(func() { j.progress = text }) }

// triedSince notes that the job took a snapshot at some time, so that a failover does not reset its
// age.
func (j *job) triedSince(all []dataset.Snapshot) {
	j.update(func() {
		if len(all) > 0 && timeOf(&all[0]).Before(j.since) {
			j.since = timeOf(&all[0])
		}
	})
}

func (j *job) state(limit time.Duration) api.JobState {
	j.mu.Lock()
	defer j.mu.Unlock()
	s := api.JobState{Newest: j.newest, Age: max(0, time.Since(j.newest)), MaxAge: limit, Progress: j.progress, SentBytes: j.sent}
	if j.newest.IsZero() {
		s.Age = max(0, time.Since(j.since))
	}
	if j.err != nil {
		s.Error, s.FailingFor = j.err.Error(), time.Since(j.failing)
		s.Cause = cause.Of(j.err)
	}
	return s
}

// tally counts the changes of a transfer.
type tally struct{ files, bytes uint64 }

// add returns the bytes of data in the changes.
func (t *tally) add(changes []snapdiff.Change) (bytes uint64) {
	for i := range changes {
		bytes += uint64(len(changes[i].Data))
		if changes[i].Kind == snapdiff.ChangeInode {
			t.files++
		}
	}
	t.bytes += bytes
	return bytes
}

func (t *tally) String() string {
	return fmt.Sprintf("%d files, %s", t.files, humanize.IBytes(t.bytes))
}

// count adds changes to the job's progress.
func (j *job) count(doing string, t *tally, changes []snapdiff.Change) {
	n := t.add(changes)
	j.update(func() { j.sent, j.progress = j.sent+n, doing+": "+t.String() })
}

// applier is a replica that applies log entries.
type applier interface {
	Applied() uint64
	WaitApplied(ctx context.Context, index uint64) error
}

// watch calls f now and whenever more entries have been applied, until it is done or fails.
func watch(ctx context.Context, v applier, f func() (done bool, err error)) error {
	for {
		next := v.Applied() + 1
		if done, err := f(); done || err != nil {
			return err
		}
		if err := v.WaitApplied(ctx, next); err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
	}
}

// retryPause scales the pauses between the attempts at a refused request.
const retryPause = 20 * time.Millisecond

// retry calls f, less and less often, until it is done or fails.
func retry(ctx context.Context, f func() (done bool, err error)) error {
	for pause := retryPause / 4; ; pause = min(2*pause, 25*retryPause) {
		if done, err := f(); done || err != nil {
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

// exec repeats an entry while the volume is busy. It waits for a proposed entry even if ctx ends,
// so that a stopped job cannot take a snapshot after its snapshots were deleted.
func (js *Jobs) exec(ctx context.Context, kind volume.EntryKind, payload []byte) error {
	begin := time.Now()
	return retry(ctx, func() (bool, error) {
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

func (js *Jobs) command(ctx context.Context, c dataset.Command) error {
	c.By = apiserver.CallerOf(ctx).Name
	return js.exec(ctx, volume.EntryDataset, c.Encode())
}

// settled returns a dataset once it has no transfer, or one that waits for more changes.
func (js *Jobs) settled(ctx context.Context, path string) (d dataset.Info, err error) {
	err = watch(ctx, js.Volume, func() (_ bool, err error) {
		d, err = js.Volume.Dataset(path)
		t := d.Transfer
		if stall := d.Stall(); stall != nil {
			err = errStalled(path, stall)
		}
		return t == nil || (t.Kind == schema.TransferReceive && !t.Finishing), err
	})
	return d, err
}

// errStalled returns the error for a transfer that cannot continue. It has the status of release
// 1.0 whatever its cause, and a mirror's sender would take 507 for an exceeded quota.
func errStalled(path string, stall error) error {
	err := api.Errorf(http.StatusConflict, "%s cannot be completed for now: %v", path, stall)
	err.Cause = cause.Of(stall)
	return err
}

// owned returns an owner's snapshots of a dataset, oldest first.
func (js *Jobs) owned(path, owner string) ([]dataset.Snapshot, error) {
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
	for i := 0; i < len(all) && err == nil; i++ {
		if drop(&all[i]) {
			c := dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: path, Name: all[i].Name}}
			if err = js.Volume.Exec(ctx, volume.EntryDataset, c.Encode()); errors.Is(err, cause.Conflict) || errors.Is(err, cause.Busy) || errors.Is(err, cause.NotFound) {
				err = nil
			}
		}
	}
	return err
}

// dropEmptySnapshots deletes what schedules and jobs have taken of an export that has never had
// files, because a first transfer requires a dataset without snapshots.
func (js *Jobs) dropEmptySnapshots(ctx context.Context, path string) error {
	return js.dropSnapshots(ctx, path, func(s *dataset.Snapshot) bool { return s.Owner != "" && s.Usage.Files <= 1 })
}

func findSnapshot(all []dataset.Snapshot, id string) *dataset.Snapshot {
	return lists.Find(all, func(s *dataset.Snapshot) bool { return s.ID == id })
}

func timeOf(s *dataset.Snapshot) time.Time { return time.Unix(0, s.Time).UTC() }

func timeText(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// Progress returns a function that reports the progress of a request, at most twice a second.
func Progress(ctx context.Context) func(string) {
	sometimes := rate.Sometimes{Interval: time.Second / 2}
	return func(text string) { sometimes.Do(func() { apiserver.Progress(ctx, text) }) }
}

// Classify gives the error of a backup, a restore or a mirror its cause.
func Classify(err error) error {
	switch {
	case errors.Is(err, gateway.ErrNotServing):
		return ErrInterrupted
	case errors.Is(err, repository.ErrNotFound), errors.Is(err, repository.ErrNone):
		return cause.Errorf(cause.NotFound, "%v", err)
	}
	return cause.Final(err)
}
