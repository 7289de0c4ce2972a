package datasetadmin

import (
	"slices"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
)

// periods holds the lengths of config.SnapshotPeriods. Time.Truncate counts from a Monday.
var periods = [len(config.SnapshotPeriods)]time.Duration{time.Hour, 24 * time.Hour, 7 * 24 * time.Hour}

// maxSkew is how far the previous leader's clock may be ahead without causing a second snapshot.
const maxSkew = 30 * time.Minute

// plan returns the snapshots that a schedule must take now, and those that it must delete. existing
// is in the order of creation. agreed is the time from which locks are counted.
//
// Names identify periods, so every leader agrees on whether a snapshot is due. Retention counts
// snapshots and ignores their age, so a clock that jumps costs only one for each kind of period.
// Only existing snapshots count, so none is deleted for a successor that cannot be taken.
func plan(s config.SnapshotSchedule, existing []dataset.Snapshot, now, agreed time.Time) (take []schema.SnapshotSpec, drop []string) {
	for i, keep := range s.Keeps() {
		if keep == 0 {
			continue
		}
		period := config.SnapshotPeriods[i]
		next := schema.SnapshotSpec{Owner: schema.ScheduleOwner + period, Name: period + "." + now.UTC().Truncate(periods[i]).Format("2006-01-02_1504")}
		own := slices.DeleteFunc(slices.Clone(existing), func(s dataset.Snapshot) bool { return s.Owner != next.Owner })
		if !slices.ContainsFunc(own, func(s dataset.Snapshot) bool {
			ahead := time.Unix(0, s.Time).Sub(now)
			return s.Name == next.Name || (ahead > 0 && ahead <= maxSkew)
		}) {
			// The lock ends when the schedule would delete the snapshot, or with its own lock.
			end := agreed.Truncate(periods[i]).Add(time.Duration(keep) * periods[i])
			if end.After(s.LockEnd()) {
				end = s.LockEnd()
			}
			if end.After(agreed) {
				next.LockedUntil = end.UnixNano()
			}
			take = append(take, next)
		}
		for _, s := range own[:max(len(own)-int(keep), 0)] {
			if s.LockedUntil == 0 {
				drop = append(drop, s.Name)
			}
		}
	}
	return take, drop
}
