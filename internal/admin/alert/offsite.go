package alert

import (
	"time"

	"holdfast/internal/admin/api"
)

// mirrorGrace is how long a mirror's transfers may fail, as they do during a failover.
const mirrorGrace = time.Minute

func backupFailed(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for _, b := range v.Backups {
		if b.Error != "" {
			found(api.Alert{For: b.FailingFor, Text: "backup job " + b.Name + " has failed", Detail: b.Error, Remedy: "Fix the cause, then run `holdfast backup run " + v.Name + " " + b.Name + "`"})
		}
	}
}

func backupOld(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for _, b := range v.Backups {
		if b.Age > b.MaxAge {
			found(api.Alert{For: b.Age - b.MaxAge, Text: "backup job " + b.Name + " has no recent backup", Detail: newestText(&b.JobState), Remedy: "See `holdfast backup list`"})
		}
	}
}

func mirrorFailed(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for _, m := range v.Mirrors {
		if m.Error != "" {
			found(api.Alert{For: m.FailingFor, Text: "the mirror of " + m.Export + " cannot send its changes", Detail: m.Error, Remedy: "See `holdfast mirror list` in both clusters"})
		}
	}
}

func mirrorLag(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for _, m := range v.Mirrors {
		if m.Age > m.MaxAge {
			found(api.Alert{For: m.Age - m.MaxAge, Text: "the mirror of " + m.Export + " is lagging", Detail: newestText(&m.JobState), Remedy: "See `holdfast mirror list` in both clusters"})
		}
	}
}

func newestText(s *api.JobState) string {
	if s.Newest.IsZero() {
		return "No complete copy is known"
	}
	return "The newest complete copy is from " + s.Newest.UTC().Format(time.RFC3339)
}
