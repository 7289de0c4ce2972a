package alert

import (
	"fmt"
	"strings"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
)

// eachSummary builds a rule that applies a check to the dataset summary of every volume that has
// one.
func eachSummary(check func(*api.VolumeStatus, *api.DatasetSummary, func(api.Alert))) findFunc {
	return eachVolume(func(_ *view, volume *api.VolumeStatus, found func(api.Alert)) {
		if volume.Datasets != nil {
			check(volume, volume.Datasets, found)
		}
	})
}

// shellWord quotes a path for a command that the reader may copy.
func shellWord(word string) string {
	if strings.ContainsAny(word, " \t\"'`$&;|<>()*?!#\\{}[]~") {
		return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	return word
}

// quotaAlert describes a quota that is nearly used up. subject names the export, user or group that
// has the quota. ownerFlag selects the user or group in `holdfast quota set`, as in " --user 1000",
// and is empty for the quota of a whole export.
func quotaAlert(volume *api.VolumeStatus, quota *api.QuotaUse, subject, ownerFlag string) api.Alert {
	// A quota limits both bytes and files. The alert is about the one that is closer to its limit.
	used := quota.Used.Fraction(quota.Limit)
	bytesUsed := quota.Used.Fraction(api.Usage{Bytes: quota.Limit.Bytes})
	filesAreScarcer := used > bytesUsed

	limit := humanize.IBytes(quota.Limit.Bytes)
	flag := " --size SIZE"
	if filesAreScarcer {
		limit = fmt.Sprintf("%d files", quota.Limit.Files)
		flag = " --files COUNT"
	}

	remedy := "run `holdfast quota set " + volume.Name + " " + shellWord(quota.Path) + ownerFlag + flag + "`"
	if quota.Claim != "" && !filesAreScarcer {
		remedy = "expand the Kubernetes claim " + quota.Claim
	}

	return api.Alert{
		Text:   fmt.Sprintf("%s has used %d %% of its quota of %s", subject, int(100*used), limit),
		Remedy: "Remove files, or " + remedy,
	}
}

// exportQuota reports exports that have nearly used up their quotas.
var exportQuota = eachSummary(func(volume *api.VolumeStatus, summary *api.DatasetSummary, found func(api.Alert)) {
	for i := range summary.ExportQuotas {
		if quota := &summary.ExportQuotas[i]; quota.Used.Fraction(quota.Limit) >= api.QuotaWarning {
			found(quotaAlert(volume, quota, "export "+quota.Path, "" /* ownerFlag */))
		}
	}
})

// ownerQuota reports users and groups that have nearly used up their quotas.
var ownerQuota = eachSummary(func(volume *api.VolumeStatus, summary *api.DatasetSummary, found func(api.Alert)) {
	for i := range summary.OwnerQuotas {
		quota := &summary.OwnerQuotas[i]
		if quota.Used.Fraction(quota.Limit) >= api.QuotaWarning {
			subject := fmt.Sprintf("%s %d in %s", quota.Kind, quota.ID, quota.Path)
			ownerFlag := fmt.Sprintf(" --%s %d", quota.Kind, quota.ID)
			alert := quotaAlert(volume, quota, subject, ownerFlag)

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
var exportProblem = eachSummary(func(_ *api.VolumeStatus, summary *api.DatasetSummary, found func(api.Alert)) {
	for _, trouble := range summary.Problems {
		found(api.Alert{
			Text:       "the snapshots and quotas of " + trouble.Path + " do not cover the same files as its export",
			Remedy:     fixCause,
			NamesCause: true,
			Detail:     trouble.Detail,
			Cause:      trouble.Cause,
		})
	}
})

// exportStalled reports unfinished clones, rollbacks and restores that keep clients waiting.
var exportStalled = eachSummary(func(volume *api.VolumeStatus, summary *api.DatasetSummary, found func(api.Alert)) {
	for _, trouble := range summary.Stalled {
		if trouble.Fields.Transfer == cause.Copy {
			continue // copyInterrupted reports it.
		}

		remedy := stallRemedy(volume, &trouble)
		found(api.Alert{
			Text:       "an operation on " + trouble.Path + " is unfinished, and its clients have to wait",
			Remedy:     remedy,
			NamesCause: remedy == fixCause,
			Detail:     trouble.Detail,
			Cause:      trouble.Cause,
		})
	}
})

// stallRemedy returns the remedy for an unfinished clone, rollback or restore.
func stallRemedy(volume *api.VolumeStatus, trouble *api.ExportTrouble) string {
	switch trouble.Code {
	case cause.Running:
		if kind := trouble.Fields.Transfer; kind == cause.Rollback || kind == cause.Clone {
			return "Wait for the " + string(kind) + " to finish"
		}
		return "Wait for the restore to finish"
	case cause.Interrupted:
		return "Repeat the restore, or discard it with " + discardCommand(volume, trouble.Path)
	case cause.NoSpace:
		return "Free space, or raise the volume's size or the export's quota"
	case cause.Inconsistent:
		return "Its source is inconsistent, so run `holdfast volume check " + volume.Name + "`"
	}

	// An unknown code comes from a leader that runs another release.
	return fixCause
}

func discardCommand(volume *api.VolumeStatus, path string) string {
	return fmt.Sprintf("`holdfast export remove %s %s --delete-data`", volume.Name, shellWord(path))
}

// copyInterrupted raises one alert for all exports that a pass of `holdfast switch copy` has left
// unfinished.
var copyInterrupted = eachSummary(func(_ *api.VolumeStatus, summary *api.DatasetSummary, found func(api.Alert)) {
	var paths []string
	for _, trouble := range summary.Stalled {
		if trouble.Fields.Transfer == cause.Copy {
			paths = append(paths, trouble.Path)
		}
	}

	if len(paths) > 0 {
		found(api.Alert{
			Text:   "the last pass of the copy from the old server was interrupted",
			Remedy: "Run `holdfast switch copy` again",
			Detail: "What has been copied is kept. The pass did not finish " + api.List(paths),
		})
	}
})

// scheduleFailed reports exports whose scheduled snapshots fail.
var scheduleFailed = eachSummary(func(_ *api.VolumeStatus, summary *api.DatasetSummary, found func(api.Alert)) {
	for _, trouble := range summary.Unscheduled {
		found(api.Alert{
			Text:       "the snapshot schedule of " + trouble.Path + " is failing",
			Remedy:     fixCause + ", and the missing snapshot is taken within a minute",
			NamesCause: true,
			Detail:     trouble.Detail,
			Cause:      trouble.Cause,
		})
	}
})
