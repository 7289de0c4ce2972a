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

	taken dataset.CreateSnapshot
}

// CleanUp deletes the snapshots that BackUp has taken, even if ctx has ended. It may wait for a
// leader, so the caller should first let go of the volume.
func (c *Copy) CleanUp(ctx context.Context) {
	for _, path := range c.taken.Paths {
		err := c.Exec(context.WithoutCancel(ctx), c.Spec.Name, dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: path, Name: c.taken.Name}})
		if api.HTTPStatus(err) == http.StatusServiceUnavailable {
			return // the next leader deletes them, because no job owns them
		}
	}
}

// BackUp adds a full backup of a copy to a repository that belongs to no job. It continues past
// unreadable blocks, because there may be no other copy.
func (h *Host) BackUp(ctx context.Context, c *Copy, where *config.Repository, say func(string)) (res api.CopyBackup, err error) {
	place, key, err := h.locate(where, c.Admit)
	if err != nil {
		return res, err
	}
	id, err := c.Volume.Identity()
	if err != nil {
		return res, err
	}
	// All copies of a volume share the secret, also kept ones and those of its successors.
	owner := repository.Owner{ID: fmt.Sprintf("manual/%.16x", sha256.Sum256(id.Secret[:])), Name: "manual backups of volume " + c.Volume.Name()}
	r, err := repository.OpenAs(ctx, place, key, owner)
	if errors.Is(err, repository.ErrForeign) {
		return res, fmt.Errorf("%w: use a new location", err)
	} else if err != nil {
		return res, err
	}
	s, err := r.Claim(ctx)
	if err == nil { // delete what failed attempts have left
		err = s.Prune(ctx, func(repository.Backup) bool { return true })
	}
	if err != nil {
		return res, err
	}
	next := newBackup(ctx, s)
	next.AsIs = c.Exec == nil
	if next.AsIs {
		next.Time = c.Until.UTC()
	} else if err := c.snapshot(ctx, next.ID); err != nil {
		return res, fmt.Errorf("take a snapshot: %w. To back up this node's copy, which may not be the newest, add --as-is", err)
	}
	source, err := sourceOf(c.Volume.Identity, c.Spec)
	if err != nil {
		return res, err
	}
	var sent tally
	exports, err := c.exports(ctx, &next, source.Identity.Applied, func(path string, changes []snapdiff.Change) {
		for i := range changes {
			if changes[i].Kind == snapdiff.ChangeLost {
				res.LostBytes += changes[i].Len
			}
		}
		sent.add(changes)
		say("saving " + path + ": " + sent.String())
	})
	if err == nil {
		next, err = s.Save(ctx, next, source, exports)
	}
	if err == nil && res.LostBytes > 0 {
		next.Damaged, err = true, s.MarkDamaged(ctx, next, errors.New("some data was unreadable in the volume"))
	}
	res.Backup = describe(next)
	if errors.Is(err, cause.Busy) {
		err = fmt.Errorf("%w, so the volume has a leader: back it up without --as-is, or stop the clients' writes first", err)
	} else if errors.Is(err, cause.NotFound) {
		err = fmt.Errorf("%w. The volume may have moved, which ends a backup without a job: try again", err)
	}
	return res, err
}

// snapshot has the leader take snapshots, and waits until the copy has them.
func (c *Copy) snapshot(ctx context.Context, id string) error {
	create := &dataset.CreateSnapshot{SnapshotSpec: schema.SnapshotSpec{Name: "backup-" + id, ID: id, Owner: backupOwner}}
	all, err := c.Volume.Datasets()
	for _, d := range all {
		if !d.Mirror && d.Transfer == nil && !strings.HasPrefix(d.Path, scratchPrefix) {
			create.Paths = append(create.Paths, d.Path)
		}
	}
	if err != nil || len(create.Paths) == 0 {
		return err
	}
	c.taken = *create
	if err := c.Exec(ctx, c.Volume.Name(), dataset.Command{CreateSnapshot: create}); err != nil {
		if api.HTTPStatus(err) == http.StatusServiceUnavailable {
			c.taken.Paths = nil // CleanUp would only wait for a leader again
		}
		return err
	}
	limited, cancel := context.WithTimeoutCause(ctx, busyTimeout, errors.New("this node's copy is behind"))
	defer cancel()
	return watch(limited, c.Volume, func() (bool, error) {
		have, err := c.Volume.Snapshots(create.Paths[0])
		return findSnapshot(have, id) != nil, err
	})
}

// exports returns the exports of a backup, and sets b.Omitted. They pass their changes to count.
func (c *Copy) exports(ctx context.Context, b *repository.Backup, applied uint64, count func(path string, changes []snapdiff.Change)) (exports []repository.Export, _ error) {
	all, err := c.Volume.Datasets()
	for _, d := range all {
		o := snapdiff.SendOptions{Path: d.Path, Salvage: true, Repair: c.Repair}
		switch snapshots, err := c.Volume.Snapshots(d.Path); {
		case err != nil:
			return nil, err
		case strings.HasPrefix(d.Path, scratchPrefix):
			continue
		case findSnapshot(snapshots, b.ID) != nil:
			o.Target = b.ID
		case b.AsIs && d.Transfer == nil:
			o.Live = applied
		case b.AsIs && d.Matches != "": // the last complete state of a mirror
			o.Target = d.Matches
		case b.AsIs && d.Transfer.Kind == schema.TransferRollback: // the state before it
			o.Target = d.Transfer.ID
		default:
			b.Omitted = append(b.Omitted, d.Path)
			continue
		}
		exports = append(exports, repository.Export{Path: d.Path, Usage: d.Usage, Send: func(_ string, _ []byte, yield func([]snapdiff.Change, []byte) error) error {
			return c.Volume.Send(ctx, o, func(changes []snapdiff.Change, cursor []byte) error {
				count(d.Path, changes)
				return yield(changes, cursor)
			})
		}})
	}
	if err == nil && len(exports) == 0 {
		err = conflict("the volume has no export that can be backed up")
	}
	return exports, err
}
