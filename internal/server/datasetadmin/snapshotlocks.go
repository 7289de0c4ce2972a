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
	locks                   map[string]dataset.Locks // by path
	firstExpiry, lastExpiry time.Time                // when the first and the last lock end, or zero
	appliedIndex            uint64                   // the index at which the locks were read
	nextStepAt              time.Time                // the earliest time for another step
	clocksAskedAt           time.Time                // when the other nodes were last asked for the time
}

// step ends the snapshot locks that have expired, and reports whether there were any. It does
// nothing before nextStepAt.
func (u *unlocker) step(ctx context.Context) (unlocked bool) {
	if time.Now().Before(u.nextStepAt) {
		return false
	}

	unlocked, err := u.update(ctx)
	if err != nil && ctx.Err() == nil {
		u.nextStepAt = time.Now().Add(lockInterval)
		u.Log.Debug("failed to update the locks of snapshots; retrying", "err", err)
	}
	return unlocked
}

// update rereads the locks if the volume has changed, ends those that have expired, and tells the
// cluster when the last one ends.
func (u *unlocker) update(ctx context.Context) (unlocked bool, err error) {
	if applied := u.Volume.Applied(); applied != u.appliedIndex {
		u.nextStepAt = time.Now().Add(lockInterval)
		if err := u.read(); err != nil {
			return false, err
		}
		u.appliedIndex = applied
	}

	if u.mayHaveExpired() {
		u.nextStepAt = time.Now().Add(lockInterval)
		u.clocksAskedAt = time.Now()
		if unlocked, err = u.unlock(ctx); err != nil {
			return unlocked, err
		}
	}

	err = u.PublishLock(ctx, u.lastExpiry)
	return unlocked, err
}

// mayHaveExpired reports whether the other nodes should be asked for the time. That is so if a lock
// has expired by this node's clock. Because that clock may be behind, it is also so once in each
// clockInterval while any lock exists.
func (u *unlocker) mayHaveExpired() bool {
	if u.firstExpiry.IsZero() {
		return false
	}
	expiredByOwnClock := !u.firstExpiry.After(u.Now())
	return expiredByOwnClock || time.Since(u.clocksAskedAt) >= clockInterval
}

// read loads the locks from the volume.
func (u *unlocker) read() (err error) {
	if u.locks, err = u.Volume.Locks(); err != nil {
		return err
	}

	u.firstExpiry = time.Time{}
	u.lastExpiry = time.Time{}
	for _, locks := range u.locks {
		if first := time.Unix(0, locks.First); u.firstExpiry.IsZero() || first.Before(u.firstExpiry) {
			u.firstExpiry = first
		}
		if last := time.Unix(0, locks.Last).UTC(); last.After(u.lastExpiry) {
			u.lastExpiry = last
		}
	}
	return nil
}

// unlock ends the locks that have expired by the agreed time, and reports whether there were any.
func (u *unlocker) unlock(ctx context.Context) (unlocked bool, err error) {
	agreed, err := u.AgreedTime(ctx)
	if err != nil {
		return false, err
	}

	var expired []string
	for _, path := range slices.Sorted(maps.Keys(u.locks)) {
		if u.locks[path].First <= agreed.UnixNano() {
			expired = append(expired, path)
		}
	}

	for batch := range slices.Chunk(expired, batchExports) {
		command := dataset.Command{Unlock: &dataset.Unlock{Paths: batch, Now: agreed.UnixNano()}}
		if err := u.Exec(ctx, command); err != nil {
			return unlocked, err
		}
		unlocked = true
	}

	// Read the locks again, so that u.firstExpiry and u.lastExpiry describe those that remain.
	err = u.read()
	return unlocked, err
}
