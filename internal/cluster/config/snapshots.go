package config

import (
	"fmt"
	"strconv"
	"strings"
)

// SnapshotSchedule says how many snapshots of an export to keep for each period. One is taken at
// the start of each hour, day and week (Monday), in UTC. Zero means that none are taken or deleted.
type SnapshotSchedule struct {
	Hourly uint16 `yaml:"hourly" json:"hourly,omitempty"`
	Daily  uint16 `yaml:"daily" json:"daily,omitempty"`
	Weekly uint16 `yaml:"weekly" json:"weekly,omitempty"`
}

// SnapshotPeriods names the periods of a SnapshotSchedule.
var SnapshotPeriods = [...]string{"hourly", "daily", "weekly"}

// maxScheduled leaves some of an export's 4,096 snapshots for other uses.
const maxScheduled = 4000

// Keeps returns the numbers in the order of SnapshotPeriods.
func (s SnapshotSchedule) Keeps() [len(SnapshotPeriods)]uint16 {
	return [...]uint16{s.Hourly, s.Daily, s.Weekly}
}

// String returns the schedule as ParseSnapshotSchedule reads it, or "" if it is empty.
func (s SnapshotSchedule) String() string { return s.format("=", ",") }

func (s SnapshotSchedule) format(is, and string) string {
	var parts []string
	for i, keep := range s.Keeps() {
		if keep != 0 {
			parts = append(parts, fmt.Sprint(SnapshotPeriods[i], is, keep))
		}
	}
	return strings.Join(parts, and)
}

// ParseSnapshotSchedule parses a list such as hourly=24,daily=7, or "none".
func ParseSnapshotSchedule(text string) (s SnapshotSchedule, err error) {
	if text == "none" {
		return s, nil
	}
	unset := map[string]*uint16{"hourly": &s.Hourly, "daily": &s.Daily, "weekly": &s.Weekly}
	for part := range strings.SplitSeq(text, ",") {
		period, number, _ := strings.Cut(strings.TrimSpace(part), "=")
		n, err := strconv.ParseUint(number, 10, 16)
		if err != nil || unset[period] == nil {
			return s, fmt.Errorf("%q is not a schedule; write how many snapshots to keep, such as hourly=24,daily=7,weekly=4, or none", text)
		}
		*unset[period] = uint16(n)
		delete(unset, period)
	}
	return s, nil
}

func (d *decoder) snapshotSchedule(s SnapshotSchedule, key string) {
	if n := int(s.Hourly) + int(s.Daily) + int(s.Weekly); n > maxScheduled {
		d.failAt(key, "the schedule keeps %d snapshots; the maximum is %d", n, maxScheduled)
	}
}

func (w *yamlWriter) snapshotSchedule(s SnapshotSchedule) {
	writeNonDefault(w, "", s.format(": ", ", "), 4, "snapshots", "{%s}")
}

func (d *differ) snapshotSchedule(key string, old, next SnapshotSchedule) {
	danger := ""
	for i, keep := range next.Keeps() {
		if keep != 0 && keep < old.Keeps()[i] {
			danger = "the oldest scheduled snapshots will be deleted"
		}
	}
	d.value(key, old.String(), next.String(), danger)
}
