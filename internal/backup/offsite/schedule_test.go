package offsite

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/calendar"
	"holdfast/internal/cluster/config"
)

const oneDay = 24 * time.Hour

// TestRunsInAYear lets jobs run whenever they are due, at times that the clocks skip or repeat.
func TestRunsInAYear(t *testing.T) {
	for _, name := range []string{"Europe/Berlin", "America/Havana", "America/Santiago", "Australia/Lord_Howe"} {
		zone := calendar.Zone(name)
		for _, tc := range []struct {
			spec config.Backup
			want int
		}{
			{config.Backup{}, 365},
			{config.Backup{At: "00:30"}, 365},
			{config.Backup{At: "01:45"}, 365},
			{config.Backup{At: "02:15"}, 365},
			{config.Backup{At: "23:30"}, 365},
			{config.Backup{Every: config.Duration(15 * time.Minute)}, 365 * 96},
			{config.Backup{DayOfMonth: 31, At: "02:30"}, 12},
		} {
			newest := time.Date(2027, 1, 10, 12, 5, 0, 0, zone)
			end := newest.AddDate(1, 0, 0)
			runs := 0
			for now := newest; now.Before(end); {
				pause := untilDue(&tc.spec, newest, now, zone)
				if pause == 0 {
					runs++
					newest = now
				}
				now = now.Add(pause)
			}
			if runs != tc.want {
				t.Errorf("%+v in %s: got %d runs, want %d", tc.spec, name, runs, tc.want)
			}
		}
	}
}

func TestRetain(t *testing.T) {
	for _, tc := range []struct {
		name, zone string
		keep       config.Retention
		times      []string // in UTC, in January and February, in the order of creation
		want       []int    // the positions that must stay
	}{
		{"days of the zone", "America/Los_Angeles", config.Retention{Daily: 2},
			[]string{"01-01 20:00", "01-02 07:00", "01-02 09:00"}, []int{1, 2}},
		{"quarters and hours", "", config.Retention{Frequent: 2, Hourly: 3},
			[]string{"01-01 07:45", "01-01 08:45", "01-01 09:30", "01-01 09:45", "01-01 10:00", "01-01 10:15"},
			[]int{1, 3, 4, 5}},
		{"a clock behind does not displace the end of a month", "", config.Retention{Monthly: 2},
			[]string{"01-31 00:00", "02-05 00:00", "01-17 00:00", "02-07 00:00"}, []int{0, 2, 3}},
		{"a clock ahead does not shorten the history", "", config.Retention{Daily: 3},
			[]string{"01-03 00:00", "01-04 00:00", "01-24 12:00", "01-05 00:00"}, []int{0, 1, 2, 3}},
	} {
		var all []repository.Backup
		for i, text := range tc.times {
			taken, err := time.Parse("2006-01-02 15:04", "2027-"+text)
			check(t, err)
			all = append(all, repository.Backup{ID: fmt.Sprint(i), Time: taken, Zone: tc.zone})
		}

		var got []int
		keep := retain(all, tc.keep)
		for i := range all {
			if keep[all[i].ID] {
				got = append(got, i)
			}
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: keeps %v, want %v", tc.name, got, tc.want)
		}
	}
}

// TestChangeOfZoneKeepsHistory has a job that runs in the last hour of each day in UTC, which is
// the first of the next day in the new zone.
func TestChangeOfZoneKeepsHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		job := vol.addJob()
		job.At = "23:00"
		job.Keep = config.Retention{Last: 1, Monthly: 12}
		_, stop := vol.lead()
		time.Sleep(33 * oneDay)
		stop()

		vol.zone = "Europe/Berlin"
		jobs, _ := vol.lead()
		time.Sleep(2 * oneDay)
		want := []string{"2000-01-31T23:00:00Z", "2000-02-04T22:00:00Z"}
		if got := names(t, jobs); !slices.Equal(got, want) {
			t.Errorf("got the backups %v, want %v", got, want)
		}
	})
}

func TestJobFollowsZoneAndMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		vol.zone = "America/Los_Angeles"
		vol.clockLag = 20 * oneDay
		vol.addJob().At = "02:30"
		jobs, _ := vol.lead()
		time.Sleep(2 * oneDay)

		want := []string{"2000-01-21T00:00:00Z", "2000-01-21T10:30:00Z", "2000-01-22T10:30:00Z"}
		if got := names(t, jobs); !slices.Equal(got, want) {
			t.Errorf("got the backups %v, want %v", got, want)
		}
	})
}

// TestBackupAmongSnapshotsWithWrongClock has a backup between two snapshots, with a time that is
// far from both.
func TestBackupAmongSnapshotsWithWrongClock(t *testing.T) {
	for _, wrongBy := range []time.Duration{20 * oneDay, -20 * oneDay} {
		synctest.Test(t, func(t *testing.T) {
			vol := newTestVolume(t, "/a")
			write := func(content string) { vol.grow("/a/d", tree{".": "755 0 /", "f": "644 0 " + content}) }
			vol.addJob().Every = config.Duration(365 * oneDay)
			vol.clockLag = wrongBy

			write("monday")
			vol.takeSnapshot("monday", "/a")
			write("tuesday")
			jobs, _ := vol.lead()
			write("wednesday")
			vol.takeSnapshot("wednesday", "/a")

			// The job's own snapshot would stand for its backup.
			check(t, jobs.backups["job"].keepOnly(t.Context(), ""))
			found, err := filesOf(jobs).FileVersions(t.Context(), api.FileVersionOptions{Path: "/a/d/f", Backups: true})
			check(t, err)
			var got []string
			for _, version := range found.Versions {
				got = append(got, version.Snapshot+version.Job)
			}
			if want := []string{"wednesday", "job", "monday"}; !slices.Equal(got, want) {
				t.Errorf("with a clock wrong by %v: got the versions %v, want %v", wrongBy, got, want)
			}

			result := mustRestore(t, jobs, api.FileRestoreRequest{Path: "/a/d/f", Replace: true})
			if result.Job != "job" {
				t.Errorf("with a clock wrong by %v: restored from %s, want the backup", wrongBy, result.Title())
			}
		})
	}
}
