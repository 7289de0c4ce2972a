package alert

import (
	"fmt"
	"strings"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
)

// eachSummary builds a rule about the contents of volumes.
func eachSummary(one func(v *api.VolumeStatus, d *api.DatasetSummary, found func(api.Alert))) func(s *view, found func(api.Alert)) {
	return eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
		if v.Datasets != nil {
			one(v, v.Datasets, found)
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

// quotaAlert describes a quota that is nearly used up. owner is the flag that selects it, if any.
func quotaAlert(v *api.VolumeStatus, q *api.QuotaUse, subject, owner string) api.Alert {
	limit := humanize.IBytes(q.Limit.Bytes)
	flag := " --size SIZE"
	used := q.Used.Fraction(q.Limit)
	files := used > q.Used.Fraction(api.Usage{Bytes: q.Limit.Bytes})
	if files {
		limit = fmt.Sprintf("%d files", q.Limit.Files)
		flag = " --files COUNT"
	}
	remedy := "run `holdfast quota set " + v.Name + " " + shellWord(q.Path) + owner + flag + "`"
	if q.Claim != "" && !files {
		remedy = "expand the Kubernetes claim " + q.Claim
	}
	return api.Alert{Text: fmt.Sprintf("%s has used %d %% of its quota of %s", subject, int(100*used), limit), Remedy: "Remove files, or " + remedy}
}

var exportQuota = eachSummary(func(v *api.VolumeStatus, d *api.DatasetSummary, found func(api.Alert)) {
	for i := range d.ExportQuotas {
		if q := &d.ExportQuotas[i]; q.Used.Fraction(q.Limit) >= api.QuotaWarning {
			found(quotaAlert(v, q, "export "+q.Path, ""))
		}
	}
})

var ownerQuota = eachSummary(func(v *api.VolumeStatus, d *api.DatasetSummary, found func(api.Alert)) {
	for i := range d.OwnerQuotas {
		if q := &d.OwnerQuotas[i]; q.Used.Fraction(q.Limit) >= api.QuotaWarning {
			a := quotaAlert(v, q, fmt.Sprintf("%s %d in %s", q.Kind, q.ID, q.Path), fmt.Sprintf(" --%s %d", q.Kind, q.ID))
			if i == api.MaxSummarized-1 {
				a.Detail = fmt.Sprintf("%d quotas are nearly used up, and `holdfast quota list %s PATH` shows those of an export", d.NearLimit, v.Name)
			}
			found(a)
		}
	}
})

var exportProblem = eachSummary(func(_ *api.VolumeStatus, d *api.DatasetSummary, found func(api.Alert)) {
	for _, t := range d.Problems {
		found(api.Alert{Text: "the snapshots and quotas of " + t.Path + " do not cover the same files as its export", Remedy: fixCause, NamesCause: true, Detail: t.Detail, Cause: t.Cause})
	}
})

var exportStalled = eachSummary(func(v *api.VolumeStatus, d *api.DatasetSummary, found func(api.Alert)) {
	for _, t := range d.Stalled {
		if t.Fields.Transfer == cause.Copy {
			continue // see copyInterrupted
		}

		remedy := stallRemedy(v, &t)
		found(api.Alert{
			Text:       "an operation on " + t.Path + " is unfinished, and its clients have to wait",
			Remedy:     remedy,
			NamesCause: remedy == fixCause,
			Detail:     t.Detail,
			Cause:      t.Cause,
		})
	}
})

// stallRemedy returns the remedy for an unfinished clone, rollback or restore.
func stallRemedy(v *api.VolumeStatus, t *api.ExportTrouble) string {
	switch t.Code {
	case cause.Running:
		if kind := t.Fields.Transfer; kind == cause.Rollback || kind == cause.Clone {
			return "Wait for the " + string(kind) + " to finish"
		}
		return "Wait for the restore to finish"
	case cause.Interrupted:
		return "Repeat the restore, or discard it with " + discardCommand(v, t.Path)
	case cause.NoSpace:
		return "Free space, or raise the volume's size or the export's quota"
	case cause.Inconsistent:
		return "Its source is inconsistent, so run `holdfast volume check " + v.Name + "`"
	}
	return fixCause // the leader runs another release
}

func discardCommand(v *api.VolumeStatus, path string) string {
	return fmt.Sprintf("`holdfast export remove %s %s --delete-data`", v.Name, shellWord(path))
}

var copyInterrupted = eachSummary(func(_ *api.VolumeStatus, d *api.DatasetSummary, found func(api.Alert)) {
	var paths []string
	for _, t := range d.Stalled {
		if t.Fields.Transfer == cause.Copy {
			paths = append(paths, t.Path)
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

var scheduleFailed = eachSummary(func(_ *api.VolumeStatus, d *api.DatasetSummary, found func(api.Alert)) {
	for _, t := range d.Unscheduled {
		found(api.Alert{Text: "the snapshot schedule of " + t.Path + " is failing", Remedy: fixCause + ", and the missing snapshot is taken within a minute", NamesCause: true, Detail: t.Detail, Cause: t.Cause})
	}
})
