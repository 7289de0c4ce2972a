package alert

import (
	"time"

	"holdfast/client/api"
)

// mirrorGrace is how long a mirror's transfers may fail, as they do during a failover.
const mirrorGrace = time.Minute

// failedJob completes the alert for a job's error. If the job is also late, that has the same
// cause, and gets no alert of its own.
func failedJob(s *api.JobState, text, late, remedy string) api.Alert {
	a := api.Alert{For: s.FailingFor, Text: text, Detail: s.Error, Cause: s.Cause, Remedy: remedy, NamesCause: true}
	if s.Age > s.MaxAge {
		a.Text, a.Detail = text+", and "+late, s.Error+". "+newestText(s)
	}
	return a
}

func backupFailed(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for _, b := range v.Backups {
		text := " has failed"
		remedy := fixCause + ", then run `holdfast backup run " + v.Name + " " + b.Name + "`"
		if b.Damaged {
			text = " has a damaged repository"
			remedy = "Check its storage, then run `holdfast backup run " + v.Name + " " + b.Name + " --full`"
		}
		if b.Error != "" {
			found(failedJob(&b.JobState, "backup job "+b.Name+text, "has no recent backup", remedy))
		}
	}
}

func backupOld(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for _, b := range v.Backups {
		remedy := "Run `holdfast backup run " + v.Name + " " + b.Name + "`"
		if b.Progress != "" {
			remedy = "Wait for the running backup, whose progress `holdfast backup list` shows"
		}
		if b.Age > b.MaxAge && b.Error == "" {
			found(api.Alert{For: b.Age - b.MaxAge, Text: "backup job " + b.Name + " has no recent backup", Detail: newestText(&b.JobState), Remedy: remedy})
		}
	}
}

func mirrorFailed(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for _, m := range v.Mirrors {
		text := " cannot send its changes"
		remedy := fixCause + ", then run `holdfast mirror sync " + v.Name + " " + shellWord(m.Export) + "`"
		if m.ReadOnly {
			text = " cannot receive changes"
			remedy = fixCause + ", and the other cluster sends them within five minutes"
		}
		if m.Error != "" && (m.FailingFor >= mirrorGrace || m.Age > m.MaxAge) {
			found(failedJob(&m.JobState, "the mirror of "+m.Export+text, "is lagging", remedy))
		}
	}
}

func mirrorLag(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for _, m := range v.Mirrors {
		if m.Age > m.MaxAge && m.Error == "" {
			found(api.Alert{For: m.Age - m.MaxAge, Text: "the mirror of " + m.Export + " is lagging", Detail: newestText(&m.JobState), Remedy: "Check that the writable side is up, and that the network between the clusters keeps up with its changes"})
		}
	}
}

func newestText(s *api.JobState) string {
	if s.Newest.IsZero() {
		return "No complete copy is known"
	}
	return "The newest complete copy is from " + s.Newest.UTC().Format(time.RFC3339)
}
