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
	// CheckRepository returns an error if a node of the volume could not run the job, and the nodes
	// that did not respond. For a take-over, it accepts another job's repository, and except in a
	// dry run, gives it to this job.
	CheckRepository(ctx context.Context, change *api.VolumeRequest, job *config.Backup) (silent []string, err error)
}

// checkBackups checks the repositories that a request adds or changes. For a new volume it only
// warns, because after a disaster the volume must exist before it can continue its repository.
func (w Volumes) checkBackups(ctx context.Context, state *cluster.State, q *api.VolumeRequest, c *api.Change) error {
	was := state.Volume(q.Spec.Name)
	if q.TakeOver != "" {
		if err := w.checkTakeOver(ctx, state, q); err != nil {
			return err
		}
	}
	for i := range q.Spec.Backups {
		job := &q.Spec.Backups[i]
		unchanged := was != nil && was.Spec.Backup(job.Name) != nil && was.Spec.Backup(job.Name).Repository == job.Repository && was.Spec.Backup(job.Name).Lock == job.Lock
		takeOver := job.Name == q.TakeOver
		if !takeOver && (unchanged || q.Force) {
			continue
		}
		silent, err := w.Repositories.CheckRepository(ctx, q, job)
		switch subject := fmt.Sprintf("backup job %s of volume %s", job.Name, q.Spec.Name); {
		case err != nil && takeOver:
			return conflict("%s cannot continue the repository: %v", subject, err)
		case err != nil && was != nil:
			return conflict("nothing was changed, because %s could not run: %v. To skip this check, add --force", subject, err)
		case err != nil:
			c.Warnings = append(c.Warnings, fmt.Sprintf("%s cannot run yet: %v", subject, err))
		case len(silent) > 0:
			c.Warnings = append(c.Warnings, fmt.Sprintf("%s was not checked on %s, which did not respond", subject, api.List(silent)))
		}
	}
	return nil
}

// checkTakeOver keeps the backups of an unrelated or unrestored volume from displacing good ones.
func (w Volumes) checkTakeOver(ctx context.Context, state *cluster.State, q *api.VolumeRequest) error {
	if q.Spec.Backup(q.TakeOver) == nil {
		return api.NotFound("backup job", q.TakeOver, namesOf(q.Spec.Backups, func(b config.Backup) string { return b.Name }))
	}
	for i := range state.Volumes {
		other := &state.Volumes[i].Spec
		for _, b := range other.Backups {
			if other.Name != q.Spec.Name && b.Repository.Location == q.Spec.Backup(q.TakeOver).Repository.Location {
				return conflict("nothing was changed, because volume %s still uses this repository, and its backups would expire: use a new location, or run `holdfast backup remove %[1]s %s` first", other.Name, b.Name)
			}
		}
	}
	if q.Force {
		return nil
	}
	all, err := onLeader(ctx, w.Env, api.OpDatasets, q.Spec.Name, api.DatasetOptions{})
	filled := slices.ContainsFunc(all, func(d api.Dataset) bool { return d.Used.Files > 1 })
	if err == nil && (!filled || slices.ContainsFunc(all, func(d api.Dataset) bool { return d.Operation != nil && !d.Mirror })) {
		return conflict("nothing was changed, because volume %s is empty or still being restored, and its backups would make the existing ones expire: finish `holdfast backup restore` first, or add --force", q.Spec.Name)
	}
	return err
}
