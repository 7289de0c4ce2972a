package metrics

import (
	"slices"
	"strconv"

	"holdfast/client/api"
)

// A volume may have thousands of exports and users, so only those in its summary have series.
var (
	snapshots     = newGauge("volume_snapshots", "Snapshots of all exports of the volume.", "volume")
	snapshotBytes = newGauge("volume_snapshot_bytes", "Space that only snapshots hold.", "volume")
	nearLimit     = newGauge("volume_quotas_near_limit", "Quotas of exports, users and groups that are used to 90 % or more.", "volume")
	exportBytes   = newGauge("export_used_bytes", "Data in one of the volume's ten largest exports, without snapshots.", "volume", "export")
	exportFiles   = newGauge("export_used_files", "Files in one of the volume's ten largest exports.", "volume", "export")
	quotaUsed     = newGauge("quota_used_ratio", "Used fraction of the bytes or files of a quota, for the volume's ten fullest exports and ten fullest users or groups.", "volume", "export", "owner")
)

func emitDatasets(emit func(g gauge, value float64, labels ...string), volume string, d *api.DatasetSummary) {
	if d == nil {
		return
	}
	emit(snapshots, float64(d.Snapshots), volume)
	emit(snapshotBytes, float64(d.SnapshotBytes), volume)
	emit(nearLimit, float64(d.NearLimit), volume)
	for _, q := range d.Largest {
		emit(exportBytes, float64(q.Used.Bytes), volume, q.Path)
		emit(exportFiles, float64(q.Used.Files), volume, q.Path)
	}
	for _, q := range slices.Concat(d.ExportQuotas, d.OwnerQuotas) {
		owner := ""
		if q.Kind != "" {
			owner = q.Kind + ":" + strconv.FormatUint(uint64(q.ID), 10)
		}
		emit(quotaUsed, q.Used.Fraction(q.Limit), volume, q.Path, owner)
	}
}
