package datasetadmin

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/calendar"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/dataset"
)

// follow takes what a schedule demands every five minutes, and deletes nothing. It fails if a name
// is used twice.
func follow(
	t *testing.T, all []dataset.Snapshot, schedule config.SnapshotSchedule, from, until string, zone string,
) []dataset.Snapshot {
	t.Helper()
	for now := at(from); now.Before(at(until)); now = now.Add(5 * time.Minute) {
		take, _ := plan(schedule, all, now, now, calendar.Zone(zone))
		for _, spec := range take {
			if slices.Contains(namesOf(all, ""), spec.Name) || spec.Name == "" {
				t.Fatalf("in %s, the name %q is taken", zone, spec.Name)
			}
			all = append(all, dataset.Snapshot{SnapshotSpec: spec})
		}
	}
	return all
}

func namesOf(all []dataset.Snapshot, prefix string) (names []string) {
	for _, snapshot := range all {
		if strings.HasPrefix(snapshot.Name, prefix) {
			names = append(names, snapshot.Name)
		}
	}
	return names
}

// TestDaylightSavingTime follows a schedule through one local day on which the clocks change.
func TestDaylightSavingTime(t *testing.T) {
	schedule := config.SnapshotSchedule{Frequent: 1, Hourly: 1, Daily: 1}
	for _, tc := range []struct {
		zone, date, from, until string
		hourly, frequent        int
		has                     string
	}{
		{"Europe/Berlin", "03-28", "03-27_2300", "03-28_2200", 23, 92, "hourly.2027-03-28_0300"},
		{"Europe/Berlin", "10-31", "10-30_2200", "10-31_2300", 25, 100, "hourly.2027-10-31_0200+0100"},
		{"America/Havana", "03-14", "03-14_0500", "03-15_0400", 23, 92, "hourly.2027-03-14_0100"},
		{"America/Havana", "11-07", "11-07_0400", "11-08_0500", 25, 100, "hourly.2027-11-07_0000-0500"},
		{"America/Santiago", "04-03", "04-03_0300", "04-04_0400", 25, 100, "hourly.2027-04-03_2300-0400"},
		{"Australia/Lord_Howe", "04-04", "04-03_1300", "04-04_1330", 24, 98, "frequent.2027-04-04_0130+1030"},
		{"Australia/Lord_Howe", "10-03", "10-02_1330", "10-03_1300", 23, 94, "frequent.2027-10-03_0230"},
	} {
		all := follow(t, nil, schedule, "2027-"+tc.from, "2027-"+tc.until, tc.zone)
		daily, hourly, frequent := namesOf(all, "daily"), namesOf(all, "hourly"), namesOf(all, "frequent")
		if want := []string{"daily.2027-" + tc.date + "_0000"}; !slices.Equal(daily, want) {
			t.Errorf("%s: got %v, want %v", tc.zone, daily, want)
		}
		if len(hourly) != tc.hourly || len(frequent) != tc.frequent || !slices.Contains(namesOf(all, ""), tc.has) {
			t.Errorf("%s on %s: got %v and %d frequent ones; want %d and %d, with %s",
				tc.zone, tc.date, hourly, len(frequent), tc.hourly, tc.frequent, tc.has)
		}
	}
}

// TestChangingZones has an attacker change the zone of a locked schedule every six hours.
func TestChangingZones(t *testing.T) {
	schedule := config.SnapshotSchedule{Hourly: 1, Daily: 7, Monthly: 2, LockedUntil: "2030-01-01"}
	zones := []string{"UTC", "America/Los_Angeles", "Pacific/Kiritimati", "Pacific/Pago_Pago", "Asia/Kathmandu"}
	const layout = "2006-01-02_1504"

	var all []dataset.Snapshot
	for i := range 40 {
		from := at("2027-01-05_0000").Add(time.Duration(i) * 6 * time.Hour)
		all = follow(t, all, schedule, from.Format(layout), from.Add(6*time.Hour).Format(layout), zones[i%len(zones)])
	}
	if monthly := namesOf(all, "monthly"); len(monthly) != 1 {
		t.Errorf("got %v, want one for the month", monthly)
	}

	previous := at("2027-01-05_0000")
	for _, snapshot := range all {
		if snapshot.Owner != "schedule:daily" {
			continue
		}
		taken := time.Unix(0, snapshot.Time)
		gap, lock := taken.Sub(previous), time.Unix(0, snapshot.LockedUntil).Sub(taken)
		if gap > 50*time.Hour || lock < 6*24*time.Hour || !strings.HasSuffix(snapshot.Name, "_0000") {
			t.Errorf("%s follows after %v and is locked for %v; want one for a date, locked for 6 days or more",
				snapshot.Name, gap, lock)
		}
		previous = taken
	}
	if daily := namesOf(all, "daily"); len(daily) < 9 || len(daily) > 12 {
		t.Errorf("got %v, want about one for each of ten days", daily)
	}
}

// TestDateOfWrongSnapshotComes has a single node whose clock was ahead for a moment.
func TestDateOfWrongSnapshotComes(t *testing.T) {
	schedule := config.SnapshotSchedule{Daily: 30}
	all := follow(t, nil, schedule, "2027-01-23_1200", "2027-01-23_1205", "")
	all = follow(t, all, schedule, "2027-01-22_0000", "2027-01-24_0000", "")

	want := []string{"daily.2027-01-23_0000", "daily.2027-01-22_0000", "daily.2027-01-23_0000+0000"}
	if got := namesOf(all, ""); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestScheduleWithOutvotedClock(t *testing.T) {
	const wrongBy = 20 * 24 * time.Hour
	synctest.Test(t, func(t *testing.T) {
		f := newFakeVolume(1, config.SnapshotSchedule{Frequent: 3, Daily: 7, Monthly: 2})
		f.hasMajority = true
		f.zone.Store(calendar.Zone("Asia/Kathmandu"))
		for _, offset := range []time.Duration{0, wrongBy, -wrongBy} {
			ctx, stop := context.WithCancel(t.Context())
			f.offset.Store(int64(offset))
			f.lead(ctx)(20 * time.Minute)
			stop()
		}

		want := []string{
			"monthly.2000-01-01_0000", "daily.2000-01-01_0000",
			"frequent.2000-01-01_0600", "frequent.2000-01-01_0615", "frequent.2000-01-01_0630",
		}
		if got := f.names("/0"); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}
