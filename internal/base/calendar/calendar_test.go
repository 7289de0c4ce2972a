package calendar

import (
	"strings"
	"testing"
	"time"
)

// awkwardZones change their clocks at midnight (Havana, Santiago, Beirut), by half an hour (Lord
// Howe) or by two hours (Troll), or are no whole number of hours from UTC.
var awkwardZones = []string{
	"UTC", "Europe/Berlin", "America/Los_Angeles", "America/Havana", "America/Santiago", "Asia/Beirut",
	"Australia/Lord_Howe", "Antarctica/Troll", "Asia/Kathmandu", "Pacific/Chatham", "Pacific/Kiritimati",
}

// stepAt returns the time to the next instant to examine. Long periods need a close look only near
// a change of the clocks.
func stepAt(now time.Time, current Span, zone *time.Location) time.Duration {
	steady := offsetAt(now.Add(-day), zone) == offsetAt(now.Add(day), zone)
	if steady && current.End.Sub(current.Start) >= day {
		return day / 2
	}
	return quarter
}

func TestPeriodsCoverAYear(t *testing.T) {
	kinds := []struct {
		name string
		at   func(time.Time, *time.Location) Span
		want int // in a leap year, or 0 if that depends on the zone
	}{
		{"quarters", QuarterHour.Containing, 366 * 96},
		{"hours", Hour.Containing, 0},
		{"days", Day.Containing, 366},
		{"weeks", Week.Containing, 52},
		{"months", Month.Containing, 12},
		{"at 00:30", func(t time.Time, z *time.Location) Span { return Every(day, 30*time.Minute, t, z) }, 366},
		{"at 02:15", func(t time.Time, z *time.Location) Span { return Every(day, 135*time.Minute, t, z) }, 366},
		{"at 23:30", func(t time.Time, z *time.Location) Span { return Every(day, day-30*time.Minute, t, z) }, 366},
		{"on the 31st", func(t time.Time, z *time.Location) Span { return Monthly(31, 2*time.Hour, t, z) }, 12},
	}

	for _, name := range awkwardZones {
		if err := CheckZone(name); err != nil {
			t.Fatal(err)
		}
		zone := Zone(name)
		from := time.Date(2028, 1, 10, 12, 5, 0, 0, zone)
		until := from.AddDate(1, 0, 0)

		for _, kind := range kinds {
			begun := 0
			current := kind.at(from, zone)
			for now := from; !now.After(until); now = now.Add(stepAt(now, current, zone)) {
				span := kind.at(now, zone)
				follows := span.Start.Equal(current.End)
				if !span.Contains(now) || (span != current && !follows) {
					t.Fatalf("%s in %s at %v: got %+v after %+v", kind.name, name, now, span, current)
				}
				if follows {
					begun++
				}
				current = span
			}
			if kind.at(until, zone) != current {
				begun++ // during the last step
			}
			if kind.want != 0 && begun != kind.want {
				t.Errorf("%s in %s: got %d periods, want %d", kind.name, name, begun, kind.want)
			}
		}
	}
}

func TestReached(t *testing.T) {
	for _, tc := range []struct{ zone, wall, want string }{
		{"Europe/Berlin", "2027-07-01 02:30:00", "2027-07-01 00:30:00"},
		{"Europe/Berlin", "2027-03-28 02:30:00", "2027-03-28 01:00:00"}, // skipped
		{"Europe/Berlin", "2027-10-31 02:30:00", "2027-10-31 00:30:00"}, // repeated
		{"Europe/Berlin", "2027-10-31 03:00:00", "2027-10-31 02:00:00"},
		{"America/Havana", "2027-03-14 00:00:00", "2027-03-14 05:00:00"},
		{"Australia/Lord_Howe", "2027-10-03 02:15:00", "2027-10-02 15:30:00"},
		{"Pacific/Apia", "2011-12-30 12:00:00", "2011-12-30 10:00:00"}, // the whole day was skipped
	} {
		wall, err := time.Parse(time.DateTime, tc.wall)
		if got := Reached(wall, Zone(tc.zone)).Format(time.DateTime); err != nil || got != tc.want {
			t.Errorf("%s in %s: got %s UTC, %v; want %s", tc.wall, tc.zone, got, err, tc.want)
		}
	}
}

func TestZoneNames(t *testing.T) {
	for name, want := range map[string]string{
		"new york": "America/New_York", "Local": "list-timezones", "../x": "list-timezones", "Europe": "list-timezones",
	} {
		if err := CheckZone(name); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", name, err, want)
		}
	}

	for setting, want := range map[string]string{
		"Asia/Tokyo": "Asia/Tokyo", ":/usr/share/zoneinfo/posix/Asia/Tokyo": "Asia/Tokyo",
		"": "", "Etc/UTC": "", "XYZ-3": "",
	} {
		t.Setenv("TZ", setting)
		if got := MachineZone(); got != want {
			t.Errorf("TZ=%s: got the zone %q, want %q", setting, got, want)
		}
	}
}
