package offsite

import (
	"cmp"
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
func VolumeID(s *cluster.State, v *cluster.Volume) string {
	return fmt.Sprintf("%s/%s/%d", s.ID, v.Spec.Name, v.Created.UnixNano())
}

func ownerOf(volumeID, cluster, volume, job string) repository.Owner {
	return repository.Owner{ID: volumeID + "/" + job, Name: fmt.Sprintf("%s of volume %s in cluster %s", job, volume, cluster)}
}

func adviseTakeOver(err error, volume, job, location string) error {
	if errors.Is(err, repository.ErrForeign) {
		return fmt.Errorf("%w: use a new location, or if that job is permanently gone, restore its files and then continue its backups with `holdfast backup set %s %s --repository %s --take-over`", err, volume, job, location)
	}
	return err
}

// Check returns an error unless this node has a job's secrets, they fit its repository, and the
// node can list, read, write and delete objects there.
func (h *Host) Check(ctx context.Context, s *cluster.State, q *api.RepositoryCheck) error {
	if err := q.Job.Repository.Validate(); err != nil {
		return err
	}
	b, key, err := Locate(&q.Job.Repository, h.secret)
	if err == nil && q.First && q.Job.Lock != 0 {
		_, err = bucket.Locker(ctx, b)
	}
	if err != nil {
		return err
	}
	probe := repository.ProbeName(q.Probe)
	if q.Remove {
		if err := b.Delete(ctx, probe); err != nil || !q.TakeOver {
			return err
		}
	}
	var owner repository.Owner
	if v := s.Volume(q.Volume); v != nil {
		owner = ownerOf(VolumeID(s, v), s.Name, q.Volume, q.Job.Name)
	}
	r, err := repository.Open(ctx, b, key)
	switch {
	case errors.Is(err, repository.ErrNone) && !q.TakeOver:
		err = repository.CheckKey(key)
	case err != nil:
	case !q.TakeOver:
		err = adviseTakeOver(r.CheckOwner(owner), q.Volume, q.Job.Name, q.Job.Repository.Location)
	case owner.ID == "":
		err = fmt.Errorf("volume %s is not known yet: try again", q.Volume)
	case q.Remove && r.CheckOwner(owner) != nil:
		err = r.TakeOver(ctx, owner)
	}
	if err == nil && r != nil && q.First && !q.Confirm {
		err = checkExpiry(ctx, r, q)
	}
	if err != nil || q.Remove {
		return err
	}
	if !q.First {
		if _, err := b.Get(ctx, probe, 0, 0); errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%s is not the same storage as on the other nodes: mount it there", b)
		} else if err != nil {
			return err
		}
		probe += "-next"
	}
	if err := b.Put(ctx, probe, []byte(q.Probe)); err != nil {
		return err
	}
	if _, err = b.Get(ctx, probe, 0, 0); err != nil || !q.First {
		return cmp.Or(err, b.Delete(ctx, probe))
	}
	return nil
}

// checkExpiry returns an error if a job would not keep all backups that its repository already has.
func checkExpiry(ctx context.Context, r *repository.Repository, q *api.RepositoryCheck) error {
	all, err := r.Backups(ctx)
	existing, keep := len(all), q.Job.Retention()
	if q.TakeOver {
		all = append(all, repository.Backup{Time: time.Now()})
	}
	if n := len(all) - len(retain(all, keep)); n > 0 {
		return fmt.Errorf("the next backup would delete %d of the %d in %s, because the job keeps last=%d,daily=%d,weekly=%d,monthly=%d: raise --keep, or confirm with --yes",
			n, existing, q.Job.Repository.Location, keep.Last, keep.Daily, keep.Weekly, keep.Monthly)
	}
	return err
}
