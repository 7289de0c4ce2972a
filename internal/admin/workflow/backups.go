package workflow

import (
	"context"
	"fmt"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// Repositories tries out the repositories of backup jobs.
type Repositories interface {
	// CheckRepository returns an error if a node of the volume could not run the job. silent lists
	// the nodes that did not respond. If change.TakeOver names the job, a repository that belongs
	// to another job is accepted and, except in a dry run, reassigned to this one.
	CheckRepository(ctx context.Context, change *api.VolumeRequest, job *config.Backup) (silent []string, err error)
}

// checkBackups checks the repositories that a request adds or changes, and adds its warnings to
// change. For a new volume a failure is only a warning, because after a disaster the volume must
// exist before it can continue its repository. If the request takes over a repository and is no dry
// run, checkBackups also reassigns that repository to the job.
func (w Volumes) checkBackups(
	ctx context.Context, state *cluster.State, request *api.VolumeRequest, change *api.Change,
) error {
	old := state.Volume(request.Spec.Name)
	volumeExists := old != nil
	if request.TakeOver != "" {
		if err := w.checkTakeOver(ctx, state, request); err != nil {
			return err
		}
	}

	for i := range request.Spec.Backups {
		job := &request.Spec.Backups[i]
		takeOver := job.Name == request.TakeOver
		skip := request.Force || hasSameRepository(old, job)

		// A take-over is never skipped, because the check is also what gives the repository to the
		// job.
		if skip && !takeOver {
			continue
		}

		silent, err := w.Repositories.CheckRepository(ctx, request, job)
		subject := fmt.Sprintf("backup job %s of volume %s", job.Name, request.Spec.Name)
		switch {
		case err != nil && takeOver:
			return conflict("%s cannot continue the repository: %v", subject, err)
		case err != nil && volumeExists:
			return conflict("nothing was changed, because %s could not run: %v. To skip this check, add --force",
				subject, err)
		case err != nil:
			change.Warnings = append(change.Warnings, fmt.Sprintf("%s cannot run yet: %v", subject, err))
		case len(silent) > 0:
			change.Warnings = append(change.Warnings,
				fmt.Sprintf("%s was not checked on %s, which did not respond", subject, api.List(silent)))
		}
	}
	return nil
}

// hasSameRepository reports whether a volume, which may be nil, already has the job with the same
// repository and lock.
func hasSameRepository(volume *cluster.Volume, job *config.Backup) bool {
	if volume == nil {
		return false
	}
	old := volume.Spec.Backup(job.Name)
	return old != nil && old.Repository == job.Repository && old.Lock == job.Lock
}

// checkTakeOver returns an error if the job that request.TakeOver names must not continue an
// existing repository. Its new backups would make the existing ones expire, so no other volume may
// use the repository and, unless the request is forced, this volume must have been restored.
func (w Volumes) checkTakeOver(ctx context.Context, state *cluster.State, request *api.VolumeRequest) error {
	job := request.Spec.Backup(request.TakeOver)
	if job == nil {
		names := namesOf(request.Spec.Backups, func(b config.Backup) string { return b.Name })
		return api.NotFound("backup job", request.TakeOver, names)
	}

	for i := range state.Volumes {
		other := &state.Volumes[i].Spec
		for _, otherJob := range other.Backups {
			if other.Name != request.Spec.Name && otherJob.Repository.Location == job.Repository.Location {
				return conflict("nothing was changed, because volume %s still uses this repository, "+
					"and its backups would expire: use a new location, or run `holdfast backup remove %[1]s %s` first",
					other.Name, otherJob.Name)
			}
		}
	}

	if request.Force {
		return nil
	}
	datasets, err := onLeader(ctx, w.Env, api.OpDatasets, request.Spec.Name, api.DatasetOptions{})
	if err != nil {
		return err
	}

	// The top directory counts as a file even in an empty export. An operation on a mirror is its
	// ordinary update, and no restore.
	filled := slices.ContainsFunc(datasets, func(d api.Dataset) bool { return d.Used.Files > 1 })
	restoring := slices.ContainsFunc(datasets, func(d api.Dataset) bool { return d.Operation != nil && !d.Mirror })
	if !filled || restoring {
		return conflict("nothing was changed, because volume %s is empty or still being restored, "+
			"and its backups would make the existing ones expire: finish `holdfast backup restore` first, "+
			"or add --force", request.Spec.Name)
	}
	return nil
}
