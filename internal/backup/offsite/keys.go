package offsite

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// offerKey lets the key in newKeyFile open a repository too, unless checkOwner refuses that
// repository. It returns false if the key has already replaced the one that where names.
func (h *Host) offerKey(
	ctx context.Context,
	where *config.Repository,
	newKeyFile string,
	clusterVersion uint32,
	checkOwner func(*repository.Repository) error,
) (offered bool, _ error) {
	place, oldKey, err := h.find(where)
	if err != nil {
		return false, err
	}
	newKey, err := h.secret(newKeyFile, config.BackupKey)
	if err != nil {
		return false, err
	}

	repo, err := repository.Open(ctx, place, oldKey)
	if errors.Is(err, repository.ErrWrongKey) {
		changed, newErr := repository.Open(ctx, place, newKey)
		if newErr == nil && changed.KeyChanges() > 0 {
			return false, checkOwner(changed)
		}
	}
	if err != nil {
		return false, err
	}

	if err := checkOwner(repo); err != nil {
		return false, err
	}
	return true, repo.OfferKey(ctx, newKey, clusterVersion)
}

// offerKey implements peerapi.OpOfferBackupKey. It does not wait for a running backup, which may
// take days.
func (js *Jobs) offerKey(ctx context.Context, step peerapi.BackupKey, _ func(string)) (api.None, error) {
	owner := ownerOf(js.ID, js.Cluster, js.Spec().Name, step.Job)
	version := js.Volume.Version()
	check := func(repo *repository.Repository) error {
		if err := repo.CheckOwner(owner); err != nil {
			return err
		}
		if version >= clusterversion.SeveralKeyOffers {
			return nil
		}
		return js.checkNoOtherOffer(repo, &step)
	}

	js.keyMu.Lock()
	defer js.keyMu.Unlock()
	// If another change has come first, this one can only fail, and must not replace its offer.
	if job := js.Spec().Backup(step.Job); job != nil && job.Repository.KeyFile != step.Repository.KeyFile {
		return api.None{}, conflict("backup job %s was changed in the meantime: repeat the command", step.Job)
	}

	err := runInterruptible(ctx, js.ctx, func(ctx context.Context) error {
		_, err := js.Host.offerKey(ctx, &step.Repository, step.NewKeyFile, version, check)
		return err
	})
	if errors.Is(err, repository.ErrNone) {
		err = fmt.Errorf("%w: mount its storage, or if the job has yet to use it, run "+
			"`holdfast backup set %s %s --key-file %s`", err, js.Spec().Name, step.Job, step.NewKeyFile)
	} else if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("on the volume's leader, %w", err)
	}
	return api.None{}, err
}

// checkNoOtherOffer protects the offer in a repository that has room for only one. Nothing tells an
// abandoned change from one that is about to give its key to the job.
func (js *Jobs) checkNoOtherOffer(repo *repository.Repository, step *peerapi.BackupKey) error {
	newKey, err := js.Host.secret(step.NewKeyFile, config.BackupKey)
	if err != nil {
		return err
	}
	unfinished, err := repo.OffersOtherThan(newKey)
	if err != nil || !unfinished {
		return err
	}
	return conflict("a change of backup job %s to another key is unfinished: repeat that command with its key "+
		"first, or run `holdfast node finalize-upgrade`, after which any key is accepted", step.Job)
}

// confirmKey implements peerapi.OpConfirmBackupKey. The job does the same when it starts with the
// new key, but tells no caller.
func (js *Jobs) confirmKey(ctx context.Context, step peerapi.BackupKey, _ func(string)) (api.None, error) {
	// The job is listed with the new key only after it has stopped writing with the old one.
	job, err := await(ctx, js, func() (*backupJob, error) {
		job := js.backups[step.Job]
		if job == nil || job.spec.Repository.KeyFile != step.NewKeyFile {
			return nil, ErrInterrupted
		}
		return job, nil
	})
	if err != nil {
		return api.None{}, err
	}
	js.keyMu.Lock()
	defer js.keyMu.Unlock()
	return api.None{}, runInterruptible(ctx, job.ctx, func(ctx context.Context) error {
		err := job.confirmOwnKey(ctx)
		if !errors.Is(err, repository.ErrWrongKey) || step.Repository.KeyFile == step.NewKeyFile {
			return err
		}

		// A concurrent change has replaced the offer before the job got its key, as a leader of
		// release 1.1 allows. That change will fail, because the job's settings are no longer those
		// that it has read.
		checkOwner := func(repo *repository.Repository) error { return repo.CheckOwner(job.owner()) }
		_, offerErr := js.Host.offerKey(ctx, &step.Repository, step.NewKeyFile, js.Volume.Version(), checkOwner)
		if offerErr != nil {
			return errors.Join(err, offerErr)
		}
		return job.confirmOwnKey(ctx)
	})
}

// confirmOwnKey makes the job's key the current one of its repository.
func (b *backupJob) confirmOwnKey(ctx context.Context) error {
	where := &b.spec.Repository
	repo, err := b.Host.open(ctx, where)
	if errors.Is(err, repository.ErrWrongKey) {
		return fmt.Errorf("%w. If you have overwritten %s, restore it, and put the new key into another file",
			err, where.KeyFile)
	}
	if err != nil {
		return err
	}
	if err := repo.CheckOwner(b.owner()); err != nil {
		return err
	}

	if repo.KeyChanges() == 0 {
		return conflict("%s has the key with which %s was created: put the new key into another file",
			where.KeyFile, where.Location)
	}
	return repo.ConfirmKey(ctx)
}

// changeKey implements api.OpChangeRepositoryKey.
func (m *manualBackups) changeKey(ctx context.Context, request api.RepositoryKeyRequest) (api.ChangedKey, error) {
	where := &request.Repository
	if err := m.check(where); err != nil {
		return api.ChangedKey{}, err
	}
	state, err := m.storage.AwaitState(ctx)
	if err != nil {
		return api.ChangedKey{}, err
	}
	if err := cluster.CheckBackupKeyChange(state, where, request.NewKeyFile); err != nil {
		return api.ChangedKey{}, api.Errorf(http.StatusBadRequest, "%v", err)
	}

	checkOwner := func(repo *repository.Repository) error {
		if request.Force {
			return nil
		}
		return checkNoJob(state, repo.Owner())
	}
	changed, err := m.host.changeKey(ctx, *where, request.NewKeyFile, state.Version, checkOwner)
	if err != nil {
		return api.ChangedKey{}, Classify(err)
	}

	return api.ChangedKey{
		Location: where.Location,
		KeyFile:  request.NewKeyFile,
		Already:  !changed,
		Warnings: state.Spec().OldKeyWarnings(where.KeyFile),
	}, nil
}

// changeKey is like offerKey, but also retires the old key.
func (h *Host) changeKey(
	ctx context.Context,
	where config.Repository,
	newKeyFile string,
	clusterVersion uint32,
	checkOwner func(*repository.Repository) error,
) (changed bool, err error) {
	changed, err = h.offerKey(ctx, &where, newKeyFile, clusterVersion, checkOwner)
	if err != nil {
		return false, err
	}

	where.KeyFile = newKeyFile
	repo, err := h.open(ctx, &where)
	if err != nil {
		return false, err
	}
	if err := repo.ConfirmKey(ctx); err != nil {
		return false, err
	}

	// The claim ends a backup that is still being written with the old key.
	_, err = repo.Claim(ctx)
	return changed, err
}

// checkNoJob returns an error if the owner of a repository may be a running job, which a new key
// would shut out.
func checkNoJob(state *cluster.State, owner repository.Owner) error {
	for i := range state.Volumes {
		vol := &state.Volumes[i]
		for _, job := range vol.Spec.Backups {
			if ownerOf(VolumeID(state, vol), state.Name, vol.Spec.Name, job.Name).ID == owner.ID {
				return conflict("the repository belongs to a job, which must get the new key too: run "+
					"`holdfast backup change-key %s %s --new-key-file FILE`, or add --force if the job no longer "+
					"writes there", vol.Spec.Name, job.Name)
			}
		}
	}

	removedJob := strings.HasPrefix(owner.ID, state.ID+"/")
	if removedJob || strings.HasPrefix(owner.ID, manualOwner) {
		return nil
	}
	return conflict("the repository belongs to another cluster's job (%.200s): change the key there, "+
		"or add --force if that job is permanently gone", owner.Name)
}
