package offsite

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/backup/bucket"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/abridge"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
)

// backupOwner, followed by a job's name, owns the job's snapshots.
const backupOwner = "backup:"

// backupJob makes the backups to one repository.
type backupJob struct {
	*job
	spec config.Backup
	// isSettled is set while job.newestTime agrees with the repository and nothing is left to do
	// there.
	isSettled bool
	// damage is the repository's Session.Damage.
	damage error
	// lockedUntil is the newest backup's LockedUntil. job.mu guards it.
	lockedUntil time.Time
	// unrecordedFinding is damage that a reader has found, and that the repository does not record
	// yet.
	unrecordedFinding atomic.Pointer[finding]
}

// finding is what a reader has learned about damage in a repository. An empty one only makes the
// job examine the repository.
type finding struct {
	backup repository.Backup
	err    error
	// damagedByID holds the changes to Backup.Damaged, by ID.
	damagedByID map[string]bool
}

// Locate returns a repository's bucket and key. secret returns the content of a file, or nil for an
// empty name.
func Locate(
	where *config.Repository, secret config.SecretSource,
) (place bucket.Bucket, key []byte, err error) {
	key, err = secret(where.KeyFile, config.BackupKey)
	if err != nil || !where.IsS3() {
		return bucket.Dir(where.Location), key, err
	}

	credentials, err := secret(where.CredentialsFile, config.S3Credentials)
	if err != nil {
		return nil, key, err
	}
	place, err = bucket.S3(bucket.S3Config{
		URL:         where.Location,
		Endpoint:    where.Endpoint,
		Region:      where.Region,
		Credentials: credentials,
	})
	return place, key, err
}

// locate is find for a writer. If the repository is a directory and admit is not
// nil, admit can refuse large writes for lack of space; see Config.Admit.
func (h *Host) locate(
	where *config.Repository, admit func(dir string, bytes int) error,
) (bucket.Bucket, []byte, error) {
	if where.AsOf != "" {
		return nil, nil, conflict("a backup cannot be written to the past: omit --as-of")
	}

	place, key, err := h.find(where)
	if dir, ok := place.(nodeDir); ok {
		dir.admit = admit
		place = dir
	}
	return place, key, err
}

// isDue reports whether it is time for a backup, given the time of the previous one.
func (b *backupJob) isDue(previous time.Time) bool {
	return untilDue(&b.spec, previous, b.now(), b.zone()) == 0
}

// step is the body of the job's loop; see job.start.
func (b *backupJob) step(ctx context.Context) (time.Duration, error) {
	b.checkClock(ctx)
	pause := untilDue(&b.spec, b.state(noAgeLimit).Newest, b.now(), b.zone())
	upToDate := b.isSettled && b.unrecordedFinding.Load() == nil
	if upToDate && pause > 0 {
		return pause, b.damage
	}

	// The next step follows at once, and computes the pause from the new backup.
	_, err := b.run(ctx, nil /* request */)
	return 0, err
}

// run finishes an interrupted backup, makes a new one if it is due or requested, and deletes the
// expired ones. It returns the newest. request is nil for a scheduled run.
func (b *backupJob) run(ctx context.Context, request *api.BackupRequest) (_ repository.Backup, err error) {
	yieldsBefore := b.yields.Load()
	defer func() { err = b.explainYield(err, yieldsBefore) }()

	ctx = bucket.WithThrottle(ctx, b.throttle)

	requested := request != nil
	full := requested && request.Full
	retrying := !b.isSettled // the last attempt has failed, or was another leader's
	b.isSettled = false      // until settle has seen this run succeed

	own, err := b.snapshots()
	if err != nil {
		return repository.Backup{}, err
	}
	history, err := b.history(own)
	if err != nil {
		return repository.Backup{}, err
	}
	repo, place, err := b.openRepository(ctx, history, full)
	if err != nil {
		return repository.Backup{}, err
	}
	session, err := repo.Claim(ctx)
	if err != nil {
		return repository.Backup{}, err
	}

	if lost := b.checkHistory(history, session); lost != nil {
		if !full {
			return repository.Backup{}, lost
		}
		b.Warn(fmt.Sprintf("backup job %s starts again with a full backup, because %s has lost backups",
			b.spec.Name, place))
	}
	if err := b.recordFinding(ctx, session); err != nil {
		return repository.Backup{}, err
	}
	newest := b.noteNewest(session)
	b.withLock(func() { b.unfinished = hasPending(session) })
	b.remember(ctx, newest)

	// The last attempt may have failed because the repository is full.
	willSave := requested || hasPending(session) || b.isDue(newest.Time)
	if retrying && willSave {
		session, err = b.makeRoom(ctx, repo, session)
		if err != nil {
			return newest, err
		}
	}

	// An interrupted backup may build on earlier ones, which a full backup must not depend on.
	if !full {
		newest, err = b.resume(ctx, session, own, newest, requested)
		if err != nil {
			return newest, err
		}
	}

	needsBackup := requested || b.isDue(newest.Time)
	if needsBackup {
		newest, err = b.saveNew(ctx, session, newest.ID, full)
		if err != nil {
			return newest, err
		}
	}

	if needsBackup || hasPending(session) || session.NeedsPruning() {
		err = b.prune(ctx, session, newest.ID)
	} else {
		err = b.keepOnly(ctx, newest.ID)
	}
	err = b.settle(ctx, session, place, err)
	return newest, err
}

// hasPending reports whether a repository has an unfinished backup.
func hasPending(session *repository.Session) bool {
	_, exports := session.Pending()
	return exports != nil
}

// openRepository opens or creates the job's repository. If the job has made backups before, only a
// full backup creates one: an empty location may be a bare mount point, which must stay empty.
// history shows whether there were backups.
func (b *backupJob) openRepository(
	ctx context.Context, history []backupRecord, full bool,
) (*repository.Repository, bucket.Bucket, error) {
	place, key, err := b.Host.locate(&b.spec.Repository, b.Admit)
	if err != nil {
		return nil, nil, err
	}
	b.setProgress("opening " + place.String())

	// An empty session stands for a repository without backups.
	lostIfEmpty := b.checkHistory(history, new(repository.Session))
	if lostIfEmpty != nil && !full {
		if _, err := repository.Open(ctx, place, key); errors.Is(err, repository.ErrNone) {
			return nil, nil, lostIfEmpty
		}
	}

	repo, err := repository.OpenAs(ctx, place, key, b.owner())
	if err != nil {
		return nil, nil, adviseTakeOver(err, b.Spec().Name, b.spec.Name, b.spec.Repository.Location)
	}
	return repo, place, nil
}

// recordFinding stores in the repository what a reader has found, if anything.
func (b *backupJob) recordFinding(ctx context.Context, session *repository.Session) error {
	found := b.unrecordedFinding.Load()
	if found == nil {
		return nil
	}

	session.NoteVerified(found.damagedByID)
	if err := session.MarkDamaged(ctx, found.backup, found.err); err != nil {
		return errors.Join(found.err, err)
	}

	// A finding that has arrived meanwhile stays for the next run.
	b.unrecordedFinding.CompareAndSwap(found, nil)
	return nil
}

// makeRoom frees space in the repository, and returns the session to continue with. If nothing can
// be deleted, a backup is still worth trying, in a new session.
func (b *backupJob) makeRoom(
	ctx context.Context, repo *repository.Repository, session *repository.Session,
) (*repository.Session, error) {
	release, err := repository.Reserve(ctx, memory.Backup)
	if err != nil {
		return nil, err
	}
	defer release()

	b.setProgress("deleting what failed attempts have left")
	if err := session.MakeRoom(ctx, b.retained(ctx, session.Backups())); err != nil {
		b.warn("failed to free space in a repository", err)
		return repo.Claim(ctx)
	}
	return session, nil
}

// resume finishes an interrupted backup, and returns it. If there is none, or if a new backup has
// to take its place, resume returns newest, the newest complete backup. own has the job's snapshots
// by export, and requested means that an administrator has asked for a new backup.
func (b *backupJob) resume(
	ctx context.Context,
	session *repository.Session,
	own map[string][]dataset.Snapshot,
	newest repository.Backup,
	requested bool,
) (repository.Backup, error) {
	pending, paths := session.Pending()
	if pending.ID == "" {
		return newest, nil
	}

	// Exports that were removed meanwhile are left out, but not those whose snapshot was deleted.
	paths = b.remainingPaths(own, paths, pending.ID)
	lacksSnapshot := func(path string) bool { return findSnapshot(own[path], pending.ID) == nil }
	if len(paths) == 0 || slices.ContainsFunc(paths, lacksSnapshot) {
		return newest, nil
	}

	made, err := b.save(ctx, session, pending, paths, newest.ID)
	if err == nil {
		return made, nil
	}

	// An unreadable snapshot is given up once it is time for the next one.
	timeForNext := requested || b.isDue(pending.Time)
	if isUnreadable(err) && timeForNext {
		return newest, nil
	}
	return newest, err
}

// prune deletes the expired backups, and the job's snapshots other than those of the newest backup.
func (b *backupJob) prune(ctx context.Context, session *repository.Session, newestID string) error {
	b.setProgress("deleting expired backups")
	if err := b.keepOnly(ctx, newestID); err != nil {
		return err
	}

	release, err := repository.Reserve(ctx, memory.Backup)
	if err != nil {
		return err
	}
	defer release()
	return session.Prune(ctx, b.retained(ctx, session.Backups()))
}

// lockBackups extends the time for which the bucket refuses to delete the backups' objects, if the
// job is configured to lock them.
func (b *backupJob) lockBackups(ctx context.Context, session *repository.Session, place bucket.Bucket) error {
	if b.spec.Lock == 0 {
		return nil
	}

	b.setProgress("locking the backups")
	locker, _, err := bucket.Locker(ctx, place)
	if err != nil {
		return err
	}
	newest := b.noteNewest(session)
	if err := session.Lock(ctx, b.spec.LockUntil(newest.Time), locker); err != nil {
		return err
	}

	b.noteNewest(session) // its LockedUntil has changed
	return nil
}

// settle ends a run whose outcome so far is err. If that is nil, it locks the backups. It returns
// the first failure, or else the damage that the repository records.
func (b *backupJob) settle(ctx context.Context, session *repository.Session, place bucket.Bucket, err error) error {
	if err == nil {
		err = b.lockBackups(ctx, session, place)
	}

	b.isSettled = err == nil
	b.damage = session.Damage()
	if b.damage != nil {
		b.damage = fmt.Errorf("%w; the next backup will be a full one, and none expires until then", b.damage)
	}

	if err != nil {
		return err
	}
	return b.damage
}

// owner returns the identity by which a repository knows this job.
func (b *backupJob) owner() repository.Owner {
	return ownerOf(b.ID, b.Cluster, b.Spec().Name, b.spec.Name)
}

// isUnreadable reports whether a snapshot has a block of which no copy is intact. Resuming its
// transfer may never succeed, but a new snapshot does once the file has been restored or deleted.
func isUnreadable(err error) bool {
	_, ok := errors.AsType[*filedata.BlockError](err)
	return ok
}

// adviseFull adds the remedy to an error that is due to a damaged repository.
func adviseFull(err error) error {
	if errors.Is(err, repository.ErrDamaged) {
		return fmt.Errorf("%w; `holdfast backup run --full` makes a backup that does not depend on it", err)
	}
	return err
}

// noteNewest returns the newest backup, or the zero value, and shows it in the job's status.
func (b *backupJob) noteNewest(session *repository.Session) (newest repository.Backup) {
	if all := session.Backups(); len(all) > 0 {
		newest = all[len(all)-1]
	}

	b.withLock(func() {
		b.newestTime = newest.Time
		b.lockedUntil = newest.LockedUntil
	})
	return newest
}

// snapshots returns the job's snapshots for each export that it covers.
func (b *backupJob) snapshots() (map[string][]dataset.Snapshot, error) {
	all, err := b.Volume.Datasets()
	if err != nil {
		return nil, err
	}

	own := map[string][]dataset.Snapshot{}
	for _, info := range all {
		if !b.covers(&info, own) {
			continue
		}

		snapshots, err := b.ownedSnapshots(info.Path, backupOwner+b.spec.Name)
		if errors.Is(err, cause.NotFound) {
			continue // the export has just been removed
		}
		if err != nil {
			return nil, err
		}
		own[info.Path] = snapshots
		b.noteOldestAttempt(snapshots)
	}

	isMissing := func(path string) bool {
		_, ok := own[path]
		return !ok
	}
	if len(own) == 0 || slices.ContainsFunc(b.spec.Exports, isMissing) {
		return nil, conflict("the volume has no export that is not a mirror, or lacks one that the job names")
	}
	return own, nil
}

// covers reports whether the job backs up a dataset. The caller must visit outer datasets first,
// and pass those that the job backs up as the keys of covered.
func (b *backupJob) covers(info *dataset.Info, covered map[string][]dataset.Snapshot) bool {
	beingFilled := info.Transfer != nil && info.Transfer.Kind != schema.TransferRollback
	incoming := info.Mirror || beingFilled

	// A former export stays a dataset, with a Problem, while snapshots keep it from being merged.
	// Clients see its files as part of the enclosing export, but the snapshots of that one lack
	// them.
	formerExport := !info.Exported && info.Problem != ""
	if formerExport && !incoming {
		if info.HoldsExport && len(b.spec.Exports) == 0 {
			return true // It still has the files of an export that was nested in it.
		}
		return isBelowAny(info.Path, slices.Collect(maps.Keys(covered)))
	}

	if len(b.spec.Exports) > 0 {
		return slices.Contains(b.spec.Exports, info.Path)
	}
	// An export that is being restored or cloned would hold up the others for hours.
	return info.Exported && !incoming
}

func isBelowAny(path string, dirs []string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return exportfs.IsBelow(path, dir) })
}

// keepOnly deletes the job's snapshots, except those with the given ID.
func (b *backupJob) keepOnly(ctx context.Context, id string) error {
	all, err := b.Volume.Datasets()
	if err != nil {
		return err
	}

	isObsolete := func(s *dataset.Snapshot) bool { return s.Owner == backupOwner+b.spec.Name && s.ID != id }
	for _, info := range all {
		if info.Snapshots == 0 {
			continue
		}
		if err := b.dropSnapshots(ctx, info.Path, isObsolete); err != nil {
			return err
		}
	}
	return nil
}

// newBackup returns a backup that is named after the current second, once that name is free.
func newBackup(ctx context.Context, session *repository.Session, clock func() time.Time) repository.Backup {
	for {
		now := clock().UTC()
		name := timeText(now)
		taken := slices.ContainsFunc(session.Backups(), func(b repository.Backup) bool { return b.Name == name })
		if !taken || ctx.Err() != nil {
			return repository.Backup{ID: rand.Text(), Name: name, Time: now}
		}

		nextSecond := now.Truncate(time.Second).Add(time.Second)
		wait.Pause(ctx, nextSecond.Sub(now))
	}
}

// sourceOf returns the identity and the settings of a volume, which a backup stores for a
// take-over. It is called after the snapshots have been taken. If spec is nil, the settings are
// left out.
func sourceOf(
	identity func() (volume.Identity, error), spec *config.VolumeSpec,
) (source *repository.Source, err error) {
	source = new(repository.Source)
	source.Identity, err = identity()
	if err != nil || spec == nil {
		return source, err
	}

	public := *spec
	public.Address.With = nil // an agent's parameters may be passwords
	source.Settings, err = json.Marshal(&public)
	return source, err
}

// saveNew takes snapshots, and saves them as a new backup. base is the ID of the newest backup, on
// which the new one builds unless full is set.
func (b *backupJob) saveNew(
	ctx context.Context, session *repository.Session, base string, full bool,
) (next repository.Backup, err error) {
	// Snapshots from failed attempts are of no more use.
	if err := b.keepOnly(ctx, base); err != nil {
		return next, err
	}

	b.checkClock(ctx)
	next = newBackup(ctx, session, b.now)
	if zone := b.zone(); zone != time.UTC && b.Volume.Version() >= clusterversion.OrderedBackups {
		next.Zone = zone.String()
	}
	next.ID += b.idSuffix()
	own, err := b.snapshots()
	if err != nil {
		return next, err
	}
	paths := slices.Sorted(maps.Keys(own))

	// The repository learns the ID first, so that a snapshot which it does not know proves a loss.
	if err := session.Begin(ctx, next.ID); err != nil {
		return next, err
	}

	b.setProgress("taking snapshots")
	spec := schema.SnapshotSpec{
		Name:  "backup-" + b.spec.Name + "-" + next.Name,
		ID:    next.ID,
		Owner: backupOwner + b.spec.Name,
	}
	err = b.withRemaining(paths, next.ID, func(paths []string) error {
		create := &dataset.CreateSnapshot{Paths: paths, SnapshotSpec: spec}
		return b.command(ctx, dataset.Command{CreateSnapshot: create})
	})
	if err != nil {
		return next, fmt.Errorf("take a snapshot: %w", err)
	}
	next.Omitted, err = b.omittedExports(paths)
	if err != nil {
		return next, err
	}

	if full {
		base = ""
	}
	return b.save(ctx, session, next, paths, base)
}

// omittedExports returns the exports that a user might expect in a backup of paths, but that it
// lacks. paths is sorted, and its snapshots have just been taken. It fails if a new export has
// taken files from one of them before its snapshot.
func (b *backupJob) omittedExports(paths []string) (omitted []string, _ error) {
	own, ownErr := b.snapshots()
	all, listErr := b.Volume.Datasets()
	for _, info := range all {
		_, saved := slices.BinarySearch(paths, info.Path)
		if saved || strings.HasPrefix(info.Path, scratchPrefix) {
			continue
		}

		_, covered := own[info.Path]
		nested := isBelowAny(info.Path, paths)
		mayHaveFiles := info.Counting || hasFiles(info.Usage)
		if covered && nested && mayHaveFiles {
			return nil, conflict("export %s was added while the snapshots were taken: the job will try again",
				info.Path)
		}

		expected := info.Exported && len(b.spec.Exports) == 0
		if nested || expected {
			omitted = append(omitted, info.Path)
		}
	}

	if ownErr != nil {
		return omitted, ownErr
	}
	return omitted, listErr
}

// remainingPaths returns those of a backup's paths that the job still covers, which are the keys of
// own. id is the ID of the backup and of its snapshots. It returns no path if a removed export may
// have been merged into a remaining export, whose snapshot then lacks the merged files.
func (b *backupJob) remainingPaths(own map[string][]dataset.Snapshot, paths []string, id string) (kept []string) {
	var removed []string
	for _, path := range paths {
		if _, ok := own[path]; ok {
			kept = append(kept, path)
		} else {
			removed = append(removed, path)
		}
	}

	for _, path := range removed {
		b.log.Info("an export was removed during the backup", "export", path)
		for _, outer := range kept {
			if exportfs.IsBelow(path, outer) && b.mayBeMerged(path, findSnapshot(own[outer], id)) {
				return nil
			}
		}
	}
	return kept
}

// mayBeMerged reports whether a removed export may have become part of an enclosing one. outer is
// the backup's snapshot of the enclosing export, or nil.
func (b *backupJob) mayBeMerged(path string, outer *dataset.Snapshot) bool {
	// Once it is merged, clients can rename it, so a vacant path proves nothing.
	if outer != nil && outer.LacksMerged {
		return true
	}

	err := b.Volume.CheckVacant(path)
	vacant := err == nil || errors.Is(err, cause.NotFound)
	return !vacant
}

// withRemaining calls attempt, and calls it again with fewer paths whenever it fails because
// exports have been deleted. With a provisioner, that is routine. id is the ID of the backup that
// is being made.
func (b *backupJob) withRemaining(paths []string, id string, attempt func(paths []string) error) error {
	for {
		err := attempt(paths)
		if !errors.Is(err, cause.NotFound) {
			return err
		}

		own, listErr := b.snapshots()
		remaining := b.remainingPaths(own, paths, id)

		// Another attempt is pointless if nothing is left, or if no export has gone.
		if len(remaining) == 0 || len(remaining) == len(paths) {
			return errors.Join(err, listErr)
		}
		paths = remaining
	}
}

// save saves the existing snapshots with the ID of next. base is the ID of the backup to build on.
func (b *backupJob) save(
	ctx context.Context, session *repository.Session, next repository.Backup, paths []string, base string,
) (made repository.Backup, err error) {
	b.setProgress("waiting for the backups of other volumes")
	select {
	case b.Host.slots <- struct{}{}:
		defer func() { <-b.Host.slots }()
	case <-ctx.Done():
		return next, context.Cause(ctx)
	}

	release, err := repository.Reserve(ctx, memory.Backup)
	if err != nil {
		return next, err
	}
	defer release()

	source, err := sourceOf(b.Volume.Identity, b.Spec())
	if err != nil {
		return next, err
	}

	source.Position = b.positionOf(paths, next.ID)

	var sent *tally
	begin := time.Now()
	err = b.withRemaining(paths, next.ID, func(paths []string) error {
		sent = new(tally)
		defer sent.stop()

		exports, err := b.sources(ctx, paths, base, next.ID, sent)
		if err != nil {
			return err
		}
		made, err = session.Save(ctx, next, source, exports)
		return err
	})

	if all := session.Backups(); errors.Is(err, repository.ErrDamaged) && len(all) > 0 {
		// The finding makes the next attempt a full backup.
		b.unrecordedFinding.Store(&finding{backup: all[len(all)-1], err: err})
	}
	if err != nil {
		return next, adviseFull(err)
	}

	b.withLock(func() { b.unfinished = false })
	b.remember(ctx, made)
	b.log.Info("backup complete", "name", next.Name, "changes", sent.counts(),
		"added", humanize.IBytes(made.AddedBytes), "took", time.Since(begin))
	return b.noteNewest(session), nil
}

// positionOf returns the place in the volume's log of the snapshots with an ID, which one entry has
// taken of all paths. It returns the zero value if that cannot be recorded.
func (b *backupJob) positionOf(paths []string, id string) repository.LogPosition {
	if b.Volume.Version() < clusterversion.OrderedBackups {
		return repository.LogPosition{}
	}

	for _, path := range paths {
		all, _ := b.Volume.Snapshots(path) // the export may have been removed
		if snapshot := findSnapshot(all, id); snapshot != nil {
			return repository.LogPosition{Volume: b.ID, Index: snapshot.Index}
		}
	}
	return repository.LogPosition{}
}

// sources returns what Session.Save needs to read the snapshot with the given id of each path. base
// is the ID of the backup to build on, or "". The changes are counted in sent as they are read.
func (b *backupJob) sources(
	ctx context.Context, paths []string, base, id string, sent *tally,
) (exports []repository.Export, _ error) {
	for _, path := range paths {
		own, err := b.ownedSnapshots(path, backupOwner+b.spec.Name)
		if err != nil {
			return nil, err
		}
		target := findSnapshot(own, id)
		if target == nil {
			return nil, conflict("the backup's snapshot of %s was deleted", path)
		}

		options := func(base string, cursor []byte) snapdiff.SendOptions {
			return snapdiff.SendOptions{
				Path:        path,
				Base:        base,
				Target:      id,
				Cursor:      cursor,
				EarlyNames:  true,
				WindowBytes: readAheadBytes(ctx),
			}
		}
		send := func(base string, cursor []byte, yield func([]snapdiff.Change, []byte) error) error {
			return b.Volume.Send(ctx, options(base, cursor), func(changes []snapdiff.Change, cursor []byte) error {
				b.count(ctx, "saving "+path, sent, amountOf(changes))
				return yield(changes, cursor)
			})
		}
		exports = append(exports, repository.Export{
			Path:    path,
			Usage:   target.Usage,
			HasBase: findSnapshot(own, base) != nil,
			Expect:  func(base string, cursor []byte) { sent.expectSend(b.Volume, options(base, cursor)) },
			Send:    send,
		})
	}
	return exports, nil
}

// retained returns the filter for Session.Prune. It keeps all backups while the repository is being
// read, and while it is not certain that the job's retention is still the configured one. They then
// expire with the next backup.
func (b *backupJob) retained(ctx context.Context, all []repository.Backup) func(repository.Backup) bool {
	keepAll := func(repository.Backup) bool { return true }
	keep := retain(all, b.spec.Retention())
	if len(keep) == len(all) {
		return keepAll
	}

	if err := b.ConfirmSpec(ctx); err != nil {
		b.warn("expired backups are kept for now", err)
		return keepAll
	}
	if !b.runsAs(b.Spec().Backup(b.spec.Name)) {
		return keepAll // the job is about to be stopped
	}

	b.Jobs.mu.Lock()
	defer b.Jobs.mu.Unlock()
	if beingRead := b.readerCounts[b.spec.Repository.Location] > 0; beingRead {
		return keepAll
	}
	return func(backup repository.Backup) bool { return keep[backup.ID] }
}

// findBackup returns a job. The name may be empty if there is only one.
func (js *Jobs) findBackup(ctx context.Context, name string) (*backupJob, error) {
	return await(ctx, js, func() (*backupJob, error) {
		names := slices.Sorted(maps.Keys(js.backups))
		switch {
		case name == "" && len(names) == 1:
			return js.backups[names[0]], nil
		case name == "" && len(names) == 0:
			return nil, api.Errorf(http.StatusNotFound,
				"volume %s has no backup job: add one with `holdfast backup add`", js.Spec().Name)
		case name == "":
			return nil, api.Errorf(http.StatusBadRequest, "specify one of the backup jobs %s", api.List(names))
		case js.backups[name] == nil:
			return nil, api.NotFound("backup job", name, names)
		}
		return js.backups[name], nil
	})
}

// Backup makes a backup now.
func (js *Jobs) Backup(ctx context.Context, request api.BackupRequest, say func(string)) (api.Backup, error) {
	job, err := js.findBackup(ctx, request.Job)
	if err != nil {
		return api.Backup{}, err
	}

	var made repository.Backup
	err = job.request(ctx, say, func(ctx context.Context) (err error) {
		made, err = job.run(ctx, &request)
		return job.recordOutcome(err)
	})
	if err != nil {
		return api.Backup{}, err
	}
	return describe(made), nil
}

// describe converts a backup for the API.
func describe(backup repository.Backup) api.Backup {
	return api.Backup{
		Name:        backup.Name,
		Time:        backup.Time,
		Files:       backup.Files,
		Bytes:       backup.Bytes,
		AddedBytes:  backup.AddedBytes,
		Omitted:     backup.Omitted,
		Damaged:     backup.Damaged,
		AsIs:        backup.AsIs,
		LockedUntil: backup.LockedUntil,
	}
}

// A readFunc reads an open repository. It passes damage to found, with the backup that it affects
// if there is one, so that the job learns of it.
type readFunc func(ctx context.Context, repo *repository.Repository, found func(finding)) error

// read calls reader with an open repository, whose backups this node does not delete meanwhile.
func (js *Jobs) read(ctx context.Context, from *api.BackupSource, reader readFunc) (err error) {
	where := from.Repository
	var job *backupJob     // nil if the request names a repository
	var expected time.Time // of the newest backup that the job knows of
	namesJob := where == (config.Repository{})
	if namesJob {
		job, err = js.findBackup(ctx, from.Job)
		if err != nil {
			return err
		}
		where = job.spec.Repository
		expected = job.state(noAgeLimit).Newest
	} else if err := where.Validate(); err != nil {
		return api.Errorf(http.StatusBadRequest, "%v", err)
	}

	js.addReaders(where.Location, 1)
	defer js.addReaders(where.Location, -1)

	return runInterruptible(ctx, js.ctx, func(ctx context.Context) error {
		repo, err := js.Host.open(ctx, &where)
		if job != nil {
			err = job.checkOpened(ctx, repo, err, expected)
		}
		if err != nil {
			return err
		}

		if job != nil {
			if err := repo.CheckOwner(job.owner()); err != nil {
				return conflict("%v: check the location, or specify it with --repository to read that job's backups",
					err)
			}
		}
		return reader(ctx, repo, func(found finding) { js.passFinding(&where, repo, &found) })
	})
}

// addReaders changes the number of a location's readers.
func (js *Jobs) addReaders(location string, delta int) {
	js.mu.Lock()
	defer js.mu.Unlock()

	js.readerCounts[location] += delta
	if js.readerCounts[location] == 0 {
		delete(js.readerCounts, location)
	}
}

// passFinding hands a finding to the job that owns the repository, unless it concerns a past state.
func (js *Jobs) passFinding(where *config.Repository, repo *repository.Repository, found *finding) {
	js.mu.Lock()
	defer js.mu.Unlock()

	for _, job := range js.backups {
		writesThere := job.spec.Repository.Location == where.Location && where.AsOf == ""
		if writesThere && repo.CheckOwner(job.owner()) == nil {
			job.unrecordedFinding.Store(found)
			job.wakeUp()
		}
	}
}

// Open opens a repository for reading. See Locate.
func Open(
	ctx context.Context, where *config.Repository, secret config.SecretSource,
) (*repository.Repository, error) {
	place, key, err := Locate(where, secret)
	if err != nil {
		return nil, err
	}
	return openAt(ctx, place, key, where.AsOf)
}

// openAt opens the repository in place. when is empty unless a past state of it is to be read.
func openAt(ctx context.Context, place bucket.Bucket, key []byte, when string) (*repository.Repository, error) {
	if asOf, parseErr := time.Parse(time.RFC3339, when); parseErr == nil {
		past, err := bucket.AsOf(ctx, place, asOf)
		if err != nil {
			return nil, err
		}
		return repository.OpenPast(ctx, past, place, key)
	}
	return repository.Open(ctx, place, key)
}

// List returns the backups in a repository, oldest first.
func List(ctx context.Context, repo *repository.Repository) ([]api.Backup, error) {
	all, err := repo.Backups(ctx)
	list := []api.Backup{}
	for _, b := range all {
		list = append(list, describe(b))
	}
	return list, err
}

// maxLosses limits the losses that one response lists. A loss counts once more for each
// lossPathBytes of its path.
const (
	maxLosses     = 100_000
	lossPathBytes = 128
)

// addLoss adds a loss to a list, and deducts its cost from *room, which starts at maxLosses. Once
// that is used up, further losses are only counted in list.Unlisted.
func addLoss(list *api.BackupLosses, loss repository.Loss, room *int) {
	// Adjacent ranges of a file are listed as one.
	if len(list.Lost) > 0 && loss.Kind == repository.LostData {
		last := &list.Lost[len(list.Lost)-1]
		if last.Path == loss.Path && last.Offset+last.Bytes == loss.Off {
			last.Bytes += loss.Len
			return
		}
	}

	*room -= 1 + abridge.Size(loss.Path)/lossPathBytes
	if *room >= 0 {
		list.Lost = append(list.Lost, api.BackupLoss{
			Path:   loss.Path,
			Kind:   string(loss.Kind),
			Offset: loss.Off,
			Bytes:  loss.Len,
		})
	} else {
		list.Unlisted++
	}
}

// Verify reads a whole repository, or only the named backup.
func Verify(ctx context.Context, repo *repository.Repository, name string, say func(string)) (api.Verification, error) {
	return verify(ctx, repo, name, say, func(finding) {})
}

// verify is Verify, and passes to found what the repository's job has to record.
func verify(
	ctx context.Context, repo *repository.Repository, name string, say func(string), found func(finding),
) (api.Verification, error) {
	progress := func(backup *repository.Backup, bytes uint64) {
		say(fmt.Sprintf("verifying backup %s: %s read so far", backup.Name, humanize.IBytes(bytes)))
	}
	losses := map[string]api.BackupLosses{} // by the backup's ID
	room := maxLosses
	noteLoss := func(backup *repository.Backup, loss repository.Loss) {
		list := losses[backup.ID]
		addLoss(&list, loss, &room)
		losses[backup.ID] = list
	}

	checked, err := repo.Verify(ctx, name, progress, noteLoss)
	if err != nil {
		return api.Verification{}, err
	}
	result := api.Verification{
		Intact:  len(checked.Damage) == 0,
		Objects: checked.Objects,
		Bytes:   checked.Bytes,
		Damage:  []string{},
		Backups: []api.VerifiedBackup{},
	}

	// If the finding names no backup, the job only writes the format and the catalog again.
	forJob := finding{damagedByID: map[string]bool{}}
	for _, damage := range checked.Damage {
		result.Damage = append(result.Damage, repository.DescribeDamage(damage))
		forJob.err = damage
	}

	for i, backup := range checked.Backups {
		list, hasLosses := losses[backup.ID]
		list.Complete = !hasLosses
		if backup.Damaged != hasLosses {
			backup.Damaged = hasLosses
			forJob.damagedByID[backup.ID] = hasLosses
		}
		result.Backups = append(result.Backups, api.VerifiedBackup{
			Backup:       describe(backup.Backup),
			BackupLosses: list,
			Exports:      backup.Exports,
			ReadNames:    backup.Names,
			ReadBytes:    backup.DataBytes,
		})

		// Only the newest backup matters to the job, because the next one would build on it.
		isNewest := i == len(checked.Backups)-1
		if isNewest && backup.Err != nil {
			forJob.backup = backup.Backup
			forJob.err = backup.Err
		}
	}

	if forJob.err != nil || len(forJob.damagedByID) > 0 {
		found(forJob)
	}
	return result, nil
}

// List returns the backups of a job, oldest first.
func (js *Jobs) List(
	ctx context.Context, options api.BackupListOptions, _ func(string),
) (list []api.Backup, err error) {
	source := &api.BackupSource{Job: options.Job}
	err = js.read(ctx, source, func(ctx context.Context, repo *repository.Repository, _ func(finding)) (err error) {
		list, err = List(ctx, repo)
		return err
	})
	if errors.Is(err, repository.ErrNone) {
		return []api.Backup{}, nil // the job has yet to create its repository
	}
	return list, err
}

// Verify reads a whole repository, or only one backup.
func (js *Jobs) Verify(
	ctx context.Context, from api.BackupSource, say func(string),
) (result api.Verification, err error) {
	err = js.read(ctx, &from, func(ctx context.Context, repo *repository.Repository, found func(finding)) (err error) {
		release, err := repository.Reserve(ctx, memory.Verification)
		if err != nil {
			return err
		}
		defer release()

		result, err = verify(ctx, repo, from.Backup, say, found)
		return err
	})
	return result, err
}
