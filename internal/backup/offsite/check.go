package offsite

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/backup/bucket"
	"holdfast/internal/backup/directory"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/calendar"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// VolumeID returns the Config.ID of a volume.
func VolumeID(state *cluster.State, vol *cluster.Volume) string {
	return fmt.Sprintf("%s/%s/%d", state.ID, vol.Spec.Name, vol.Created.UnixNano())
}

// ownerOf returns the identity by which a repository knows a backup job.
func ownerOf(volumeID, clusterName, volumeName, job string) repository.Owner {
	return repository.Owner{
		ID:   volumeID + "/" + job,
		Name: fmt.Sprintf("%s of volume %s in cluster %s", job, volumeName, clusterName),
	}
}

// adviseTakeOver adds the remedies to the error for a repository that belongs to another job.
func adviseTakeOver(err error, volume, job, location string) error {
	if errors.Is(err, repository.ErrForeign) {
		return fmt.Errorf("%w: use a new location, or if that job is permanently gone, restore its files and then "+
			"continue its backups with `holdfast backup set %s %s --repository %s --take-over`",
			err, volume, job, location)
	}
	return err
}

const (
	// openTimeout is how long a repository may take to respond at all. Its disks may be asleep.
	openTimeout = 20 * time.Second
	// repositoryTimeout limits one node's check of a repository.
	repositoryTimeout = time.Minute
	// largestTimeout is how long a check uploads the largest object.
	largestTimeout = 3 * time.Second
)

// withTimeout returns a context that ends if a repository takes longer than limit.
func withTimeout(
	ctx context.Context, where *config.Repository, limit time.Duration,
) (context.Context, context.CancelFunc) {
	timedOut := fmt.Errorf("%s has not responded for %v: check its server", where.Location, limit)
	return context.WithTimeoutCause(ctx, limit, timedOut)
}

// Check returns an error unless this node has a job's secrets, they fit its repository, and the
// node can make a backup there. A check consists of one request to each node, and a last one to the
// first node with Remove set; see Repositories.CheckRepository.
func (h *Host) Check(ctx context.Context, state *cluster.State, request *api.RepositoryCheck) error {
	where := &request.Job.Repository
	if err := where.Validate(); err != nil {
		return err
	}
	place, key, err := h.find(where)
	if err != nil {
		return err
	}

	trial := trial{Host: h, request: request, place: place, key: key, zone: calendar.Zone(state.TimeZone)}
	// A volume that is yet to be created owns no repository.
	if vol := state.Volume(request.Volume); vol != nil {
		trial.owner = ownerOf(VolumeID(state, vol), state.Name, request.Volume, request.Job.Name)
	}

	ctx, cancel := withTimeout(ctx, where, repositoryTimeout)
	defer cancel()
	switch {
	case request.Remove:
		return trial.finish(ctx)
	case request.First:
		return trial.begin(ctx)
	}
	return trial.follow(ctx)
}

// trial is one request of a check.
type trial struct {
	*Host
	request *api.RepositoryCheck
	place   bucket.Bucket
	key     []byte
	owner   repository.Owner
	zone    *time.Location
}

func (t *trial) probe() string { return repository.ProbeName(t.request.Probe) }

// begin is the first node's part. It leaves a probe, so that the others can tell that they see the
// same storage.
func (t *trial) begin(ctx context.Context) (err error) {
	where := &t.request.Job.Repository
	opening, cancel := withTimeout(ctx, where, openTimeout)
	defer cancel()

	if err := t.judgeDirectory(opening); err != nil {
		return err
	}
	if t.request.Create {
		undo := t.prepare(opening, where)
		defer func() {
			if err != nil {
				undo(ctx)
			} else {
				t.trials.Store(t.request.Probe, undo)
			}
		}()
	}
	if err := checkContents(opening, t.place, t.key, t.owner, t.request, t.zone); err != nil {
		return adviseCredentials(err, where)
	}

	if err := t.rehearse(ctx); err != nil {
		return err
	}
	if where.IsS3() {
		if err := repository.TryLargest(ctx, t.place, largestTimeout); err != nil {
			return err
		}
	}
	return t.place.Put(ctx, t.probe(), []byte(t.request.Probe))
}

// judgeDirectory refuses a directory in which backups would be deleted, and warns of one that
// protects against little. Only a single node can pass with such a directory, so the warning need
// not travel between nodes.
func (t *trial) judgeDirectory(ctx context.Context) error {
	dir, isDir := t.place.(nodeDir)
	if !isDir {
		return nil
	}
	return dir.Do(ctx, func() error {
		warning, err := directory.Here(t.Node).Judge(dir.String())
		if warning != "" {
			apiserver.Warn(ctx, "%s", warning)
		}
		return err
	})
}

// follow is the part of each further node.
func (t *trial) follow(ctx context.Context) error {
	opening, cancel := withTimeout(ctx, &t.request.Job.Repository, openTimeout)
	defer cancel()

	_, err := t.place.Get(opening, t.probe(), 0 /* off */, 0 /* length */)
	if errors.Is(err, fs.ErrNotExist) {
		return t.elsewhereError(opening, t.place, "is not the same storage as on the other nodes")
	}
	if err != nil {
		return err
	}

	if err := checkContents(ctx, t.place, t.key, t.owner, t.request, t.zone); err != nil {
		return err
	}
	return t.rehearse(ctx)
}

// finish removes the probe, and then has only a take-over left to do.
func (t *trial) finish(ctx context.Context) error {
	err := t.place.Delete(ctx, t.probe())
	if undo, prepared := t.trials.LoadAndDelete(t.request.Probe); prepared && t.request.Abandon {
		undo.(func(context.Context))(ctx)
	}

	if err != nil || !t.request.TakeOver {
		return err
	}
	return checkContents(ctx, t.place, t.key, t.owner, t.request, t.zone)
}

// rehearse makes a small backup with the job's settings.
func (t *trial) rehearse(ctx context.Context) error {
	job := &t.request.Job
	if job.Lock == 0 {
		return repository.Rehearse(ctx, t.place, t.key, nil /* lock */, time.Time{})
	}

	lock, retention, err := bucket.Locker(ctx, t.place)
	if err != nil {
		return err
	}

	// A little more than the bucket's own lock shows the permission, and leaves nothing for years.
	length := min(time.Duration(job.Lock), retention+time.Hour)
	return repository.Rehearse(ctx, t.place, t.key, lock, time.Now().Add(length).Truncate(time.Second).UTC())
}

// adviseCredentials explains the failure of a job that may lack an access key by mistake.
func adviseCredentials(err error, where *config.Repository) error {
	if errors.Is(err, bucket.ErrRequest) && where.CredentialsFile == "" {
		return fmt.Errorf("%w. The job has no credentials, so it needs the machine's IAM role: "+
			"to use an access key, add --credentials-file", err)
	}
	return err
}

// checkContents returns an error unless a job can create a repository in place, or use the existing
// one. In the last request of a take-over, it gives the repository to owner.
func checkContents(
	ctx context.Context, place bucket.Bucket, key []byte, owner repository.Owner, request *api.RepositoryCheck,
	zone *time.Location,
) error {
	repo, err := repository.Open(ctx, place, key)
	if errors.Is(err, repository.ErrNone) && !request.TakeOver {
		return repository.CheckKey(key)
	}
	if err != nil {
		return err
	}

	ownerErr := repo.CheckOwner(owner)
	switch {
	case !request.TakeOver:
		err = adviseTakeOver(ownerErr, request.Volume, request.Job.Name, request.Job.Repository.Location)
	case owner.ID == "":
		err = fmt.Errorf("volume %s is not known yet: try again", request.Volume)
	case request.Remove && ownerErr != nil:
		err = repo.TakeOver(ctx, owner)
	}
	if err != nil {
		return err
	}

	if request.First && !request.Confirm {
		return checkExpiry(ctx, repo, request, zone)
	}
	return nil
}

// checkExpiry returns an error if a job would not keep all backups that its repository already has.
func checkExpiry(
	ctx context.Context, repo *repository.Repository, request *api.RepositoryCheck, zone *time.Location,
) error {
	all, err := repo.Backups(ctx)
	existing := len(all)
	if request.TakeOver {
		// This stands for the job's first backup.
		all = append(all, repository.Backup{Time: time.Now(), Zone: zone.String()})
	}

	keep := request.Job.Retention()
	expiring := len(all) - len(retain(all, keep))
	if expiring > 0 {
		return fmt.Errorf("the next backup would delete %d of the %d in %s, "+
			"because the job keeps %v: raise --keep, or confirm with --yes",
			expiring, existing, request.Job.Repository.Location, keep)
	}
	return err
}
