package repository

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"holdfast/internal/volume/snapdiff"
)

// Verification is the result of Repository.Verify.
type Verification struct {
	// Objects and Bytes count the catalogs, manifests and packs that were read.
	Objects, Bytes uint64
	// Damage describes each damaged object, whether or not a backup has lost anything by it.
	Damage  []error
	Backups []VerifiedBackup // oldest first
}

// VerifiedBackup is the part of a Verification for one backup.
type VerifiedBackup struct {
	Backup
	Exports []string
	// Names and DataBytes count what a restore would create.
	Names, DataBytes uint64
	// Err is the first damage in an object of the backup, or nil.
	Err error
}

// verifier reads each object once, however many backups share it.
type verifier struct {
	Verification
	repo         *Repository
	intactSizes  map[string]int
	objectErrors map[string]error
	progress     func(b *Backup, bytes uint64)
	onLoss       func(b *Backup, l Loss)
}

// Verify checks the format, the catalog, and all objects and the structure of the named backup, or
// of all backups if the name is empty. It calls progress after each object of a backup, with the
// total bytes read so far, and lost for each part that a restore would lose. Damage is part of the
// result; an error means that the check is incomplete.
func (r *Repository) Verify(
	ctx context.Context, name string, progress func(b *Backup, bytes uint64), lost func(b *Backup, l Loss),
) (Verification, error) {
	v := verifier{
		repo:         r,
		intactSizes:  map[string]int{},
		objectErrors: map[string]error{},
		progress:     progress,
		onLoss:       lost,
	}
	err := v.run(ctx, name)
	if err == nil && len(v.Damage) > 0 {
		err = r.checkKeyFits(ctx)
	}
	return v.Verification, err
}

// run implements Repository.Verify.
func (v *verifier) run(ctx context.Context, name string) error {
	for _, object := range v.repo.badFormats {
		v.Damage = append(v.Damage, damaged("%s in %s is missing or fails its check", object, v.repo.bucket))
	}

	// Damage to the catalog is no reason to stop: checkCatalog adds it to the result.
	backups, err := v.repo.Backups(ctx)
	catalogDamaged := errors.Is(err, ErrDamaged)
	if err != nil && !catalogDamaged {
		return err
	}
	if len(backups) == 0 && !catalogDamaged {
		return fmt.Errorf("%s holds %w", v.repo.bucket, ErrNone)
	}
	if name != "" {
		backups = slices.DeleteFunc(backups, func(backup Backup) bool { return backup.Name != name })
		if len(backups) == 0 && !catalogDamaged {
			return v.repo.errNoBackup(name)
		}
	}

	if err := v.checkCatalog(ctx); err != nil {
		return err
	}
	for i := range backups {
		if err := v.checkBackup(ctx, &backups[i]); err != nil {
			return err
		}
	}

	if len(v.Backups) == 0 && len(v.Damage) == 0 {
		// The backup has expired meanwhile.
		return v.repo.errNoBackup(name)
	}
	return nil
}

// checkObject checks all frames of an object, and returns its size.
func (r *Repository) checkObject(ctx context.Context, name string) (int, error) {
	object, err := r.get(ctx, name, 0, wholeObject)
	if err != nil {
		return len(object), err
	}

	// Every object has at least one frame, so an empty one fails as truncated.
	off := 0
	for {
		if _, err := r.openFrame(object[off:], name, off); err != nil {
			return len(object), err
		}
		off += frameBytes(object[off:])
		if off >= len(object) {
			return len(object), nil
		}
	}
}

// checkOnce checks an object, or returns the result of an earlier check.
func (v *verifier) checkOnce(ctx context.Context, name string) error {
	if v.intactSizes[name] > 0 || v.objectErrors[name] != nil {
		return v.objectErrors[name]
	}

	size, err := v.repo.checkObject(ctx, name)
	v.Objects++
	v.Bytes += uint64(size)
	if err == nil {
		v.intactSizes[name] = size
	}
	v.objectErrors[name] = err
	return err
}

// checkCatalog checks both copies of the last catalog, which a writer may be replacing.
func (v *verifier) checkCatalog(ctx context.Context) error {
	before, err := v.repo.catalogs(ctx)
	if err != nil || len(before) == 0 {
		v.Damage = append(v.Damage, damaged("%s has no catalog", v.repo.bucket))
		return err
	}

	var found []error
	last := before[len(before)-1]
	for _, suffix := range []string{firstSuffix, spareSuffix} {
		err := v.checkOnce(ctx, last+suffix)
		if err == nil {
			continue
		}
		if !errors.Is(err, ErrDamaged) {
			return err
		}

		// A writer deletes the previous catalog only after it has written both copies.
		writerFinished := len(before) == 1
		mustExist := suffix == firstSuffix || writerFinished
		if mustExist {
			found = append(found, err)
		}
	}

	// If a writer has replaced the catalog meanwhile, a missing copy is no damage.
	after, err := v.repo.catalogs(ctx)
	if slices.Equal(before, after) {
		v.Damage = append(v.Damage, found...)
	}
	return err
}

// checkBackup checks the objects and the structure of a backup, and adds it to the result.
func (v *verifier) checkBackup(ctx context.Context, backup *Backup) error {
	// firstLoss is the first damage that a restore would meet, and failure the first other error.
	var firstLoss, failure error
	lose := func(loss Loss) {
		if errors.Is(loss.Err, ErrDamaged) {
			if firstLoss == nil {
				firstLoss = loss.Err
			}
			v.onLoss(backup, loss)
		} else if failure == nil {
			failure = loss.Err
		}
	}

	contents, err := v.repo.readManifest(ctx, backup.Manifest)
	if err != nil {
		lose(Loss{Kind: LostFile, Path: "/", Err: err})
	}
	needs := v.repo.newMarker()
	damage, err := v.checkObjects(ctx, backup, &contents, needs)
	if err != nil {
		return err
	}

	reader := &Reader{Backup: *backup, trees: contents.Exports, frames: needs.frames, intactSizes: v.intactSizes}
	result := VerifiedBackup{Backup: *backup, Exports: reader.Exports()}
	for _, export := range result.Exports {
		result.walkExport(ctx, reader, export, lose)
	}
	if len(damage) == 0 && firstLoss != nil {
		// All objects pass their checks, but a restore would still lose something.
		damage = append(damage, firstLoss)
	}

	if len(damage) > 0 && failure == nil {
		current, err := v.repo.Backups(ctx)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(current, hasID(backup.ID)) {
			// Its objects are gone because it has expired.
			return nil
		}
		result.Err = damage[0]
	}

	// Backups share objects, so an earlier one may have met the same damage.
	for _, err := range damage {
		if !slices.Contains(v.Damage, err) {
			v.Damage = append(v.Damage, err)
		}
	}
	v.Backups = append(v.Backups, result)
	return failure
}

// checkObjects marks and checks all objects of a backup, and returns the damage in them.
func (v *verifier) checkObjects(
	ctx context.Context, backup *Backup, contents *manifest, needs *marker,
) ([]error, error) {
	// The manifests of early builds have neither a description of the backup nor a spare copy.
	hasSpare := contents.Backup.ID != ""
	needs.add(backup.Manifest, hasSpare)

	// The exports are marked one by one, so that damage in one does not hide the others' objects.
	var damage []error
	for i := range contents.Exports {
		err := needs.mark(ctx, contents.Exports[i:i+1])
		if errors.Is(err, ErrDamaged) {
			damage = append(damage, err)
		} else if err != nil {
			return nil, err
		}
	}

	for name := range needs.each {
		err := v.checkOnce(ctx, name)
		if errors.Is(err, ErrDamaged) {
			damage = append(damage, err)
		} else if err != nil {
			return nil, err
		}
		v.progress(backup, v.Bytes)
	}
	return damage, nil
}

// walkExport reads an export as a restore would, and counts what that would create. It passes all
// errors to lose.
func (b *VerifiedBackup) walkExport(ctx context.Context, reader *Reader, export string, lose func(Loss)) {
	checkBatch := func(changes []snapdiff.Change, _ Position) error {
		for i := range changes {
			b.DataBytes += changes[i].Len
			if changes[i].Kind == snapdiff.ChangeLink {
				b.Names++
			}
		}

		// A batch that does not pass the decoder's checks could not be restored.
		batch := &snapdiff.Batch{Changes: changes}
		if _, err := snapdiff.DecodeBatch(batch.Encode()); err != nil {
			lose(Loss{Kind: LostEntries, Path: export, Err: damaged("%v", err)})
		}
		return context.Cause(ctx)
	}

	if err := reader.Changes(ctx, Selection{Export: export, OnLoss: lose}, checkBatch); err != nil {
		lose(Loss{Kind: LostFile, Path: export, Err: err})
	}
}
