package config

// SnapshotSchedule says how many snapshots of an export to keep for each period. One is taken at
// the start of each hour, day and week (Monday), in UTC. Zero means that none are taken or deleted.
type SnapshotSchedule struct {
	Hourly uint16 `json:"hourly,omitempty"`
	Daily  uint16 `json:"daily,omitempty"`
	Weekly uint16 `json:"weekly,omitempty"`
}

// SnapshotPeriods names the periods of a SnapshotSchedule.
var SnapshotPeriods = [...]string{"hourly", "daily", "weekly"}

// maxScheduled leaves some of an export's 4,096 snapshots for other uses.
const maxScheduled = 4000

// Keeps returns the numbers in the order of SnapshotPeriods.
func (s SnapshotSchedule) Keeps() [len(SnapshotPeriods)]uint16 {
	return [...]uint16{s.Hourly, s.Daily, s.Weekly}
}

// String returns the schedule as a flag takes it, or "" if it is empty.
func (s SnapshotSchedule) String() string { return pairsText(s) }

func (d *decoder) snapshotSchedule(s SnapshotSchedule, key string) {
	if n := int(s.Hourly) + int(s.Daily) + int(s.Weekly); n > maxScheduled {
		d.failAt(key, "the schedule keeps %d snapshots; the maximum is %d", n, maxScheduled)
	}
}
