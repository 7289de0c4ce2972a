package offsite

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"holdfast/client/api"
	"holdfast/internal/backup/bucket"
	"holdfast/internal/backup/repository"
	"holdfast/internal/cluster"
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

// Check returns an error unless this node has a job's secrets, they fit its repository, and the
// node can list, read, write and delete objects there. A check consists of one request to each
// node, and a last one with Remove set; see Repositories.CheckRepository.
func (h *Host) Check(ctx context.Context, state *cluster.State, request *api.RepositoryCheck) error {
	if err := request.Job.Repository.Validate(); err != nil {
		return err
	}
	place, key, err := Locate(&request.Job.Repository, h.secret)
	if err != nil {
		return err
	}
	if request.First && request.Job.Lock != 0 {
		// Whether the bucket can lock objects is the same for all nodes, so only the first one
		// asks.
		if _, err := bucket.Locker(ctx, place); err != nil {
			return err
		}
	}

	// The last request of a check removes the probe, and then only has the take-over left to do.
	if request.Remove {
		if err := place.Delete(ctx, repository.ProbeName(request.Probe)); err != nil {
			return err
		}
		if !request.TakeOver {
			return nil
		}
	}

	// A volume that is yet to be created owns no repository.
	var owner repository.Owner
	if vol := state.Volume(request.Volume); vol != nil {
		owner = ownerOf(VolumeID(state, vol), state.Name, request.Volume, request.Job.Name)
	}
	if err := checkContents(ctx, place, key, owner, request); err != nil {
		return err
	}

	if request.Remove {
		return nil
	}
	return checkAccess(ctx, place, request)
}

// checkContents returns an error unless a job can create a repository in place, or use the existing
// one. In the last request of a take-over, it gives the repository to owner.
func checkContents(
	ctx context.Context, place bucket.Bucket, key []byte, owner repository.Owner, request *api.RepositoryCheck,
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
		return checkExpiry(ctx, repo, request)
	}
	return nil
}

// checkAccess writes and reads a probe. The first node leaves its probe in place, so that the
// others can tell that they see the same storage. They delete their own.
func checkAccess(ctx context.Context, place bucket.Bucket, request *api.RepositoryCheck) error {
	probe := repository.ProbeName(request.Probe)
	if !request.First {
		_, err := place.Get(ctx, probe, 0 /* off */, 0 /* length */)
		if errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%s is not the same storage as on the other nodes: mount it there", place)
		}
		if err != nil {
			return err
		}
		probe += "-next" // the first node's probe must stay
	}

	if err := place.Put(ctx, probe, []byte(request.Probe)); err != nil {
		return err
	}
	if _, err := place.Get(ctx, probe, 0 /* off */, 0 /* length */); err != nil {
		_ = place.Delete(ctx, probe) // the failed read is what to report
		return err
	}

	if request.First {
		return nil
	}
	return place.Delete(ctx, probe)
}

// checkExpiry returns an error if a job would not keep all backups that its repository already has.
func checkExpiry(ctx context.Context, repo *repository.Repository, request *api.RepositoryCheck) error {
	all, err := repo.Backups(ctx)
	existing := len(all)
	if request.TakeOver {
		// This stands for the job's first backup.
		all = append(all, repository.Backup{Time: time.Now()})
	}

	keep := request.Job.Retention()
	expiring := len(all) - len(retain(all, keep))
	if expiring > 0 {
		return fmt.Errorf("the next backup would delete %d of the %d in %s, "+
			"because the job keeps last=%d,daily=%d,weekly=%d,monthly=%d: raise --keep, or confirm with --yes",
			expiring, existing, request.Job.Repository.Location, keep.Last, keep.Daily, keep.Weekly, keep.Monthly)
	}
	return err
}
