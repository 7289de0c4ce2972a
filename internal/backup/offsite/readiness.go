package offsite

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/backup/bucket"
	"holdfast/internal/backup/directory"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/lists"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/server/backing"
)

const (
	// firstCheckDelay lets a new job create its repository, and a starting machine mount it.
	firstCheckDelay = 5 * time.Second
	// checkInterval is how often a node that is ready uses a repository to make sure.
	checkInterval = 24 * time.Hour
	// glanceInterval is how often it looks at its own secrets and mounts, and how soon it repeats a
	// check that it has reported as failed.
	glanceInterval = time.Minute
	// pingInterval is how often it makes sure that the repository's server responds.
	pingInterval = 5 * time.Minute
)

// Readiness finds out whether this node could run the backup jobs and mirrors of the volumes that
// it may lead, so that an administrator learns of a problem before a failover does.
//
// A check uses the repository, which may cost money or wake disks. It is therefore rare, unless
// something that is free to observe has changed. Each job has its own goroutine, which nothing else
// waits for.
type Readiness struct {
	Host *Host
	// Node is this node's number.
	Node uint64
	// State returns the cluster state, and Changes is signaled when that changes.
	State   func() *cluster.State
	Changes *wait.Changes
	// Status returns the status of the cluster.
	Status func(ctx context.Context) api.Status

	mu       sync.Mutex
	watchers map[duty]*watcher

	// statusMu guards the last result of Status, which the watchers share.
	statusMu   wait.Mutex
	status     api.Status
	statusTime time.Time
}

// duty is a backup job or a mirror, with the settings that decide whether a node can run it.
type duty struct {
	volume uint32
	// A backup job has owner, job and repository.
	owner      repository.Owner
	job        string
	repository config.Repository
	// A mirror has export and certificate.
	export, certificate string
}

func (d *duty) isMirror() bool { return d.export != "" }

// watcher checks one duty.
type watcher struct {
	*Readiness
	duty
	stop context.CancelFunc

	// Readiness.mu guards these.
	err          error
	failingSince time.Time
}

// Run keeps a watcher for each of the node's duties, until ctx is done.
func (r *Readiness) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()

	var known *cluster.State
	for ctx.Err() == nil {
		changed := r.Changes.Next()
		if state := r.State(); state != known {
			known = state
			r.assign(ctx, &running, r.duties(state))
		}
		_ = wait.For(ctx, changed) // the loop tests ctx
	}
}

// duties returns the jobs and mirrors that this node may have to run.
func (r *Readiness) duties(state *cluster.State) (all []duty) {
	for i := range state.Volumes {
		vol := &state.Volumes[i]
		hasJobs := len(vol.Spec.Backups) > 0 || len(vol.Spec.Mirrors) > 0
		if !hasJobs || !slices.Contains(backing.Of(&vol.Spec).Candidates(state), r.Node) {
			continue
		}

		for _, job := range vol.Spec.Backups {
			owner := ownerOf(VolumeID(state, vol), state.Name, vol.Spec.Name, job.Name)
			all = append(all, duty{volume: vol.ID, owner: owner, job: job.Name, repository: job.Repository})
		}
		for _, mirror := range vol.Spec.Mirrors {
			if mirror.CertificateFile != "" {
				all = append(all, duty{volume: vol.ID, export: mirror.Export, certificate: mirror.CertificateFile})
			}
		}
	}
	return all
}

// assign starts and stops watchers, so that there is one for each of the duties.
func (r *Readiness) assign(ctx context.Context, running *sync.WaitGroup, duties []duty) {
	r.mu.Lock()
	defer r.mu.Unlock()

	next := map[duty]*watcher{}
	for _, wanted := range duties {
		if existing := r.watchers[wanted]; existing != nil {
			next[wanted] = existing
			continue
		}

		ctx, cancel := context.WithCancel(ctx)
		started := &watcher{Readiness: r, duty: wanted, stop: cancel}
		next[wanted] = started
		running.Go(func() { started.run(ctx) })
	}

	for former, watcher := range r.watchers {
		if next[former] == nil {
			watcher.stop()
		}
	}
	r.watchers = next
}

// Faults returns the jobs of a volume that this node could not run. It does not block.
func (r *Readiness) Faults(volume uint32) (all []api.Fault) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, w := range r.watchers {
		if w.volume != volume || w.err == nil {
			continue
		}

		fault := api.Fault{
			Kind:    api.FaultBackupUnready,
			Node:    r.Host.Node,
			Setting: w.job,
			Detail:  w.err.Error(),
			For:     max(time.Since(w.failingSince), time.Nanosecond), // 0 would mean unknown
		}
		if w.isMirror() {
			fault.Kind = api.FaultMirrorUnready
			fault.Setting = w.export
		}
		all = append(all, fault)
	}

	slices.SortFunc(all, func(a, b api.Fault) int { return strings.Compare(a.Setting, b.Setting) })
	return all
}

// volumeStatus returns a volume's status, or nil.
func (r *Readiness) volumeStatus(ctx context.Context, id uint32) *api.VolumeStatus {
	r.statusMu.Lock()
	defer r.statusMu.Unlock()

	if time.Since(r.statusTime) > time.Second {
		r.status = r.Status(ctx)
		r.statusTime = time.Now()
	}
	return lists.Find(r.status.Volumes, func(v *api.VolumeStatus) bool { return v.ID == id })
}

// run checks the duty until ctx is done.
func (w *watcher) run(ctx context.Context) {
	wait.Pause(ctx, firstCheckDelay)

	backoff := minRetry
	for ctx.Err() == nil {
		seen := w.glance()
		err := w.check(ctx)
		if err == nil {
			w.record(nil)
			backoff = minRetry
			w.awaitChange(ctx, seen)
			continue
		}

		pause := backoff
		if reported := w.judge(ctx, err); reported {
			pause = min(pause, glanceInterval)
		}
		wait.Pause(ctx, pause)
		backoff = min(2*backoff, maxRetry)
	}
}

// awaitChange returns when the next check is due. seen is the result of glance before the last.
func (w *watcher) awaitChange(ctx context.Context, seen string) {
	// Only a change counts, because a proxy may refuse pings while it passes backups.
	responded := w.ping(ctx)

	for waited := glanceInterval; waited <= checkInterval; waited += glanceInterval {
		wait.Pause(ctx, glanceInterval)
		if ctx.Err() != nil || w.glance() != seen {
			return
		}
		if waited%pingInterval == 0 && w.ping(ctx) != responded {
			return
		}
	}
}

// glance returns a summary of what the duty needs from this machine: its secrets and its mount.
func (w *watcher) glance() string {
	summary := sha256.New()
	add := func(name string, kind config.SecretKind) {
		content, err := w.Host.secret(name, kind)
		fmt.Fprintln(summary, content, err == nil)
	}
	add(w.repository.KeyFile, config.BackupKey)
	add(w.repository.CredentialsFile, config.S3Credentials)
	add(w.certificate, config.MirrorCertificate)

	if !w.isMirror() && !w.repository.IsS3() {
		storage, _ := directory.Here(w.Host.Node).Storage(w.repository.Location)
		fmt.Fprintln(summary, storage)
	}
	return string(summary.Sum(nil))
}

// ping reports whether the repository's server responds.
func (w *watcher) ping(ctx context.Context) bool {
	if w.isMirror() {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()

	if w.repository.IsS3() {
		return bucket.PingS3(ctx, w.repository.Endpoint) == nil
	}
	if _, onDemand := directory.Here(w.Host.Node).Storage(w.repository.Location); onDemand {
		return true // a ping would keep it mounted
	}
	return bucket.Dir(w.repository.Location).Ping(ctx) == nil
}

// check returns an error unless this node could run the duty now. It does less than the trial of a
// new job, because what the storage supports is the same for all nodes.
func (w *watcher) check(ctx context.Context) error {
	if w.isMirror() {
		_, err := w.Host.mirrorCredentials(w.certificate)
		return err
	}

	ctx, cancel := withTimeout(ctx, &w.repository, repositoryTimeout)
	defer cancel()

	place, key, err := w.Host.find(&w.repository)
	if err != nil {
		return err
	}
	repo, err := repository.Open(ctx, place, key)
	if errors.Is(err, repository.ErrNone) || errors.Is(err, directory.ErrMissing) {
		return emptyError{w.Host.elsewhereError(ctx, place, "has none of the job's backups")}
	}
	if err != nil {
		return err
	}
	if err := repo.CheckOwner(w.owner); err != nil {
		return err
	}

	// The name is always the same, so that interrupted checks leave at most one object.
	probe := repository.ProbeName(fmt.Sprint(w.owner.ID, w.Node))
	if err := place.Put(ctx, probe, nil); err != nil {
		return err
	}
	return place.Delete(ctx, probe)
}

// emptyError means that a location has no repository, which is right until its job has begun.
type emptyError struct{ error }

// judge records a failed check, and reports whether the status now shows it. It is left out while
// the job fails on the leader too, or it would outlast the job's own alert when both are fixed.
func (w *watcher) judge(ctx context.Context, err error) (reported bool) {
	job, needed := w.leadersView(ctx)
	_, isEmpty := errors.AsType[emptyError](err)

	switch {
	case job == nil:
		// Without a leader, the last verdict stands.
	case !needed || job.Error != "":
		w.record(nil)
	case isEmpty && job.Newest.IsZero() && job.SentBytes == 0:
		w.record(nil)
	default:
		w.record(err)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err != nil
}

// leadersView returns the job's state on the volume's leader, or nil if that is not known. needed
// is false for the read-only side of a mirror, which sends nothing.
func (w *watcher) leadersView(ctx context.Context) (job *api.JobState, needed bool) {
	volume := w.volumeStatus(ctx, w.volume)
	if volume == nil {
		return nil, false
	}

	for i := range volume.Backups {
		if backup := &volume.Backups[i]; backup.Name == w.job && backup.Location == w.repository.Location {
			return &backup.JobState, true
		}
	}
	for i := range volume.Mirrors {
		if mirror := &volume.Mirrors[i]; mirror.Export == w.export {
			return &mirror.JobState, !mirror.ReadOnly
		}
	}
	return nil, false
}

func (w *watcher) record(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.err == nil {
		w.failingSince = time.Now()
	}
	w.err = err
}

// mirrorCredentials returns the certificate with which a mirror sends.
func (h *Host) mirrorCredentials(file string) (*identity.Credentials, error) {
	bundle, err := h.secret(file, config.MirrorCertificate)
	if err != nil {
		return nil, err
	}

	creds, err := identity.ParseBundle(bundle)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return creds, nil
}
