package config

import "time"

// SnapshotSchedule says how many snapshots of an export to keep for each period. One is taken at
// the start of each hour, day and week (Monday), in UTC. Zero means that none are taken or deleted.
type SnapshotSchedule struct {
	Hourly uint16 `json:"hourly,omitempty"`
	Daily  uint16 `json:"daily,omitempty"`
	Weekly uint16 `json:"weekly,omitempty"`
	// LockedUntil is a date, such as 2027-06-30. Until it begins in UTC, the schedule cannot be
	// shortened, and each of its snapshots is locked for as long as the schedule keeps it.
	LockedUntil string `json:"locked_until,omitempty" check:"date"`
}

// SnapshotPeriods names the periods of a SnapshotSchedule.
var SnapshotPeriods = [...]string{"hourly", "daily", "weekly"}

// maxScheduled leaves some of an export's 4,096 snapshots for other uses.
const maxScheduled = 4000

// Keeps returns the numbers in the order of SnapshotPeriods.
func (s SnapshotSchedule) Keeps() [len(SnapshotPeriods)]uint16 {
	return [...]uint16{s.Hourly, s.Daily, s.Weekly}
}

// LockEnd returns LockedUntil as a time, which is zero if the schedule has no lock.
func (s SnapshotSchedule) LockEnd() time.Time {
	end, _ := time.Parse(time.DateOnly, s.LockedUntil) // the cluster has validated it
	return end
}

// Covers reports whether s keeps and locks at least what old does.
func (s SnapshotSchedule) Covers(old SnapshotSchedule) bool {
	keepsAsMany := s.Hourly >= old.Hourly && s.Daily >= old.Daily && s.Weekly >= old.Weekly

	// Dates have the form 2027-06-30, so they can be compared as strings.
	return keepsAsMany && s.LockedUntil >= old.LockedUntil
}

// String returns the schedule as a flag takes it, or "" if it is empty.
func (s SnapshotSchedule) String() string { return pairsText(s) }

// checkSnapshotSchedule checks the total number of snapshots that a schedule keeps.
func (d *decoder) checkSnapshotSchedule(schedule SnapshotSchedule, key string) {
	total := int(schedule.Hourly) + int(schedule.Daily) + int(schedule.Weekly)
	if total > maxScheduled {
		d.failAt(key, "the schedule keeps %d snapshots; the maximum is %d", total, maxScheduled)
	} else if total == 0 && schedule.LockedUntil != "" {
		d.failAt(key, "the schedule takes no snapshots, so there is nothing to lock; add hourly, daily or weekly")
	}
}
