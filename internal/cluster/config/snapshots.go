package config

import (
	"time"

	"holdfast/internal/base/calendar"
)

// SnapshotSchedule says how many snapshots of an export to keep for each period. One is taken at
// the start of each quarter of an hour, hour, day, week (Monday) and month, in the cluster's time
// zone. Zero means that none are taken or deleted.
type SnapshotSchedule struct {
	// Frequent counts the snapshots that are taken every 15 minutes.
	Frequent uint16 `json:"frequent,omitempty" since:"19"`
	Hourly   uint16 `json:"hourly,omitempty"`
	Daily    uint16 `json:"daily,omitempty"`
	Weekly   uint16 `json:"weekly,omitempty"`
	Monthly  uint16 `json:"monthly,omitempty" since:"19"`
	// LockedUntil is a date, such as 2027-06-30. Until it begins in UTC, the schedule cannot be
	// shortened, and each of its snapshots is locked for as long as the schedule keeps it.
	LockedUntil string `json:"locked_until,omitempty" check:"date"`
}

// SnapshotPeriods names the periods of a SnapshotSchedule.
var SnapshotPeriods = [...]string{
	calendar.QuarterHour: "frequent",
	calendar.Hour:        "hourly",
	calendar.Day:         "daily",
	calendar.Week:        "weekly",
	calendar.Month:       "monthly",
}

// maxScheduled leaves some of an export's 4,096 snapshots for other uses.
const maxScheduled = 4000

// Keeps returns the numbers in the order of SnapshotPeriods.
func (s SnapshotSchedule) Keeps() [len(SnapshotPeriods)]uint16 {
	return [...]uint16{s.Frequent, s.Hourly, s.Daily, s.Weekly, s.Monthly}
}

// LockEnd returns LockedUntil as a time, which is zero if the schedule has no lock. It ignores the
// cluster's time zone, a change of which could otherwise end the lock early.
func (s SnapshotSchedule) LockEnd() time.Time {
	end, _ := time.Parse(time.DateOnly, s.LockedUntil) // the cluster has validated it
	return end
}

// Covers reports whether s keeps and locks at least what old does.
func (s SnapshotSchedule) Covers(old SnapshotSchedule) bool {
	for period, keep := range s.Keeps() {
		if keep < old.Keeps()[period] {
			return false
		}
	}

	// Dates have the form 2027-06-30, so they can be compared as strings.
	return s.LockedUntil >= old.LockedUntil
}

// String returns the schedule as a flag takes it, or "" if it is empty.
func (s SnapshotSchedule) String() string { return pairsText(s) }

// checkSnapshotSchedule checks the total number of snapshots that a schedule keeps.
func (d *decoder) checkSnapshotSchedule(schedule SnapshotSchedule, key string) {
	total := 0
	for _, keep := range schedule.Keeps() {
		total += int(keep)
	}

	if total > maxScheduled {
		d.failAt(key, "the schedule keeps %d snapshots; the maximum is %d", total, maxScheduled)
	} else if total == 0 && schedule.LockedUntil != "" {
		d.failAt(key, "the schedule takes no snapshots, so there is nothing to lock; add hourly, daily or weekly")
	}
}
