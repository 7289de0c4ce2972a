package metrics

import "holdfast/client/api"

// jobGauges describes a backup job or a mirror. The volume's leader reports them.
type jobGauges struct{ age, limit, failing, sent statusMetric }

var (
	backupGauges = jobGauges{
		age: newGauge("backup_age_seconds", "Age of the job's newest backup, or how long it has had none.",
			"volume", "backup"),
		limit:   newGauge("backup_max_age_seconds", "The age that raises an alert.", "volume", "backup"),
		failing: newGauge("backup_failing", "Whether the job's last attempt has failed: 1 or 0.", "volume", "backup"),
		sent: newCounter("backup_sent_bytes_total", "File data that the job has read, before compression.",
			"volume", "backup"),
	}
	mirrorGauges = jobGauges{
		age: newGauge("mirror_lag_seconds", "Age of the newest snapshot that both sides of the mirror have.",
			"volume", "export"),
		limit: newGauge("mirror_max_lag_seconds", "The lag that raises an alert.", "volume", "export"),
		failing: newGauge("mirror_failing", "Whether the mirror's last transfer has failed: 1 or 0.",
			"volume", "export"),
		sent: newCounter("mirror_transferred_bytes_total",
			"File data that this side has sent or received, before compression.", "volume", "export"),
	}
	mirrorReadOnly = newGauge("mirror_read_only", "Whether this side of the mirror is the one that receives: 1 or 0.",
		"volume", "export")
)

func emitOffsite(emit emitFunc, volume *api.VolumeStatus) {
	emitJob := func(gauges *jobGauges, job *api.JobState, name string) {
		emit(gauges.age, job.Age.Seconds(), volume.Name, name)
		emit(gauges.limit, job.MaxAge.Seconds(), volume.Name, name)
		emit(gauges.failing, boolValue(job.Error != ""), volume.Name, name)
		emit(gauges.sent, float64(job.SentBytes), volume.Name, name)
	}

	for _, backup := range volume.Backups {
		emitJob(&backupGauges, &backup.JobState, backup.Name)
	}
	for _, mirror := range volume.Mirrors {
		emitJob(&mirrorGauges, &mirror.JobState, mirror.Export)
		emit(mirrorReadOnly, boolValue(mirror.ReadOnly), volume.Name, mirror.Export)
	}
}
