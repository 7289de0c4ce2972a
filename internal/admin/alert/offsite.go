package alert

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"holdfast/client/api"
)

// mirrorGrace is how long a mirror's transfers may fail, as they do during a failover.
const mirrorGrace = time.Minute

// unreadyGrace is how long a node may be unable to run a job, as while it mounts a directory.
const unreadyGrace = 20 * time.Second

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

// jobUnready reports the nodes that could not run a backup job or a mirror, with one alert for each
// job. It leaves a job that has failed to its own alert.
func jobUnready(_ *view, volume *api.VolumeStatus, found func(finding)) {
	faultsOf := map[string][]api.Fault{} // by the job's title
	for _, fault := range volume.Faults {
		switch fault.Kind {
		case api.FaultBackupUnready:
			title := "backup job " + fault.Setting
			faultsOf[title] = append(faultsOf[title], fault)
		case api.FaultMirrorUnready:
			title := "the mirror of " + fault.Setting
			faultsOf[title] = append(faultsOf[title], fault)
		}
	}

	for _, backup := range volume.Backups {
		if backup.Error != "" {
			delete(faultsOf, "backup job "+backup.Name)
		}
	}
	for _, mirror := range volume.Mirrors {
		if mirror.Error != "" {
			delete(faultsOf, "the mirror of "+mirror.Export)
		}
	}

	for _, title := range slices.Sorted(maps.Keys(faultsOf)) {
		faults := faultsOf[title]
		oldest := slices.MaxFunc(faults, func(a, b api.Fault) int { return cmp.Compare(a.For, b.For) })
		alert := finding{
			Node:       oldest.Node,
			For:        oldest.For,
			Text:       "node " + oldest.Node + " could not run " + title,
			Detail:     oldest.Detail,
			NamesCause: true,
		}

		var nodes []string
		for _, fault := range faults {
			nodes = append(nodes, fault.Node)
		}
		if len(nodes) > 1 {
			alert.Node = ""
			alert.Text = "nodes " + api.List(nodes) + " could not run " + title
			alert.Detail = "on node " + faults[0].Node + ", " + faults[0].Detail
		}
		alert.Remedy = other(fixCause, nodes...)
		found(alert)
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
