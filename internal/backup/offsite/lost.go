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
	return fmt.Sprintf("%s has lost backups, including that of %s: mount or restore its storage, or accept the loss by running the job with --full", e.location, timeText(e.newest))
}

func (lostError) Unwrap() error { return repository.ErrDamaged }

// idSuffix ends the IDs of the snapshots that were taken for the job's current location.
func (b *backupJob) idSuffix() string {
	r := &b.spec.Repository
	return fmt.Sprintf("%.4X", sha256.Sum256([]byte(r.Endpoint+" "+r.Location)))
}

func newestTime(all []repository.Backup) time.Time {
	if len(all) == 0 {
		return time.Time{}
	}
	return all[len(all)-1].Time
}

// checkHistory returns a lostError if the repository ends before the last backup that this leader
// has seen, or of which the job has a snapshot.
func (b *backupJob) checkHistory(own map[string][]dataset.Snapshot, s *repository.Session) error {
	expected, suffix := b.state(0).Newest, b.idSuffix()
	for _, all := range own {
		for i := range all {
			if one := &all[i]; !s.Knows(one.ID) && strings.HasSuffix(one.ID, suffix) && timeOf(one).After(expected) {
				expected = timeOf(one)
			}
		}
	}
	if expected.After(newestTime(s.Backups())) {
		return lostError{b.spec.Repository.Location, expected}
	}
	return nil
}

// checkOpened takes the result of a reader's Open, and makes the job examine the repository if it
// lacks the expected backup. It returns the reader's error. Remaining backups stay readable.
func (b *backupJob) checkOpened(ctx context.Context, r *repository.Repository, err error, expected time.Time) error {
	var all []repository.Backup
	readErr := err
	if err == nil {
		all, readErr = r.Backups(ctx)
	}
	if !expected.After(newestTime(all)) {
		return err
	}
	if readErr == nil || err != nil { // the reader itself reports a damaged catalog
		b.found.CompareAndSwap(nil, &finding{})
		b.wakeUp()
	}
	if errors.Is(err, repository.ErrNone) || (readErr == nil && len(all) == 0) {
		return lostError{b.spec.Repository.Location, expected}
	}
	return err
}
