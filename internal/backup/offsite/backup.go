package offsite

import (
	"cmp"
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

type backupJob struct {
	*job
	spec config.Backup
	// known is set while job.newest agrees with the repository and nothing is left to do there.
	known bool
	// damage is the repository's Session.Damage.
	damage error
	// lockedUntil is the newest backup's LockedUntil. job.mu guards it.
	lockedUntil time.Time
	// found is damage that a reader has found, and that the repository does not record yet.
	found atomic.Pointer[finding]
}

type finding struct {
	backup repository.Backup
	err    error
	// verified holds the changes to Backup.Damaged, by ID.
	verified map[string]bool
}

// Locate returns a repository's bucket and key. secret returns the content of a file, or nil for an
// empty name.
func Locate(r *config.Repository, secret func(name string) ([]byte, error)) (b bucket.Bucket, key []byte, err error) {
	if key, err = secret(r.KeyFile); err != nil || !r.IsS3() {
		return bucket.Dir(r.Location), key, err
	}
	credentials, err := secret(r.CredentialsFile)
	if err == nil {
		b, err = bucket.S3(bucket.S3Config{URL: r.Location, Endpoint: r.Endpoint, Region: r.Region, Credentials: credentials})
	}
	return b, key, err
}

// locate is Locate for a writer on this node. See Config.Admit.
func (h *Host) locate(r *config.Repository, admit func(dir string, bytes int) error) (bucket.Bucket, []byte, error) {
	if r.AsOf != "" {
		return nil, nil, conflict("a backup cannot be written to the past: omit --as-of")
	}
	place, key, err := Locate(r, h.secret)
	if dir, ok := place.(bucket.Dir); ok && admit != nil {
		place = admittedDir{dir, admit}
	}
	return place, key, err
}

// admittedDir is a directory that may be on the volume's own disk.
type admittedDir struct {
	bucket.Dir
	admit func(dir string, bytes int) error
}

// Put implements bucket.Bucket. Small objects always pass, because pruning writes them.
func (d admittedDir) Put(ctx context.Context, name string, data []byte) error {
	if len(data) > 64<<10 {
		if err := d.admit(string(d.Dir), len(data)); err != nil {
			return err
		}
	}
	return d.Dir.Put(ctx, name, data)
}

// untilDue returns the time until the next backup is due, given the time of the newest one.
func untilDue(spec *config.Backup, newest, now time.Time) time.Duration {
	every := spec.Interval()
	slot := now.Add(-spec.Offset()).Truncate(every).Add(spec.Offset())
	// A backup from the far future means that a clock was wrong, and must not hold up the next
	// ones.
	if newest.Before(slot) || newest.After(now.Add(every)) {
		return 0
	}
	return slot.Add(every).Sub(now)
}

func (b *backupJob) step(ctx context.Context) (time.Duration, error) {
	if pause := untilDue(&b.spec, b.state(0).Newest, time.Now()); b.known && b.found.Load() == nil && pause > 0 {
		return pause, b.damage
	}
	_, err := b.run(ctx, nil)
	return 0, err
}

// run finishes an interrupted backup, makes a new one if it is due or requested, and deletes the
// expired ones. It returns the newest.
func (b *backupJob) run(ctx context.Context, q *api.BackupRequest) (newest repository.Backup, err error) {
	retry := !b.known // the last attempt has failed, or was another leader's
	b.known = false
	own, err := b.snapshots()
	if err != nil {
		return newest, err
	}
	place, key, err := b.Host.locate(&b.spec.Repository, b.Admit)
	if err != nil {
		return newest, err
	}
	b.say("opening " + place.String())
	full := q != nil && q.Full
	// An empty location may be a bare mount point, so it stays empty.
	if lost := b.checkHistory(own, new(repository.Session)); lost != nil && !full {
		if _, err := repository.Open(ctx, place, key); errors.Is(err, repository.ErrNone) {
			return newest, lost
		}
	}
	repo, err := repository.OpenAs(ctx, place, key, b.owner())
	if err != nil {
		return newest, adviseTakeOver(err, b.Spec().Name, b.spec.Name, b.spec.Repository.Location)
	}
	s, err := repo.Claim(ctx)
	if err != nil {
		return newest, err
	}
	if lost := b.checkHistory(own, s); lost != nil && !full {
		return newest, lost
	} else if lost != nil {
		b.Note(fmt.Sprintf("backup job %s starts again with a full backup, because %s has lost backups", b.spec.Name, place))
	}
	if f := b.found.Load(); f != nil {
		s.NoteVerified(f.verified)
		if err := s.MarkDamaged(ctx, f.backup, f.err); err != nil {
			return newest, errors.Join(f.err, err)
		}
		b.found.CompareAndSwap(f, nil)
	}
	newest = b.noteNewest(s)
	if _, unfinished := s.Pending(); retry && (q != nil || unfinished != nil || untilDue(&b.spec, newest.Time, time.Now()) == 0) {
		// The repository may be full. If nothing can be deleted, a backup is still worth trying.
		b.say("deleting what failed attempts have left")
		if err := s.MakeRoom(ctx, b.retained(s.Backups())); err != nil {
			b.warn("failed to free space in a repository", err)
			if s, err = repo.Claim(ctx); err != nil {
				return newest, err
			}
		}
	}
	if pending, paths := s.Pending(); !full && pending.ID != "" {
		// Exports that were removed meanwhile are left out, but not those whose snapshot was
		// deleted.
		paths = b.remaining(own, paths, pending.ID)
		if len(paths) > 0 && !slices.ContainsFunc(paths, func(p string) bool { return findSnapshot(own[p], pending.ID) == nil }) {
			switch made, err := b.save(ctx, s, pending, paths, newest.ID); {
			case err == nil:
				newest = made
			case !isUnreadable(err) || (q == nil && untilDue(&b.spec, pending.Time, time.Now()) > 0):
				return newest, err
			}
		}
	}
	if q != nil || untilDue(&b.spec, newest.Time, time.Now()) == 0 {
		if newest, err = b.saveNew(ctx, s, newest.ID, full); err != nil {
			return newest, err
		}
	} else if _, unfinished := s.Pending(); unfinished == nil && !s.NeedsPruning() {
		return newest, b.settle(ctx, s, place, b.keepOnly(ctx, newest.ID))
	}
	b.say("deleting expired backups")
	if err = b.keepOnly(ctx, newest.ID); err == nil {
		err = s.Prune(ctx, b.retained(s.Backups()))
	}
	return newest, b.settle(ctx, s, place, err)
}

// lock extends the locks of the backups, if the job has any.
func (b *backupJob) lock(ctx context.Context, s *repository.Session, place bucket.Bucket) error {
	if b.spec.Lock == 0 {
		return nil
	}
	b.say("locking the backups")
	lock, err := bucket.Locker(ctx, place)
	if err == nil {
		err = s.Lock(ctx, b.spec.LockUntil(b.noteNewest(s).Time), lock)
	}
	if err == nil {
		b.noteNewest(s)
	}
	return err
}

// settle ends a run that has left only the locks to do unless err is set, and returns its outcome.
func (b *backupJob) settle(ctx context.Context, s *repository.Session, place bucket.Bucket, err error) error {
	if err == nil {
		err = b.lock(ctx, s, place)
	}
	b.known, b.damage = err == nil, s.Damage()
	if b.damage != nil {
		b.damage = fmt.Errorf("%w; the next backup will be a full one, and none expires until then", b.damage)
	}
	return cmp.Or(err, b.damage)
}

func (b *backupJob) owner() repository.Owner {
	return ownerOf(b.ID, b.Cluster, b.Spec().Name, b.spec.Name)
}

// isUnreadable reports whether a snapshot has a block of which no copy is intact. Resuming its
// transfer may never succeed, but a new snapshot does once the file has been restored or deleted.
func isUnreadable(err error) bool {
	_, ok := errors.AsType[*filedata.BlockError](err)
	return ok
}

func adviseFull(err error) error {
	if errors.Is(err, repository.ErrDamaged) {
		return fmt.Errorf("%w; `holdfast backup run --full` makes a backup that does not depend on it", err)
	}
	return err
}

func (b *backupJob) noteNewest(s *repository.Session) (newest repository.Backup) {
	if all := s.Backups(); len(all) > 0 {
		newest = all[len(all)-1]
	}
	b.update(func() { b.newest, b.lockedUntil = newest.Time, newest.LockedUntil })
	return newest
}

// snapshots returns the job's snapshots for each export that it covers.
func (b *backupJob) snapshots() (map[string][]dataset.Snapshot, error) {
	all, err := b.Volume.Datasets()
	if err != nil {
		return nil, err
	}
	own := map[string][]dataset.Snapshot{}
	for _, d := range all {
		// An export that is being restored or cloned would hold up the others for hours.
		incoming := d.Mirror || (d.Transfer != nil && d.Transfer.Kind != schema.TransferRollback)
		covered := slices.Contains(b.spec.Exports, d.Path) || (len(b.spec.Exports) == 0 && d.Exported && !incoming)
		// Clients see the files of a former export as part of the enclosing one, but its snapshots
		// do not.
		if !d.Exported && d.Problem != "" && !incoming {
			covered = slices.ContainsFunc(slices.Collect(maps.Keys(own)), func(outer string) bool { return exportfs.IsBelow(d.Path, outer) })
		}
		if covered {
			if own[d.Path], err = b.owned(d.Path, backupOwner+b.spec.Name); errors.Is(err, cause.NotFound) {
				delete(own, d.Path)
			} else if err != nil {
				return nil, err
			}
			b.triedSince(own[d.Path])
		}
	}
	if len(own) == 0 || slices.ContainsFunc(b.spec.Exports, func(p string) bool { _, ok := own[p]; return !ok }) {
		return nil, conflict("the volume has no export that is not a mirror, or lacks one that the job names")
	}
	return own, nil
}

// keepOnly deletes the job's other snapshots.
func (b *backupJob) keepOnly(ctx context.Context, id string) error {
	all, err := b.Volume.Datasets()
	for i := 0; i < len(all) && err == nil; i++ {
		if all[i].Snapshots > 0 {
			err = b.dropSnapshots(ctx, all[i].Path, func(s *dataset.Snapshot) bool { return s.Owner == backupOwner+b.spec.Name && s.ID != id })
		}
	}
	return err
}

// newBackup returns a backup that is named after the current second, once that name is free.
func newBackup(ctx context.Context, s *repository.Session) repository.Backup {
	now := time.Now().UTC()
	for slices.ContainsFunc(s.Backups(), func(b repository.Backup) bool { return b.Name == timeText(now) }) && ctx.Err() == nil {
		wait.Pause(ctx, time.Until(now.Truncate(time.Second).Add(time.Second)))
		now = time.Now().UTC()
	}
	return repository.Backup{ID: rand.Text(), Name: timeText(now), Time: now}
}

// sourceOf describes a volume after its snapshots have been taken. spec may be nil.
func sourceOf(identity func() (volume.Identity, error), spec *config.VolumeSpec) (s *repository.Source, err error) {
	s = new(repository.Source)
	if s.Identity, err = identity(); err == nil && spec != nil {
		public := *spec
		public.Address.With = nil // an agent's parameters may be passwords
		s.Settings, err = json.Marshal(&public)
	}
	return s, err
}

// saveNew takes snapshots and saves them. base is the ID of the newest backup.
func (b *backupJob) saveNew(ctx context.Context, s *repository.Session, base string, full bool) (next repository.Backup, err error) {
	if err := b.keepOnly(ctx, base); err != nil {
		return next, err
	}
	next = newBackup(ctx, s)
	next.ID += b.idSuffix()
	own, err := b.snapshots()
	if err != nil {
		return next, err
	}
	paths := slices.Sorted(maps.Keys(own))
	if err := s.Begin(ctx, next.ID); err != nil {
		return next, err
	}
	b.say("taking snapshots")
	spec := schema.SnapshotSpec{Name: "backup-" + b.spec.Name + "-" + next.Name, ID: next.ID, Owner: backupOwner + b.spec.Name}
	if err := b.withRemaining(paths, next.ID, func(paths []string) error {
		return b.command(ctx, dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{Paths: paths, SnapshotSpec: spec}})
	}); err != nil {
		return next, fmt.Errorf("take a snapshot: %w", err)
	}
	if next.Omitted, err = b.omitted(paths); err != nil {
		return next, err
	}
	if full {
		base = ""
	}
	return b.save(ctx, s, next, paths, base)
}

// omitted returns Backup.Omitted for the snapshots that were just taken of paths, which is sorted.
// It fails if a new export has taken files from one of them before its snapshot.
func (b *backupJob) omitted(paths []string) (omitted []string, _ error) {
	own, err := b.snapshots()
	all, listErr := b.Volume.Datasets()
	for _, d := range all {
		if _, saved := slices.BinarySearch(paths, d.Path); saved || strings.HasPrefix(d.Path, scratchPrefix) {
			continue
		}
		nested := slices.ContainsFunc(paths, func(outer string) bool { return exportfs.IsBelow(d.Path, outer) })
		if _, covered := own[d.Path]; covered && nested && (d.Counting || d.Usage.Files > 1) {
			return nil, conflict("export %s was added while the snapshots were taken: the job will try again", d.Path)
		} else if nested || (d.Exported && len(b.spec.Exports) == 0) {
			omitted = append(omitted, d.Path)
		}
	}
	return omitted, cmp.Or(err, listErr)
}

// remaining returns the paths of a backup that are still keys of own. It returns none if another
// one has become part of such an export, whose snapshot lacks its files.
func (b *backupJob) remaining(own map[string][]dataset.Snapshot, paths []string, id string) (kept []string) {
	var removed []string
	for _, p := range paths {
		if _, ok := own[p]; ok {
			kept = append(kept, p)
		} else {
			removed = append(removed, p)
		}
	}
	for _, p := range removed {
		b.log.Info("an export was removed during the backup", "export", p)
		for _, outer := range kept {
			if !exportfs.IsBelow(p, outer) {
				continue
			}
			// Once it is merged, clients can rename it, so a vacant path proves nothing.
			if s := findSnapshot(own[outer], id); s != nil && s.LacksMerged {
				return nil
			}
			if err := b.Volume.CheckVacant(p); err != nil && !errors.Is(err, cause.NotFound) {
				return nil
			}
		}
	}
	return kept
}

// withRemaining calls f, and calls it again with fewer paths whenever it fails because exports have
// been deleted. With a provisioner, that is routine.
func (b *backupJob) withRemaining(paths []string, id string, f func(paths []string) error) error {
	for {
		err := f(paths)
		if !errors.Is(err, cause.NotFound) {
			return err
		}
		own, listErr := b.snapshots()
		remaining := b.remaining(own, paths, id)
		if len(remaining) == 0 || len(remaining) == len(paths) {
			return errors.Join(err, listErr)
		}
		paths = remaining
	}
}

// save saves existing snapshots.
func (b *backupJob) save(ctx context.Context, s *repository.Session, next repository.Backup, paths []string, base string) (made repository.Backup, err error) {
	b.say("waiting for the backups of other volumes")
	select {
	case b.Host.slots <- struct{}{}:
		defer func() { <-b.Host.slots }()
	case <-ctx.Done():
		return next, context.Cause(ctx)
	}
	source, err := sourceOf(b.Volume.Identity, b.Spec())
	if err != nil {
		return next, err
	}
	var sent tally
	begin := time.Now()
	err = b.withRemaining(paths, next.ID, func(paths []string) error {
		exports, err := b.sources(ctx, paths, base, next.ID, &sent)
		if err == nil {
			made, err = s.Save(ctx, next, source, exports)
		}
		return err
	})
	if all := s.Backups(); errors.Is(err, repository.ErrDamaged) && len(all) > 0 {
		b.found.Store(&finding{backup: all[len(all)-1], err: err}) // so that the next attempt is a full backup
	}
	if err != nil {
		return next, adviseFull(err)
	}
	b.log.Info("backup complete", "name", next.Name, "changes", sent.String(), "added", humanize.IBytes(made.AddedBytes), "took", time.Since(begin))
	return b.noteNewest(s), nil
}

// sources returns the exports from which the snapshots with the given ID are sent.
func (b *backupJob) sources(ctx context.Context, paths []string, base, id string, sent *tally) (exports []repository.Export, _ error) {
	for _, path := range paths {
		own, err := b.owned(path, backupOwner+b.spec.Name)
		if err != nil {
			return nil, err
		}
		target := findSnapshot(own, id)
		if target == nil {
			return nil, conflict("the backup's snapshot of %s was deleted", path)
		}
		exports = append(exports, repository.Export{
			Path: path, Usage: target.Usage, HasBase: findSnapshot(own, base) != nil,
			Send: func(base string, cursor []byte, yield func([]snapdiff.Change, []byte) error) error {
				return b.Volume.Send(ctx, snapdiff.SendOptions{Path: path, Base: base, Target: id, Cursor: cursor}, func(changes []snapdiff.Change, cursor []byte) error {
					b.count("saving "+path, sent, changes)
					return yield(changes, cursor)
				})
			},
		})
	}
	return exports, nil
}

// retained returns the filter for Session.Prune.
func (b *backupJob) retained(all []repository.Backup) func(repository.Backup) bool {
	keep := retain(all, b.spec.Retention())
	b.Jobs.mu.Lock()
	defer b.Jobs.mu.Unlock()
	beingRead := b.reading[b.spec.Repository.Location] > 0
	return func(b repository.Backup) bool { return beingRead || keep[b.ID] }
}

// retain returns the IDs of the backups to keep. It counts backups rather than measuring their age,
// so that neither a wrong clock nor a long outage makes them expire.
func retain(all []repository.Backup, r config.Retention) map[string]bool {
	keep := map[string]bool{}
	for _, rule := range []struct {
		count  uint16
		period func(b repository.Backup) string
	}{
		{r.Last, func(b repository.Backup) string { return b.ID }},
		{r.Daily, func(b repository.Backup) string { return b.Time.UTC().Format(time.DateOnly) }},
		{r.Weekly, func(b repository.Backup) string { return fmt.Sprint(b.Time.UTC().ISOWeek()) }},
		{r.Monthly, func(b repository.Backup) string { return b.Time.UTC().Format("2006-01") }},
	} {
		seen := map[string]bool{}
		for _, b := range slices.Backward(all) {
			if period := rule.period(b); !seen[period] && len(seen) < int(rule.count) {
				seen[period], keep[b.ID] = true, true
			}
		}
	}
	return keep
}

// findBackup returns a job. The name may be empty if there is only one.
func (js *Jobs) findBackup(ctx context.Context, name string) (*backupJob, error) {
	return await(ctx, js, func() (*backupJob, error) {
		names := slices.Sorted(maps.Keys(js.backups))
		switch {
		case name == "" && len(names) == 1:
			return js.backups[names[0]], nil
		case name == "" && len(names) == 0:
			return nil, api.Errorf(http.StatusNotFound, "volume %s has no backup job: add one with `holdfast backup set`", js.Spec().Name)
		case name == "":
			return nil, api.Errorf(http.StatusBadRequest, "specify one of the backup jobs %s", api.List(names))
		case js.backups[name] == nil:
			return nil, api.NotFound("backup job", name, names)
		}
		return js.backups[name], nil
	})
}

// Backup makes a backup now.
func (js *Jobs) Backup(ctx context.Context, q api.BackupRequest, say func(string)) (api.Backup, error) {
	b, err := js.findBackup(ctx, q.Job)
	if err != nil {
		return api.Backup{}, err
	}
	var made repository.Backup
	if err := b.request(ctx, say, func(ctx context.Context) (err error) {
		made, err = b.run(ctx, &q)
		return b.report(err)
	}); err != nil {
		return api.Backup{}, err
	}
	return describe(made), nil
}

func describe(b repository.Backup) api.Backup {
	return api.Backup{Name: b.Name, Time: b.Time, Files: b.Files, Bytes: b.Bytes, AddedBytes: b.AddedBytes, Omitted: b.Omitted, Damaged: b.Damaged, AsIs: b.AsIs, LockedUntil: b.LockedUntil}
}

// read calls f with an open repository, whose backups this node does not delete meanwhile. f passes
// damage to found, with the backup that it affects if there is one, so that the job learns of it.
func (js *Jobs) read(ctx context.Context, from *api.BackupSource, f func(ctx context.Context, r *repository.Repository, found func(finding)) error) (err error) {
	where := from.Repository
	var job *backupJob
	var expected time.Time
	if where == (config.Repository{}) {
		if job, err = js.findBackup(ctx, from.Job); err != nil {
			return err
		}
		where, expected = job.spec.Repository, job.state(0).Newest
	} else if err := where.Validate(); err != nil {
		return api.Errorf(http.StatusBadRequest, "%v", err)
	}
	count := func(n int) {
		js.mu.Lock()
		defer js.mu.Unlock()
		js.reading[where.Location] += n
		if js.reading[where.Location] == 0 {
			delete(js.reading, where.Location)
		}
	}
	count(1)
	defer count(-1)
	return within(ctx, js.ctx, func(ctx context.Context) error {
		r, err := Open(ctx, &where, js.Host.secret)
		if job != nil {
			err = job.checkOpened(ctx, r, err, expected)
		}
		switch {
		case err != nil:
			return err
		case job != nil && r.CheckOwner(job.owner()) != nil:
			return conflict("%v: check the location, or specify it with --repository to read that job's backups", r.CheckOwner(job.owner()))
		}
		return f(ctx, r, func(what finding) {
			js.mu.Lock()
			defer js.mu.Unlock()
			for _, job := range js.backups {
				if job.spec.Repository.Location == where.Location && where.AsOf == "" && r.CheckOwner(job.owner()) == nil {
					job.found.Store(&what)
					job.wakeUp()
				}
			}
		})
	})
}

// Open opens a repository for reading. See Locate.
func Open(ctx context.Context, where *config.Repository, secret func(name string) ([]byte, error)) (*repository.Repository, error) {
	b, key, err := Locate(where, secret)
	if at, parseErr := time.Parse(time.RFC3339, where.AsOf); err == nil && parseErr == nil {
		b, err = bucket.AsOf(ctx, b, at)
	}
	if err != nil {
		return nil, err
	}
	return repository.Open(ctx, b, key)
}

// List returns the backups in a repository, oldest first.
func List(ctx context.Context, r *repository.Repository) ([]api.Backup, error) {
	all, err := r.Backups(ctx)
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

// addLoss adds a loss to a list, or only counts it if there is no room.
func addLoss(to *api.BackupLosses, l repository.Loss, room *int) {
	if n := len(to.Lost) - 1; n >= 0 && l.Kind == repository.LostData && to.Lost[n].Path == l.Path && to.Lost[n].Offset+to.Lost[n].Bytes == l.Off {
		to.Lost[n].Bytes += l.Len
		return
	}

	*room -= 1 + abridge.Size(l.Path)/lossPathBytes
	if *room >= 0 {
		to.Lost = append(to.Lost, api.BackupLoss{Path: l.Path, Kind: string(l.Kind), Offset: l.Off, Bytes: l.Len})
	} else {
		to.Unlisted++
	}
}

// Verify reads a whole repository, or only the named backup.
func Verify(ctx context.Context, r *repository.Repository, name string, say func(string)) (api.Verification, error) {
	return verify(ctx, r, name, say, func(finding) {})
}

func verify(ctx context.Context, r *repository.Repository, name string, say func(string), found func(finding)) (api.Verification, error) {
	losses := map[string]api.BackupLosses{}
	room := maxLosses
	all, err := r.Verify(ctx, name, func(b *repository.Backup, bytes uint64) {
		say(fmt.Sprintf("verifying backup %s: %s read so far", b.Name, humanize.IBytes(bytes)))
	}, func(b *repository.Backup, l repository.Loss) {
		list := losses[b.ID]
		addLoss(&list, l, &room)
		losses[b.ID] = list
	})
	if err != nil {
		return api.Verification{}, err
	}
	v := api.Verification{Intact: len(all.Damage) == 0, Objects: all.Objects, Bytes: all.Bytes, Damage: []string{}, Backups: []api.VerifiedBackup{}}
	last := finding{verified: map[string]bool{}} // without a backup, the job only writes the format and the catalog again
	for _, last.err = range all.Damage {
		v.Damage = append(v.Damage, repository.DescribeDamage(last.err))
	}
	for i, b := range all.Backups {
		list, lost := losses[b.ID]
		list.Complete = !lost
		if b.Damaged != lost {
			b.Damaged = lost
			last.verified[b.ID] = lost
		}
		v.Backups = append(v.Backups, api.VerifiedBackup{Backup: describe(b.Backup), BackupLosses: list, Exports: b.Exports, ReadNames: b.Names, ReadBytes: b.DataBytes})
		if b.Err != nil && i == len(all.Backups)-1 {
			last.backup = b.Backup
			last.err = b.Err
		}
	}
	if last.err != nil || len(last.verified) > 0 {
		found(last)
	}
	return v, nil
}

// List returns the backups of a job, oldest first.
func (js *Jobs) List(ctx context.Context, o api.BackupListOptions, _ func(string)) (list []api.Backup, err error) {
	err = js.read(ctx, &api.BackupSource{Job: o.Job}, func(ctx context.Context, r *repository.Repository, _ func(finding)) (err error) {
		list, err = List(ctx, r)
		return err
	})
	if errors.Is(err, repository.ErrNone) {
		return []api.Backup{}, nil
	}
	return list, err
}

// Verify reads a whole repository, or only one backup.
func (js *Jobs) Verify(ctx context.Context, q api.BackupSource, say func(string)) (v api.Verification, err error) {
	err = js.read(ctx, &q, func(ctx context.Context, r *repository.Repository, found func(finding)) (err error) {
		v, err = verify(ctx, r, q.Backup, say, found)
		return err
	})
	return v, err
}
