package offsite

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"holdfast/internal/backup/repository"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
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

// backupRecord is evidence that a job has begun or made a backup. The volume keeps one for each
// job's newest backup, because the job's snapshots can be deleted.
type backupRecord struct {
	ID   string `json:"id"`
	Time int64  `json:"time"` // in Unix nanoseconds
}

// backupRecords is the content of dataset.Command.SetBackups. Its keys are the names of jobs.
type backupRecords map[string]backupRecord

// loadRecords returns the records that the volume keeps.
func (js *Jobs) loadRecords() (backupRecords, error) {
	records := backupRecords{}
	encoded, err := js.Volume.BackupRecords()
	if err != nil || len(encoded) == 0 {
		return records, err
	}
	err = json.Unmarshal(encoded, &records)
	return records, err
}

// editRecords stores the changes that edit makes to the volume's records, if the cluster version
// allows that.
func (js *Jobs) editRecords(ctx context.Context, edit func(backupRecords)) error {
	if js.Volume.Version() < clusterversion.RememberedBackups {
		return nil
	}
	js.recordsMu.Lock()
	defer js.recordsMu.Unlock()

	stored, err := js.loadRecords()
	if err != nil {
		return err
	}
	edited := maps.Clone(stored)
	edit(edited)
	if maps.Equal(edited, stored) {
		return nil
	}

	command := dataset.Command{SetBackups: schema.MustMarshal(edited)}
	return js.exec(ctx, volume.EntryDataset, command.Encode())
}

// remember records the job's newest backup in the volume. newest is the zero value if there is
// none. A failure does not stop the job, whose next run tries again.
func (b *backupJob) remember(ctx context.Context, newest repository.Backup) {
	err := b.editRecords(ctx, func(records backupRecords) {
		if newest.ID == "" {
			delete(records, b.spec.Name)
		} else {
			records[b.spec.Name] = backupRecord{ID: newest.ID, Time: newest.Time.UnixNano()}
		}
	})
	b.warn("failed to record the newest backup in the volume", err)
}

// history returns the volume's evidence of the backups in the job's current location. own has the
// job's snapshots by export.
func (b *backupJob) history(own map[string][]dataset.Snapshot) ([]backupRecord, error) {
	records, err := b.loadRecords()
	if err != nil {
		return nil, err
	}

	history := []backupRecord{records[b.spec.Name]}
	for _, all := range own {
		for i := range all {
			history = append(history, backupRecord{ID: all[i].ID, Time: all[i].Time})
		}
	}

	suffix := b.idSuffix()
	isElsewhere := func(record backupRecord) bool { return !strings.HasSuffix(record.ID, suffix) }
	return slices.DeleteFunc(history, isElsewhere), nil
}

// checkHistory returns a lostError if the repository has lost backups. That is so if its newest
// backup is older than one that this leader has seen there, or older than one in history that is
// unknown to the repository.
func (b *backupJob) checkHistory(history []backupRecord, session *repository.Session) error {
	expected := b.state(noAgeLimit).Newest
	for _, record := range history {
		made := time.Unix(0, record.Time).UTC()
		if !session.Knows(record.ID) && made.After(expected) {
			expected = made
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
