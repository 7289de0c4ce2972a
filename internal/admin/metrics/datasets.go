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
	nearLimit     = newGauge("volume_quotas_near_limit",
		"Quotas of exports, users and groups that are used to 90 % or more.", "volume")
	exportBytes = newGauge("export_used_bytes", "Data in one of the volume's ten largest exports, without snapshots.",
		"volume", "export")
	exportFiles = newGauge("export_used_files", "Files in one of the volume's ten largest exports.",
		"volume", "export")
	quotaUsed = newGauge("quota_used_ratio",
		"Used fraction of the bytes or files of a quota, for the volume's ten fullest exports and ten fullest "+
			"users or groups.", "volume", "export", "owner")
)

func emitDatasets(emit emitFunc, volume string, summary *api.DatasetSummary) {
	if summary == nil {
		return
	}

	emit(snapshots, float64(summary.Snapshots), volume)
	emit(snapshotBytes, float64(summary.SnapshotBytes), volume)
	emit(nearLimit, float64(summary.NearLimit), volume)

	for _, export := range summary.Largest {
		emit(exportBytes, float64(export.Used.Bytes), volume, export.Path)
		emit(exportFiles, float64(export.Used.Files), volume, export.Path)
	}

	for _, quota := range slices.Concat(summary.ExportQuotas, summary.OwnerQuotas) {
		// The quota of a whole export has no kind, and its owner label stays empty.
		owner := ""
		if quota.Kind != "" {
			owner = quota.Kind + ":" + strconv.FormatUint(uint64(quota.ID), 10)
		}
		emit(quotaUsed, quota.Used.Fraction(quota.Limit), volume, quota.Path, owner)
	}
}
