package offsite

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"time"

	"holdfast/internal/backup/repository"
	"holdfast/internal/volume/dataset"
)

// lostError means that a repository was emptied, or replaced with an older copy. Its job stops
// until a full backup is requested, because a new backup would end the alert and hide the loss.
type lostError struct {
	location string
	newest   time.Time
}

func (e lostError) Error() string {
	return fmt.Sprintf("%s has lost backups, including that of %s: mount or restore its storage, "+
		"or accept the loss by running the job with --full", e.location, timeText(e.newest))
}

func (lostError) Unwrap() error { return repository.ErrDamaged }

// idSuffix returns the end of the IDs of the snapshots that are taken for the job's current
// location. It keeps checkHistory from expecting the backups of a previous location there.
func (b *backupJob) idSuffix() string {
	where := &b.spec.Repository
	return fmt.Sprintf("%.4X", sha256.Sum256([]byte(where.Endpoint+" "+where.Location)))
}

// newestTime returns the time of the last backup in a list, or the zero time.
func newestTime(all []repository.Backup) time.Time {
	if len(all) == 0 {
		return time.Time{}
	}
	return all[len(all)-1].Time
}

// checkHistory returns a lostError if the repository has lost backups. That is so if its newest
// backup is older than one that this leader has seen there, or older than a snapshot that was taken
// for this location but is unknown to the repository. own has the job's snapshots by export.
func (b *backupJob) checkHistory(own map[string][]dataset.Snapshot, session *repository.Session) error {
	expected := b.state(noAgeLimit).Newest
	suffix := b.idSuffix()
	for _, all := range own {
		for i := range all {
			snapshot := &all[i]
			forgotten := !session.Knows(snapshot.ID) && strings.HasSuffix(snapshot.ID, suffix)
			if forgotten && timeOf(snapshot).After(expected) {
				expected = timeOf(snapshot)
			}
		}
	}

	if expected.After(newestTime(session.Backups())) {
		return lostError{location: b.spec.Repository.Location, newest: expected}
	}
	return nil
}

// checkOpened is given the results of a reader's Open, and the time of the newest backup that the
// job expects. If the repository lacks that backup, it wakes the job to examine the repository. It
// returns a lostError if no backup is left at all, and otherwise openErr, so that the remaining
// backups stay readable.
func (b *backupJob) checkOpened(
	ctx context.Context, repo *repository.Repository, openErr error, expected time.Time,
) error {
	var all []repository.Backup
	readErr := openErr
	if openErr == nil {
		all, readErr = repo.Backups(ctx)
	}
	if !expected.After(newestTime(all)) {
		return openErr
	}

	// The reader itself reports a damaged catalog.
	catalogFailed := openErr == nil && readErr != nil
	if !catalogFailed {
		// An empty finding makes the job look, but must not replace one that describes damage.
		b.unrecordedFinding.CompareAndSwap(nil, &finding{})
		b.wakeUp()
	}

	emptied := readErr == nil && len(all) == 0
	if emptied || errors.Is(openErr, repository.ErrNone) {
		return lostError{location: b.spec.Repository.Location, newest: expected}
	}
	return openErr
}
