package datasetadmin

import (
	"fmt"
	"slices"
	"time"

	"holdfast/internal/base/calendar"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
)

// maxSkew is how far the previous leader's clock may be ahead without causing a second snapshot.
const maxSkew = 30 * time.Minute

// plan returns the snapshots that a schedule must take now, and those that it must delete. existing
// is in the order of creation. agreed is the time from which locks are counted.
//
// Only the existing snapshots say whether one is due, so every leader agrees on that. Retention
// counts snapshots and ignores their age, so a clock that jumps costs only one for each kind of
// period. Only existing snapshots count, so none is deleted for a successor that cannot be taken.
func plan(
	schedule config.SnapshotSchedule, existing []dataset.Snapshot, now, agreed time.Time, zone *time.Location,
) (take []schema.SnapshotSpec, drop []string) {
	for i, keep := range schedule.Keeps() {
		if keep == 0 {
			continue
		}

		period := calendar.Period(i)
		owner := schema.ScheduleOwner + config.SnapshotPeriods[period]
		var own []dataset.Snapshot
		for _, snapshot := range existing {
			if snapshot.Owner == owner {
				own = append(own, snapshot)
			}
		}

		if isDue(period, own, now, zone) {
			next := schema.SnapshotSpec{Owner: owner, Name: freeName(period, existing, now, zone), Time: now.UnixNano()}

			// The lock ends when the schedule would delete the snapshot, or when the schedule's own
			// lock ends, if that is earlier. Without such a lock, the snapshot gets none.
			end := period.StartAfter(agreed, int(keep), zone)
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

// isDue reports whether the current period lacks a snapshot. own has those of its kind, in the
// order of creation.
func isDue(period calendar.Period, own []dataset.Snapshot, now time.Time, zone *time.Location) bool {
	current := period.Containing(now, zone)
	previous := period.Containing(current.Start.Add(-time.Nanosecond), zone)
	tolerance := min(maxSkew, current.End.Sub(current.Start)/2)
	name := nameOf(period, current)

	var inPrevious time.Time // the time of the last snapshot that was taken in the previous period
	for _, snapshot := range slices.Backward(own) {
		taken := time.Unix(0, snapshot.Time)
		if !inPrevious.IsZero() && taken.After(inPrevious) {
			continue // it was created before that one, so its clock was ahead
		}

		slightlyAhead := taken.After(now) && taken.Sub(now) <= tolerance
		// A change of the zone moves midnight, but a date still gets only one snapshot.
		sameDate := period >= calendar.Day && snapshot.Name == name
		if current.Contains(taken) || slightlyAhead || sameDate {
			return false
		}
		if inPrevious.IsZero() && previous.Contains(taken) {
			inPrevious = taken
		}
	}
	return true
}

func nameOf(period calendar.Period, span calendar.Span) string {
	return config.SnapshotPeriods[period] + "." + span.Label.Format("2006-01-02_1504")
}

// freeName returns the name for the snapshot of the current period. If the clocks have shown its
// time before, the name gets the zone's offset, and a number if even that is not enough.
func freeName(period calendar.Period, existing []dataset.Snapshot, now time.Time, zone *time.Location) string {
	isTaken := func(name string) bool {
		return slices.ContainsFunc(existing, func(snapshot dataset.Snapshot) bool { return snapshot.Name == name })
	}

	name := nameOf(period, period.Containing(now, zone))
	if !isTaken(name) {
		return name
	}

	name += now.In(zone).Format("-0700")
	numbered := name
	for number := 2; isTaken(numbered); number++ {
		numbered = fmt.Sprint(name, ".", number)
	}
	return numbered
}
