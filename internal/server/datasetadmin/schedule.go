package datasetadmin

import (
	"slices"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
)

// periodLengths holds the lengths of config.SnapshotPeriods. Time.Truncate counts from a Monday.
var periodLengths = [len(config.SnapshotPeriods)]time.Duration{time.Hour, 24 * time.Hour, 7 * 24 * time.Hour}

// maxSkew is how far the previous leader's clock may be ahead without causing a second snapshot.
const maxSkew = 30 * time.Minute

// plan returns the snapshots that a schedule must take now, and those that it must delete. existing
// is in the order of creation. agreed is the time from which locks are counted.
//
// Names identify periods, so every leader agrees on whether a snapshot is due. Retention counts
// snapshots and ignores their age, so a clock that jumps costs only one for each kind of period.
// Only existing snapshots count, so none is deleted for a successor that cannot be taken.
func plan(
	schedule config.SnapshotSchedule, existing []dataset.Snapshot, now, agreed time.Time,
) (take []schema.SnapshotSpec, drop []string) {
	for i, keep := range schedule.Keeps() {
		if keep == 0 {
			continue
		}

		period := config.SnapshotPeriods[i]
		start := now.UTC().Truncate(periodLengths[i])
		next := schema.SnapshotSpec{
			Owner: schema.ScheduleOwner + period,
			Name:  period + "." + start.Format("2006-01-02_1504"),
		}

		var own []dataset.Snapshot
		for _, snapshot := range existing {
			if snapshot.Owner == next.Owner {
				own = append(own, snapshot)
			}
		}

		if !alreadyTaken(own, next.Name, now) {
			// The lock ends when the schedule would delete the snapshot, or when the schedule's own
			// lock ends, if that is earlier. Without such a lock, the snapshot gets none.
			end := agreed.Truncate(periodLengths[i]).Add(time.Duration(keep) * periodLengths[i])
			if end.After(schedule.LockEnd()) {
				end = schedule.LockEnd()
			}
			if end.After(agreed) {
				next.LockedUntil = end.UnixNano()
			}
			take = append(take, next)
		}

		surplus := max(len(own)-int(keep), 0)
		for _, snapshot := range own[:surplus] {
			if locked := snapshot.LockedUntil != 0; !locked {
				drop = append(drop, snapshot.Name)
			}
		}
	}
	return take, drop
}

// alreadyTaken reports whether one of the snapshots has the given name, or was taken by a leader
// whose clock was slightly ahead.
func alreadyTaken(snapshots []dataset.Snapshot, name string, now time.Time) bool {
	return slices.ContainsFunc(snapshots, func(snapshot dataset.Snapshot) bool {
		ahead := time.Unix(0, snapshot.Time).Sub(now)
		slightlyAhead := ahead > 0 && ahead <= maxSkew
		return snapshot.Name == name || slightlyAhead
	})
}
