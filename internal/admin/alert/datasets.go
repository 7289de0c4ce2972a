package alert

import (
	"fmt"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
)

// eachSummary builds a rule that applies a check to the dataset summary of every volume that has
// one.
func eachSummary(check func(*api.VolumeStatus, *api.DatasetSummary, func(finding))) findFunc {
	return eachVolume(func(_ *view, volume *api.VolumeStatus, found func(finding)) {
		if volume.Datasets != nil {
			check(volume, volume.Datasets, found)
		}
	})
}

// quotaAlert describes a quota that is nearly used up. subject names the export, user or group that
// has the quota. ownerFlag selects the user or group in `holdfast quota set`, as in "--user",
// "1000", and is empty for the quota of a whole export.
func quotaAlert(volume *api.VolumeStatus, quota *api.QuotaUse, subject string, ownerFlag ...string) finding {
	// A quota limits both bytes and files. The alert is about the one that is closer to its limit.
	used := quota.Used.Fraction(quota.Limit)
	bytesUsed := quota.Used.Fraction(api.Usage{Bytes: quota.Limit.Bytes})
	filesAreScarcer := used > bytesUsed

	limit := humanize.IBytes(quota.Limit.Bytes)
	flag, value := "--size", "SIZE"
	if filesAreScarcer {
		limit = fmt.Sprintf("%d files", quota.Limit.Files)
		flag, value = "--files", "COUNT"
	}

	setQuota := holdfast("quota", "set", volume.Name, quota.Path).with(ownerFlag...).with(flag, value).fillIn(value)
	raise := run("run ", setQuota)
	if quota.Claim != "" && !filesAreScarcer {
		raise = other("expand the Kubernetes claim " + quota.Claim)
	}

	return finding{
		Text:   fmt.Sprintf("%s has used %d %% of its quota of %s", subject, int(100*used), limit),
		Remedy: join(other("Remove files, or "), raise).when(api.IfWanted),
	}
}

// exportQuota reports exports that have used most or all of their quotas.
var exportQuota = eachSummary(func(volume *api.VolumeStatus, summary *api.DatasetSummary, found func(finding)) {
	for i := range summary.ExportQuotas {
		quota := &summary.ExportQuotas[i]
		if quota.Used.Fraction(quota.Limit) < api.QuotaWarning {
			continue
		}

		alert := quotaAlert(volume, quota, "export "+quota.Path)
		if isUsedUp(quota) {
			// The severity stays. A quota exists so that one tenant cannot cause trouble for all,
			// and that includes making the cluster look as if it were down.
			alert.Text = "clients cannot write because " + alert.Text
		}
		found(alert)
	}
})

// isUsedUp reports whether a quota has no room for another file, or for an ordinary write. A write
// is refused as a whole, so the last bytes of a quota usually stay unused.
func isUsedUp(quota *api.QuotaUse) bool {
	const ordinaryWrite = 1 << 20
	used, limit := quota.Used, quota.Limit

	outOfFiles := limit.Files > 0 && used.Files >= limit.Files
	outOfBytes := limit.Bytes > 0 && used.Bytes >= limit.Bytes-min(ordinaryWrite-1, limit.Bytes/100)
	return outOfFiles || outOfBytes
}

// ownerQuota reports users and groups that have nearly used up their quotas.
var ownerQuota = eachSummary(func(volume *api.VolumeStatus, summary *api.DatasetSummary, found func(finding)) {
	for i := range summary.OwnerQuotas {
		quota := &summary.OwnerQuotas[i]
		if quota.Used.Fraction(quota.Limit) >= api.QuotaWarning {
			subject := quota.Owner() + " in " + quota.Path
			alert := quotaAlert(volume, quota, subject, fmt.Sprint("--", quota.Kind), fmt.Sprint(quota.ID))

			// A summary has no room for more quotas, so the last alert says where to find the rest.
			if i == api.MaxSummarized-1 {
				alert.Detail = fmt.Sprintf(
					"%d quotas are nearly used up, and `holdfast quota list %s PATH` shows those of an export",
					summary.NearLimit, volume.Name)
			}
			found(alert)
		}
	}
})

// exportProblem reports exports whose files are not the same as those of their datasets, to which
// snapshots and quotas apply; see api.Dataset.Problem.
var exportProblem = eachSummary(func(_ *api.VolumeStatus, summary *api.DatasetSummary, found func(finding)) {
	for _, trouble := range summary.Problems {
		found(finding{
			Text:       "the snapshots and quotas of " + trouble.Path + " do not cover the same files as its export",
			Remedy:     other(fixCause),
			NamesCause: true,
			Detail:     trouble.Detail,
			Cause:      trouble.Cause,
		})
	}
})

// exportStalled reports unfinished clones, rollbacks and restores that keep clients waiting.
var exportStalled = eachVolume(func(status *view, volume *api.VolumeStatus, found func(finding)) {
	if volume.Datasets == nil {
		return
	}

	for _, trouble := range volume.Datasets.Stalled {
		if trouble.Fields.Transfer == cause.Copy {
			continue // copyInterrupted reports it.
		}

		remedy := status.stallRemedy(volume, &trouble)
		found(finding{
			Text:       "an operation on " + trouble.Path + " is unfinished, and its clients have to wait",
			Remedy:     remedy,
			NamesCause: remedy.text == fixCause,
			Detail:     trouble.Detail,
			Cause:      trouble.Cause,
		})
	}
})

// stallRemedy returns the remedy for an unfinished clone, rollback or restore.
func (s *view) stallRemedy(volume *api.VolumeStatus, trouble *api.ExportTrouble) remedy {
	switch trouble.Code {
	case cause.Running:
		if kind := trouble.Fields.Transfer; kind == cause.Rollback || kind == cause.Clone {
			return wait("Wait for the " + string(kind) + " to finish")
		}
		return wait("Wait for the restore to finish")
	case cause.Interrupted:
		return join(other("Repeat the restore"), discardRemedy(volume, trouble.Path))
	case cause.NoSpace:
		return join(
			freeSpace("Free space", s.dataMembers(volume)...),
			other(", or raise the volume's size or the export's quota").when(api.IfWanted),
		)
	case cause.Inconsistent:
		return run("Its source is inconsistent, so run ", holdfast("volume", "check", volume.Name))
	}

	// An unknown code comes from a leader that runs another release.
	return other(fixCause)
}

// discardRemedy ends a sentence with the alternative of giving up an unfinished export.
func discardRemedy(volume *api.VolumeStatus, path string) remedy {
	remove := holdfast("export", "remove", volume.Name, path, "--delete-data")
	return run(", or discard it with ", remove).when(api.IfWanted)
}

// copyInterrupted raises one alert for all exports that a pass of `holdfast switch copy` has left
// unfinished.
var copyInterrupted = eachSummary(func(_ *api.VolumeStatus, summary *api.DatasetSummary, found func(finding)) {
	var paths []string
	for _, trouble := range summary.Stalled {
		if trouble.Fields.Transfer == cause.Copy {
			paths = append(paths, trouble.Path)
		}
	}

	if len(paths) > 0 {
		found(finding{
			Text:   "the last pass of the copy from the old server was interrupted",
			Remedy: join(run("Run ", holdfast("switch", "copy")), prose(" again")),
			Detail: "What has been copied is kept. The pass did not finish " + api.List(paths),
		})
	}
})

// scheduleFailed reports exports whose scheduled snapshots fail.
var scheduleFailed = eachSummary(func(_ *api.VolumeStatus, summary *api.DatasetSummary, found func(finding)) {
	for _, trouble := range summary.Unscheduled {
		advice := join(other(fixCause), wait(", and the missing snapshot is taken within a minute"))
		if trouble.Code == cause.Busy {
			advice = wait("Wait until this cause has passed")
		}

		found(finding{
			Text:       "the snapshot schedule of " + trouble.Path + " is failing",
			Remedy:     advice,
			NamesCause: true,
			Detail:     trouble.Detail,
			Cause:      trouble.Cause,
		})
	}
})
