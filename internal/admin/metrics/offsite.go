package metrics

import "holdfast/client/api"

// jobGauges describes a backup job or a mirror. The volume's leader reports them.
type jobGauges struct{ age, limit, failing, sent gauge }

var (
	backupGauges = jobGauges{
		age:     newGauge("backup_age_seconds", "Age of the job's newest backup, or how long it has had none.", "volume", "backup"),
		limit:   newGauge("backup_max_age_seconds", "The age that raises an alert.", "volume", "backup"),
		failing: newGauge("backup_failing", "Whether the job's last attempt has failed: 1 or 0.", "volume", "backup"),
		sent:    newCounter("backup_sent_bytes_total", "File data that the job has read, before compression.", "volume", "backup"),
	}
	mirrorGauges = jobGauges{
		age:     newGauge("mirror_lag_seconds", "Age of the newest snapshot that both sides of the mirror have.", "volume", "export"),
		limit:   newGauge("mirror_max_lag_seconds", "The lag that raises an alert.", "volume", "export"),
		failing: newGauge("mirror_failing", "Whether the mirror's last transfer has failed: 1 or 0.", "volume", "export"),
		sent:    newCounter("mirror_transferred_bytes_total", "File data that this side has sent or received, before compression.", "volume", "export"),
	}
	mirrorReadOnly = newGauge("mirror_read_only", "Whether this side of the mirror is the one that receives: 1 or 0.", "volume", "export")
)

func emitOffsite(emit func(g gauge, value float64, labels ...string), v *api.VolumeStatus) {
	job := func(g *jobGauges, s *api.JobState, name string) {
		emit(g.age, s.Age.Seconds(), v.Name, name)
		emit(g.limit, s.MaxAge.Seconds(), v.Name, name)
		emit(g.failing, boolValue(s.Error != ""), v.Name, name)
		emit(g.sent, float64(s.SentBytes), v.Name, name)
	}
	for _, b := range v.Backups {
		job(&backupGauges, &b.JobState, b.Name)
	}
	for _, m := range v.Mirrors {
		job(&mirrorGauges, &m.JobState, m.Export)
		emit(mirrorReadOnly, boolValue(m.ReadOnly), v.Name, m.Export)
	}
}
