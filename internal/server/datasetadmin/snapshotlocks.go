package datasetadmin

import (
	"context"
	"maps"
	"slices"
	"time"

	"holdfast/internal/volume/dataset"
)

const (
	// lockInterval is the shortest time between two looks at all locks.
	lockInterval = 5 * time.Second
	// clockInterval is how often the other nodes are asked for the time although no lock has
	// expired by this node's clock, which may be behind.
	clockInterval = time.Minute
)

// unlocker ends the locks of snapshots. Apply does not compare locks with the time of an entry,
// which comes from one node's clock. A lock lasts until the leader logs that a majority of the
// nodes has seen it expire.
type unlocker struct {
	Config
	locks       map[string]dataset.Locks // by path
	first, last time.Time                // zero if there are no locks
	applied     uint64                   // the index at which the locks were read
	next, asked time.Time
}

// step does what is due, and reports whether it has unlocked any snapshots.
func (u *unlocker) step(ctx context.Context) (unlocked bool) {
	if time.Now().Before(u.next) {
		return false
	}
	var err error
	if applied := u.Volume.Applied(); applied != u.applied {
		u.next = time.Now().Add(lockInterval)
		if err = u.read(); err == nil {
			u.applied = applied
		}
	}
	if err == nil && !u.first.IsZero() && (!u.first.After(u.Now()) || time.Since(u.asked) >= clockInterval) {
		u.next, u.asked = time.Now().Add(lockInterval), time.Now()
		unlocked, err = u.unlock(ctx)
	}
	if err == nil {
		err = u.PublishLock(ctx, u.last)
	}
	if err != nil && ctx.Err() == nil {
		u.next = time.Now().Add(lockInterval)
		u.Log.Debug("failed to update the locks of snapshots; retrying", "err", err)
	}
	return unlocked
}

func (u *unlocker) read() (err error) {
	if u.locks, err = u.Volume.Locks(); err != nil {
		return err
	}
	u.first = time.Time{}
	u.last = time.Time{}
	for _, l := range u.locks {
		if first := time.Unix(0, l.First); u.first.IsZero() || first.Before(u.first) {
			u.first = first
		}
		if last := time.Unix(0, l.Last).UTC(); last.After(u.last) {
			u.last = last
		}
	}
	return nil
}

func (u *unlocker) unlock(ctx context.Context) (unlocked bool, err error) {
	agreed, err := u.AgreedTime(ctx)
	if err != nil {
		return false, err
	}
	paths := slices.DeleteFunc(slices.Sorted(maps.Keys(u.locks)), func(path string) bool { return u.locks[path].First > agreed.UnixNano() })
	for batch := range slices.Chunk(paths, batchExports) {
		if err := u.Exec(ctx, dataset.Command{Unlock: &dataset.Unlock{Paths: batch, Now: agreed.UnixNano()}}); err != nil {
			return unlocked, err
		}
		unlocked = true
	}
	return unlocked, u.read()
}
