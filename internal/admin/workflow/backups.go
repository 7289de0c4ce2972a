package workflow

import (
	"context"
	"fmt"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// Repositories tries out the repositories of backup jobs.
type Repositories interface {
	// CheckRepository returns an error if a node of the volume could not run the job. silent lists
	// the nodes that did not respond. If change.TakeOver names the job, a repository that belongs
	// to another job is accepted and, except in a dry run, reassigned to this one.
	// If nodes are given, they take the place of the volume's.
	CheckRepository(
		ctx context.Context, change *api.VolumeRequest, job *config.Backup, nodes ...uint64,
	) (silent []string, err error)
}

// checkBackups checks the repositories that a request adds or changes, and adds its warnings to
// change. For a new volume a failure is only a warning, because after a disaster the volume must
// exist before it can continue its repository. If the request takes over a repository and is no dry
// run, checkBackups also reassigns that repository to the job.
func (w Volumes) checkBackups(
	ctx context.Context, state *cluster.State, request *api.VolumeRequest, change *api.Change,
) error {
	// The cluster checks these too, but only after a failed trial would have given a vaguer error.
	if err := request.Spec.CheckVersion(state.Version); err != nil && len(request.Spec.Backups) > 0 {
		return conflict("%v", err)
	}
	alone := &config.Spec{Volumes: []config.VolumeSpec{request.Spec}}
	assumed := state
	if request.DryRun {
		assumed = cluster.AssumeSecrets(state, alone)
	}
	if err := cluster.CheckSecretUses(assumed, alone); err != nil {
		return err
	}
	notStored := func(use config.SecretUse) bool { return state.Secrets.Named(use.Name) == nil }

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

		subject := fmt.Sprintf("backup job %s of volume %s", job.Name, request.Spec.Name)
		if request.DryRun && slices.ContainsFunc(job.SecretUses(request.Spec.Name), notStored) {
			change.Warnings = append(change.Warnings, subject+" will be tried out when it is saved with its secrets")
			continue
		}

		silent, err := w.Repositories.CheckRepository(ctx, request, job)
		switch {
		case err != nil && takeOver:
			return conflict("%s cannot continue the repository: %v", subject, err)
		case err != nil && replacesKeyFile(old, job):
			return conflict("nothing was changed, because %s could not run: %v. To replace the repository's key, "+
				"use `holdfast backup change-key`", subject, err)
		case err != nil && volumeExists:
			refusal := conflict("nothing was changed, because %s could not run: %v", subject, err)
			return api.Blame(refusal, "the trial has failed: "+err.Error(), "repository")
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

// replacesKeyFile reports whether a volume, which may be nil, has the job with the same location
// but another key file.
func replacesKeyFile(volume *cluster.Volume, job *config.Backup) bool {
	if volume == nil || volume.Spec.Backup(job.Name) == nil {
		return false
	}

	old := volume.Spec.Backup(job.Name).Repository
	bothEncrypted := old.KeyFile != "" && job.Repository.KeyFile != ""
	return bothEncrypted && old.Location == job.Repository.Location && old.KeyFile != job.Repository.KeyFile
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

// ChangeBackupKey replaces the key of a job and its repository. The repository accepts both keys
// while the configuration changes, so the job can open it wherever this is interrupted.
func (w Volumes) ChangeBackupKey(
	ctx context.Context, name string, request api.BackupKeyRequest,
) (api.ChangedKey, error) {
	state, job, err := w.backupJob(ctx, name, request.Job)
	if err != nil {
		return api.ChangedKey{}, err
	}
	if job.Repository.KeyFile == request.NewKeyFile {
		if err := w.awaitUndecided(ctx); err != nil {
			return api.ChangedKey{}, err
		}
		if state, job, err = w.backupJob(ctx, name, request.Job); err != nil {
			return api.ChangedKey{}, err
		}
	}
	if err := cluster.CheckBackupKeyChange(state, &job.Repository, request.NewKeyFile); err != nil {
		return api.ChangedKey{}, invalid("%v", err)
	}

	step := peerapi.BackupKey{Job: job.Name, Repository: job.Repository, NewKeyFile: request.NewKeyFile}
	result := api.ChangedKey{
		Location: job.Repository.Location,
		KeyFile:  request.NewKeyFile,
		Already:  job.Repository.KeyFile == request.NewKeyFile,
	}
	if !result.Already {
		if _, err := onLeader(ctx, w.Env, peerapi.OpOfferBackupKey, name, step); err != nil {
			return api.ChangedKey{}, err
		}
		change, err := api.RetryStale(func() (api.Change, error) { return w.setKeyFile(ctx, name, &step) })
		if err != nil {
			return api.ChangedKey{}, err
		}
		result.Warnings = change.Warnings
	}

	_, err = onLeader(ctx, w.Env, peerapi.OpConfirmBackupKey, name, step)
	return result, err
}

// setKeyFile configures a job with the key that its repository has been offered, provided that all
// responding nodes have that key.
func (w Volumes) setKeyFile(ctx context.Context, name string, step *peerapi.BackupKey) (api.Change, error) {
	state, err := w.Cluster.State(ctx)
	if err != nil {
		return api.Change{}, err
	}
	next := state.Spec().Clone()
	spec := next.Volume(name)
	if spec == nil || spec.Backup(step.Job) == nil || spec.Backup(step.Job).Repository != step.Repository {
		return api.Change{}, conflict("backup job %s was changed in the meantime: repeat the command", step.Job)
	}
	job := spec.Backup(step.Job)
	job.Repository.KeyFile = step.NewKeyFile

	// The retention stays the same, so no expiry needs a confirmation.
	silent, err := w.Repositories.CheckRepository(ctx, &api.VolumeRequest{Spec: *spec, Confirm: true}, job)
	if err != nil {
		return api.Change{}, conflict("backup job %s keeps its old key, because a node could not use the one that "+
			"the volume's leader has. Copy the leader's %s to all data nodes, and repeat the command (%v)",
			job.Name, step.NewKeyFile, err)
	}

	set := &cluster.SetVolume{Base: state.Revision, Spec: *spec}
	change, err := w.doAt(ctx, set.Base, cluster.Command{SetVolume: set})
	change.Warnings = next.OldKeyWarnings(step.Repository.KeyFile)
	if len(silent) > 0 {
		change.Warnings = append(change.Warnings,
			fmt.Sprintf("%s was not checked on %s, which did not respond", step.NewKeyFile, api.List(silent)))
	}
	return change, err
}

// backupJob returns the replicated state, and in it the job that selectBackupJob selects.
func (w Volumes) backupJob(ctx context.Context, volumeName, jobName string) (*cluster.State, *config.Backup, error) {
	state, volume, err := w.volume(ctx, volumeName)
	if err != nil {
		return nil, nil, err
	}
	job, err := selectBackupJob(&volume.Spec, jobName)
	return state, job, err
}

// selectBackupJob returns a job of a volume. The name may be empty if there is only one.
func selectBackupJob(spec *config.VolumeSpec, name string) (*config.Backup, error) {
	names := namesOf(spec.Backups, func(b config.Backup) string { return b.Name })
	switch {
	case len(names) == 0:
		return nil, invalid("volume %s has no backup job: specify the location with --repository", spec.Name)
	case name == "" && len(names) == 1:
		return &spec.Backups[0], nil
	case name == "":
		return nil, invalid("specify one of the backup jobs %s", api.List(names))
	case spec.Backup(name) == nil:
		return nil, api.NotFound("backup job", name, names)
	}
	return spec.Backup(name), nil
}
