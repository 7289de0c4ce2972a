package alert

import (
	"time"

	"holdfast/client/api"
)

// mirrorGrace is how long a mirror's transfers may fail, as they do during a failover.
const mirrorGrace = time.Minute

// failedJobAlert returns the alert for the error of a backup job or a mirror. If the newest backup
// or mirrored snapshot is also too old, lateText is added to text. The delay results from the same
// error, so it gets no alert of its own.
func failedJobAlert(job *api.JobState, text, lateText string, advice remedy) finding {
	alert := finding{
		For:        job.FailingFor,
		Text:       text,
		Detail:     job.Error,
		Cause:      job.Cause,
		Remedy:     advice,
		NamesCause: true,
	}
	if job.Age > job.MaxAge {
		alert.Text += ", and " + lateText
		alert.Detail += ". " + newestText(job)
	}
	return alert
}

// backupFailed reports backup jobs whose last attempt has failed.
func backupFailed(_ *view, volume *api.VolumeStatus, found func(finding)) {
	for _, backup := range volume.Backups {
		if backup.Error == "" {
			continue
		}

		text := " has failed"
		backUp := holdfast("backup", "run", volume.Name, backup.Name)
		remedy := join(other(fixCause), run(", then run ", backUp))
		if backup.Damaged {
			text = " has a damaged repository"
			remedy = join(other("Check its storage"), run(", then run ", backUp.with("--full")))
		}
		found(failedJobAlert(&backup.JobState, "backup job "+backup.Name+text, "has no recent backup", remedy))
	}
}

// backupOld reports backup jobs whose newest backup is too old. It leaves those with an error to
// backupFailed.
func backupOld(_ *view, volume *api.VolumeStatus, found func(finding)) {
	for _, backup := range volume.Backups {
		remedy := run("Run ", holdfast("backup", "run", volume.Name, backup.Name))
		if backup.Progress != "" {
			remedy = join(
				wait("Wait for the running backup"),
				run(", whose progress ", holdfast("backup", "list")),
				prose(" shows"),
			)
		}

		if backup.Age > backup.MaxAge && backup.Error == "" {
			found(finding{
				For:    backup.Age - backup.MaxAge,
				Text:   "backup job " + backup.Name + " has no recent backup",
				Detail: newestText(&backup.JobState),
				Remedy: remedy,
			})
		}
	}
}

// mirrorFailed reports mirrors whose transfers keep failing.
func mirrorFailed(_ *view, volume *api.VolumeStatus, found func(finding)) {
	for _, mirror := range volume.Mirrors {
		text := " cannot send its changes"
		remedy := join(other(fixCause), run(", then run ", holdfast("mirror", "sync", volume.Name, mirror.Export)))
		if mirror.ReadOnly {
			text = " cannot receive changes"
			remedy = join(other(fixCause), wait(", and the other cluster sends them within five minutes"))
		}

		needsAttention := mirror.FailingFor >= mirrorGrace || mirror.Age > mirror.MaxAge
		if mirror.Error != "" && needsAttention {
			found(failedJobAlert(&mirror.JobState, "the mirror of "+mirror.Export+text, "is lagging", remedy))
		}
	}
}

// mirrorLag reports mirrors that are too far behind. It leaves those with an error to mirrorFailed.
func mirrorLag(_ *view, volume *api.VolumeStatus, found func(finding)) {
	for _, mirror := range volume.Mirrors {
		if mirror.Age > mirror.MaxAge && mirror.Error == "" {
			found(finding{
				For:    mirror.Age - mirror.MaxAge,
				Text:   "the mirror of " + mirror.Export + " is lagging",
				Detail: newestText(&mirror.JobState),
				Remedy: join(
					other("Check that the writable side is up"),
					other(", and that the network between the clusters keeps up with its changes"),
				),
			})
		}
	}
}

func newestText(job *api.JobState) string {
	if job.Newest.IsZero() {
		return "No complete copy is known"
	}
	return "The newest complete copy is from " + job.Newest.UTC().Format(time.RFC3339)
}
