package repository

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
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
	r        *Repository
	intact   map[string]int // sizes
	bad      map[string]error
	progress func(b *Backup, bytes uint64)
	lost     func(b *Backup, l Loss)
}

// Verify checks the format, the catalog, and all objects and the structure of the named backup, or
// of all backups if the name is empty. It tells lost what a restore would lose. Damage is part of
// the result; an error means that the check is incomplete.
func (r *Repository) Verify(ctx context.Context, name string, progress func(b *Backup, bytes uint64), lost func(b *Backup, l Loss)) (Verification, error) {
	v := verifier{r: r, intact: map[string]int{}, bad: map[string]error{}, progress: progress, lost: lost}
	for _, name := range r.badFormats {
		v.Damage = append(v.Damage, damaged("%s in %s is missing or fails its check", name, r.bucket))
	}
	all, err := r.Backups(ctx)
	if err == nil && len(all) == 0 {
		err = fmt.Errorf("%s holds %w", r.bucket, ErrNone)
	} else if all = slices.DeleteFunc(all, func(b Backup) bool { return name != "" && b.Name != name }); err == nil && len(all) == 0 {
		err = r.errNoBackup(name)
	} else if err == nil || errors.Is(err, ErrDamaged) {
		err = v.catalog(ctx)
	}
	for i := 0; i < len(all) && err == nil; i++ {
		err = v.backup(ctx, &all[i])
	}
	if err == nil && len(v.Backups) == 0 && len(v.Damage) == 0 {
		err = r.errNoBackup(name) // it has expired meanwhile
	}
	return v.Verification, err
}

// checkObject checks all frames of an object, and returns its size.
func (r *Repository) checkObject(ctx context.Context, name string) (int, error) {
	b, err := r.get(ctx, name, 0, 0)
	for off := 0; err == nil && (off == 0 || off < len(b)); {
		if _, err = r.openFrame(b[off:], name, off); err == nil {
			off += frameBytes(b[off:])
		}
	}
	return len(b), err
}

func (v *verifier) object(ctx context.Context, name string) error {
	if v.intact[name] > 0 || v.bad[name] != nil {
		return v.bad[name]
	}
	size, err := v.r.checkObject(ctx, name)
	v.Objects = v.Objects + 1
	v.Bytes = v.Bytes + uint64(size)
	if err == nil {
		v.intact[name] = size
	}
	v.bad[name] = err
	return err
}

// catalog checks both copies of the last catalog, which a writer may be replacing.
func (v *verifier) catalog(ctx context.Context) error {
	before, err := v.r.catalogs(ctx)
	if err != nil || len(before) == 0 {
		v.Damage = append(v.Damage, damaged("%s has no catalog", v.r.bucket))
		return err
	}
	var found []error
	for _, suffix := range []string{"-a", spareSuffix} {
		if err := v.object(ctx, before[len(before)-1]+suffix); err != nil && !errors.Is(err, ErrDamaged) {
			return err
		} else if err != nil && (suffix == "-a" || len(before) == 1) { // else it may be yet to come
			found = append(found, err)
		}
	}
	after, err := v.r.catalogs(ctx)
	if slices.Equal(before, after) {
		v.Damage = append(v.Damage, found...)
	}
	return err
}

func (v *verifier) backup(ctx context.Context, b *Backup) error {
	res, needs := VerifiedBackup{Backup: *b}, v.r.newMarker()
	var found []error
	var failure, structure error
	lose := func(l Loss) {
		if errors.Is(l.Err, ErrDamaged) {
			structure = cmp.Or(structure, l.Err)
			v.lost(b, l)
		} else {
			failure = cmp.Or(failure, l.Err)
		}
	}
	m, err := v.r.readManifest(ctx, b.Manifest)
	lose(Loss{Kind: LostFile, Path: "/", Err: err})
	needs.add(b.Manifest, m.Backup.ID != "")
	for i := range m.Exports {
		if err := needs.mark(ctx, m.Exports[i:i+1]); errors.Is(err, ErrDamaged) {
			found = append(found, err)
		} else if err != nil {
			return err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(needs.objects)) {
		if err := v.object(ctx, name); errors.Is(err, ErrDamaged) {
			found = append(found, err)
		} else if err != nil {
			return err
		}
		v.progress(b, v.Bytes)
	}
	rd := Reader{Backup: *b, trees: m.Exports, f: needs.f, intact: v.intact}
	res.Exports = rd.Exports()
	for _, export := range res.Exports {
		err := rd.Changes(ctx, Selection{Export: export, Lost: lose}, func(changes []snapdiff.Change, _ Position) error {
			for i := range changes {
				res.DataBytes += changes[i].Len
				if changes[i].Kind == snapdiff.ChangeLink {
					res.Names++
				}
			}
			if _, err := snapdiff.DecodeBatch((&snapdiff.Batch{Changes: changes}).Encode()); err != nil {
				lose(Loss{Kind: LostEntries, Path: export, Err: damaged("%v", err)})
			}
			return context.Cause(ctx)
		})
		lose(Loss{Kind: LostFile, Path: export, Err: err})
	}
	if len(found) == 0 && structure != nil {
		found = append(found, structure)
	}
	if len(found) > 0 && failure == nil {
		now, err := v.r.Backups(ctx)
		if err != nil || !slices.ContainsFunc(now, func(o Backup) bool { return o.ID == b.ID }) {
			return err // its objects are gone because it has expired
		}
		res.Err = found[0]
	}
	for _, err := range found {
		if !slices.Contains(v.Damage, err) {
			v.Damage = append(v.Damage, err)
		}
	}
	v.Backups = append(v.Backups, res)
	return failure
}
