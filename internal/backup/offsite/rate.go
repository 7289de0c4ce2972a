package offsite

import (
	"reflect"

	"holdfast/internal/cluster/config"
)

// A job's rate is the one setting that changes while the job runs. Any other change restarts it.

// runsAs reports whether the job can go on with the given settings, which are nil if it is removed.
func (b *backupJob) runsAs(next *config.Backup) bool {
	if next == nil {
		return false
	}
	current := b.spec
	current.Rate = next.Rate
	return reflect.DeepEqual(&current, next)
}

// currentRate returns the job's limit in bytes per second, or 0.
func (b *backupJob) currentRate() uint64 {
	if spec := b.Spec().Backup(b.spec.Name); spec != nil {
		return uint64(spec.Rate)
	}
	return uint64(b.spec.Rate)
}

// runsAs is like backupJob.runsAs.
func (m *mirrorJob) runsAs(next *config.Mirror) bool {
	if next == nil {
		return false
	}
	current := m.spec
	current.Rate = next.Rate
	return reflect.DeepEqual(&current, next)
}

// currentRate is like backupJob.currentRate.
func (m *mirrorJob) currentRate() uint64 {
	if spec := m.Spec().Mirror(m.spec.Export); spec != nil {
		return uint64(spec.Rate)
	}
	return uint64(m.spec.Rate)
}
