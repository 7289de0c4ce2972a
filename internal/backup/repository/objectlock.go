package repository

import (
	"context"
	"errors"
	"iter"
	"maps"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/internal/backup/bucket"
)

// lockRequests is how many objects are locked at once.
const lockRequests = 16

// Lock locks everything that the complete backups need until a time. A bucket's own retention
// counts from an object's creation, but backups share packs of any age. The packs of backups that
// are already locked that long cost no requests.
func (s *Session) Lock(ctx context.Context, until time.Time, lock bucket.LockFunc) error {
	needs := s.repo.newMarker()
	// A damaged backup is locked as far as its objects can be found.
	mark := func(backup *Backup) error {
		if err := needs.markBackup(ctx, *backup); err != nil && !errors.Is(err, ErrDamaged) {
			return err
		}
		needs.add(backup.Manifest, true /* spare */)
		return nil
	}

	// The backups that are locked long enough are marked first, to find the objects that need no
	// request.
	var due []*Backup
	for i := range s.catalog.Backups {
		backup := &s.catalog.Backups[i]
		if backup.LockedUntil.Before(until) {
			due = append(due, backup)
			continue
		}
		if err := mark(backup); err != nil {
			return err
		}
	}
	alreadyLocked := &marker{packs: maps.Clone(needs.packs), objects: maps.Clone(needs.objects)}

	for _, backup := range due {
		if err := mark(backup); err != nil {
			return err
		}
	}
	if len(due) > 0 {
		if err := lockAll(ctx, needs.each, alreadyLocked, until, lock); err != nil {
			return err
		}
		for _, backup := range due {
			backup.LockedUntil = until
		}
		if err := s.commit(ctx); err != nil {
			return err
		}
	}

	// Any commit replaces the catalog. A take-over, a new key or a repair replaces the format.
	catalogs, err := s.repo.catalogs(ctx)
	if err != nil {
		return err
	}
	roots := map[string]bool{formatObject: true, formatObject + spareSuffix: true}
	for _, name := range catalogs {
		roots[name+firstSuffix] = true
		roots[name+spareSuffix] = true
	}
	return lockAll(ctx, maps.Keys(roots), alreadyLocked, until, lock)
}

// lockAll locks the objects that are not in except. It ignores lost objects, which Prune and Verify
// report.
func lockAll(
	ctx context.Context, objects iter.Seq[string], except *marker, until time.Time, lock bucket.LockFunc,
) error {
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(lockRequests)
	for name := range objects {
		if except.has(name) || groupCtx.Err() != nil {
			continue
		}
		group.Go(func() error {
			if err := lock(groupCtx, name, until); !isLost(err) {
				return err
			}
			return nil
		})
	}

	// If ctx has ended, objects may have been skipped without any error.
	err := group.Wait()
	return errors.Join(err, context.Cause(ctx))
}
