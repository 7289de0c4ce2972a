package offsite

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// Copy is a copy of a volume on this node, which is backed up without a job.
type Copy struct {
	Volume *volume.Volume
	// Spec is nil if the cluster does not know the volume.
	Spec *config.VolumeSpec
	// Exec executes a command on the volume's leader. If it is nil, the copy is read as it is, and
	// Until is the time up to which it is complete.
	Exec  func(ctx context.Context, volume string, c dataset.Command) error
	Until time.Time
	// Repair is snapdiff.SendOptions.Repair, and Admit is Config.Admit.
	Repair func(ctx context.Context, e *filedata.BlockError) error
	Admit  func(dir string, bytes int) error

	// takenSnapshots describes the snapshots that CleanUp must delete.
	takenSnapshots dataset.CreateSnapshot
}

// CleanUp deletes the snapshots that BackUp has taken, even if ctx has ended. It may wait for a
// leader, so the caller should first let go of the volume.
func (c *Copy) CleanUp(ctx context.Context) {
	for _, path := range c.takenSnapshots.Paths {
		deletion := &dataset.DeleteSnapshot{Path: path, Name: c.takenSnapshots.Name}
		err := c.Exec(context.WithoutCancel(ctx), c.Spec.Name, dataset.Command{DeleteSnapshot: deletion})
		if api.HTTPStatus(err) == http.StatusServiceUnavailable {
			return // the next leader deletes them, because no job owns them
		}
	}
}

// BackUp adds a full backup of a copy to a repository that belongs to no job. It continues past
// unreadable blocks, because there may be no other copy.
func (h *Host) BackUp(
	ctx context.Context, replica *Copy, where *config.Repository, say func(string),
) (result api.CopyBackup, err error) {
	session, err := h.claimManual(ctx, replica, where)
	if err != nil {
		return result, err
	}

	next := newBackup(ctx, session, time.Now)
	next.AsIs = replica.Exec == nil
	if next.AsIs {
		next.Time = replica.Until.UTC()
	} else if err := replica.takeSnapshots(ctx, next.ID); err != nil {
		return result, fmt.Errorf(
			"take a snapshot: %w. To back up this node's copy, which may not be the newest, add --as-is", err)
	}

	source, err := sourceOf(replica.Volume.Identity, replica.Spec)
	if err != nil {
		return result, err
	}

	var sent tally
	defer sent.stop()
	count := func(path string, changes []snapdiff.Change) {
		for i := range changes {
			if changes[i].Kind == snapdiff.ChangeLost {
				result.LostBytes += changes[i].Len
			}
		}
		sent.add(ctx, amountOf(changes))
		say("saving " + path + ": " + sent.String())
	}
	exports, err := replica.exports(ctx, &next, source.Identity.Applied, &sent, count)
	if err != nil {
		result.Backup = describe(next)
		return result, adviseManual(err)
	}

	next, err = session.Save(ctx, next, source, exports)
	if err == nil && result.LostBytes > 0 {
		err = session.MarkDamaged(ctx, next, errors.New("some data was unreadable in the volume"))
		next.Damaged = true
	}
	result.Backup = describe(next)
	return result, adviseManual(err)
}

// manualOwner starts the owner's ID in a repository of manual backups.
const manualOwner = "manual/"

// claimManual opens or creates a repository for the manual backups of a volume, and starts a
// session.
func (h *Host) claimManual(ctx context.Context, replica *Copy, where *config.Repository) (*repository.Session, error) {
	place, key, err := h.locate(where, replica.Admit)
	if err != nil {
		return nil, err
	}
	id, err := replica.Volume.Identity()
	if err != nil {
		return nil, err
	}

	// All copies of a volume share the secret, also kept ones and those of its successors.
	owner := repository.Owner{
		ID:   fmt.Sprintf("%s%.16x", manualOwner, sha256.Sum256(id.Secret[:])),
		Name: "manual backups of volume " + replica.Volume.Name(),
	}
	repo, err := repository.OpenAs(ctx, place, key, owner)
	if errors.Is(err, repository.ErrForeign) {
		return nil, fmt.Errorf("%w: use a new location", err)
	}
	if err != nil {
		return nil, err
	}
	session, err := repo.Claim(ctx)
	if err != nil {
		return nil, err
	}

	// This deletes only what failed attempts have left.
	keepAll := func(repository.Backup) bool { return true }
	if err := session.Prune(ctx, keepAll); err != nil {
		return nil, err
	}
	return session, nil
}

// adviseManual explains the errors that a volume's leader causes during a manual backup.
func adviseManual(err error) error {
	switch {
	case errors.Is(err, cause.Busy):
		return fmt.Errorf(
			"%w, so the volume has a leader: back it up without --as-is, or stop the clients' writes first", err)
	case errors.Is(err, cause.NotFound):
		return fmt.Errorf("%w. The volume may have moved, which ends a backup without a job: try again", err)
	}
	return err
}

// takeSnapshots has the leader take snapshots with the given ID, and waits until this copy has
// them. It leaves out mirrors, datasets with an unfinished transfer, and the scratch datasets of
// restores.
func (c *Copy) takeSnapshots(ctx context.Context, id string) error {
	all, err := c.Volume.Datasets()
	if err != nil {
		return err
	}

	spec := schema.SnapshotSpec{Name: "backup-" + id, ID: id, Owner: backupOwner}
	create := &dataset.CreateSnapshot{SnapshotSpec: spec}
	for _, info := range all {
		beingFilled := info.Mirror || info.Transfer != nil
		scratch := strings.HasPrefix(info.Path, scratchPrefix)
		if !beingFilled && !scratch {
			create.Paths = append(create.Paths, info.Path)
		}
	}
	if len(create.Paths) == 0 {
		return nil
	}

	c.takenSnapshots = *create
	if err := c.Exec(ctx, c.Volume.Name(), dataset.Command{CreateSnapshot: create}); err != nil {
		if api.HTTPStatus(err) == http.StatusServiceUnavailable {
			c.takenSnapshots.Paths = nil // CleanUp would only wait for a leader again
		}
		return err
	}

	limited, cancel := context.WithTimeoutCause(ctx, busyTimeout, errors.New("this node's copy is behind"))
	defer cancel()

	// One entry takes all the snapshots, so it is enough to wait for one.
	return watch(limited, c.Volume, func() (bool, error) {
		have, err := c.Volume.Snapshots(create.Paths[0])
		return findSnapshot(have, id) != nil, err
	})
}

// exports returns the exports to save in a backup, and lists the others in backup.Omitted. count is
// called with the changes of each export as they are read. applied is the index of the log entry at
// which the exports without a snapshot are read; see snapdiff.SendOptions.LiveIndex.
func (c *Copy) exports(
	ctx context.Context, backup *repository.Backup, applied uint64,
	sent *tally, count func(path string, changes []snapdiff.Change),
) (exports []repository.Export, _ error) {
	all, err := c.Volume.Datasets()
	for _, info := range all {
		snapshots, err := c.Volume.Snapshots(info.Path)
		if err != nil {
			return nil, err
		}

		options := snapdiff.SendOptions{
			Path:        info.Path,
			Salvage:     true,
			Repair:      c.Repair,
			EarlyNames:  true,
			WindowBytes: readAheadBytes(ctx),
		}
		switch {
		case strings.HasPrefix(info.Path, scratchPrefix):
			continue
		case findSnapshot(snapshots, backup.ID) != nil:
			options.Target = backup.ID
		case backup.AsIs && info.Transfer == nil:
			options.LiveIndex = applied
		case backup.AsIs && info.MatchingSnapshotID != "":
			// A mirror that is receiving is saved in its last complete state.
			options.Target = info.MatchingSnapshotID
		case backup.AsIs && info.Transfer.Kind == schema.TransferRollback:
			// An export that is being rolled back is saved as it was before.
			options.Target = info.Transfer.ID
		default:
			backup.Omitted = append(backup.Omitted, info.Path)
			continue
		}

		sent.expectSend(c.Volume, options)

		// A manual backup is always full and never resumed, so it has no base and no cursor.
		send := func(_ string, _ []byte, yield func([]snapdiff.Change, []byte) error) error {
			return c.Volume.Send(ctx, options, func(changes []snapdiff.Change, cursor []byte) error {
				count(info.Path, changes)
				return yield(changes, cursor)
			})
		}
		exports = append(exports, repository.Export{Path: info.Path, Usage: info.Usage, Send: send})
	}

	if err == nil && len(exports) == 0 {
		err = conflict("the volume has no export that can be backed up")
	}
	return exports, err
}
