package config

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"holdfast/internal/wire/exportfs"
)

func specWithExport(keys string) (*Spec, error) {
	text := `volumes: [{name: v, address: {kind: ip, ip: 10.0.0.5/24}, ` +
		`exports: [{path: /home, clients: [{match: "*"}], ` + keys + `}]}]`
	return ParseSpec("f", []byte(text))
}

func TestQuotaAndSchedule(t *testing.T) {
	s, err := specWithExport(`snapshots: {hourly: 24, weekly: 4}, quota: {size: 1TiB, files: 9, ` +
		`each_user: 1GiB, each_group: {files: 5}, users: [{id: 7}], groups: [{id: 8, size: 2GiB}]}`)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Validate(); err != nil {
		t.Errorf("the round trip through YAML: %v", err)
	}

	want := exportfs.Quota{
		Total:     exportfs.Usage{Bytes: 1 << 40, Files: 9},
		EachUser:  exportfs.Usage{Bytes: 1 << 30},
		EachGroup: exportfs.Usage{Files: 5},
		Users:     map[uint32]exportfs.Usage{7: {}},
		Groups:    map[uint32]exportfs.Usage{8: {Bytes: 2 << 30}},
	}
	if table, err := s.Volumes[0].Table(); err != nil || !table[0].Quota.Equal(&want) {
		t.Errorf("the table is %+v, %v; want the quota %+v", table, err, want)
	}

	schedule := s.Volumes[0].Exports[0].Snapshots
	if again, err := parseSchedule(schedule.String()); err != nil ||
		again != (SnapshotSchedule{Hourly: 24, Weekly: 4}) {
		t.Errorf("%v is parsed as %v, %v; want hourly=24,weekly=4", schedule, again, err)
	}
	for _, text := range []string{"", "hourly", "yearly=1", "daily=-1", "daily=1,daily=2"} {
		if _, err := parseSchedule(text); err == nil {
			t.Errorf("the schedule %q was accepted", text)
		}
	}

	for keys, want := range map[string]string{
		`quota: 50`:                          "Write a size with a unit",
		`quota: {users: [{size: 1GiB}]}`:     "users[0].id",
		`quota: {users: [{id: 1}, {id: 1}]}`: "users[1].id",
		`quota: {soft: 1GiB}`:                "all limits are hard limits",
		`snapshots: {hourly: 4001}`:          "the maximum is 4000",
	} {
		if _, err := specWithExport(keys); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", keys, err, want)
		}
	}
}

func TestDiffOfQuotaAndSchedule(t *testing.T) {
	for _, tc := range []struct {
		old, next, want string
		danger          bool
	}{
		{`quota: 1GiB`, `quota: 2GiB`, "quota: 1GiB -> 2GiB", false},
		{`quota: 2GiB`, `quota: {size: 2GiB, files: 5}`, "quota: 2GiB -> 2GiB, 5 files", true},
		{
			`quota: {each_user: 1GiB}`,
			`quota: {each_user: 1GiB, users: [{id: 7, size: 2GiB}]}`,
			"quota.users[7]: 2GiB",
			false,
		},
		{`quota: {each_user: 1GiB, users: [{id: 7}]}`, `quota: {each_user: 1GiB}`, "quota.users[7]: no limit", true},
		{`snapshots: {daily: 7}`, `snapshots: {daily: 3}`, "snapshots: daily=7 -> daily=3", true},
		{`snapshots: {daily: 7}`, `snapshots: {hourly: 1}`, "snapshots: daily=7 -> hourly=1", false},
	} {
		old, _ := specWithExport(tc.old)
		next, _ := specWithExport(tc.next)
		changes := Diff(old, next)
		if len(changes) != 1 || !strings.Contains(changes[0].String(), tc.want) ||
			(changes[0].Danger != "") != tc.danger {
			t.Errorf("from %s to %s: got %v, want only %q, with danger=%v",
				tc.old, tc.next, changes, tc.want, tc.danger)
		}
		if alone := old.Volumes[0].DiffExport("/home", &next.Volumes[0].Exports[0]); !slices.Equal(alone, changes) {
			t.Errorf("DiffExport returns %v, want %v like Diff", alone, changes)
		}
	}
}

func parseSchedule(text string) (s SnapshotSchedule, err error) {
	err = declared[Export]("snapshots").set(reflect.ValueOf(&s).Elem(), text)
	return s, err
}
