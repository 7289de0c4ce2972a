package repository

import (
	"context"
	"errors"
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
	m := s.r.newMarker()
	var done map[string]bool
	var due []*Backup
	for _, locked := range []bool{true, false} {
		done = maps.Clone(m.objects)
		for i := range s.catalog.Backups {
			b := &s.catalog.Backups[i]
			if b.LockedUntil.Before(until) == locked {
				continue
			}
			if err := m.markBackup(ctx, *b); err != nil && !errors.Is(err, ErrDamaged) {
				return err
			}
			m.add(b.Manifest, true)
			if !locked {
				due = append(due, b)
			}
		}
	}
	lockAll := func() error {
		g, ctx := errgroup.WithContext(ctx)
		g.SetLimit(lockRequests)
		for name := range m.objects {
			if !done[name] && ctx.Err() == nil {
				g.Go(func() error {
					if err := lock(ctx, name, until); !isLost(err) { // Prune and Verify report damage
						return err
					}
					return nil
				})
			}
		}
		return g.Wait()
	}
	if len(due) > 0 {
		if err := errors.Join(lockAll(), context.Cause(ctx)); err != nil {
			return err
		}
		for _, b := range due {
			b.LockedUntil = until
		}
		if err := s.commit(ctx); err != nil {
			return err
		}
	}
	// Any commit replaces the catalog, and a take-over or a repair replaces the format.
	catalogs, err := s.r.catalogs(ctx)
	if err != nil {
		return err
	}
	m.objects = map[string]bool{}
	m.add(formatObject, true)
	for _, name := range catalogs {
		m.objects[name+"-a"], m.objects[name+spareSuffix] = true, true
	}
	return errors.Join(lockAll(), context.Cause(ctx))
}
