package alert

import (
	"fmt"
	"slices"
	"time"

	"holdfast/client/api"
)

// auditLoss raises one alert for a volume, because all copies usually lose the same records.
func auditLoss(s *view, found func(api.Alert)) {
	for i := range s.Volumes {
		v := &s.Volumes[i]
		at := slices.IndexFunc(v.Faults, func(f api.Fault) bool { return f.Audit != nil })
		if at < 0 {
			continue
		}
		node := v.Faults[at].Node
		lost := v.Faults[at].Audit

		a := api.Alert{
			Volume: v.Name,
			Text:   fmt.Sprintf("its audit log has lost recent records, because %s filled it", culprit(lost)),
			Remedy: fmt.Sprintf("If that is ordinary work, run `holdfast volume set %s --audit-size SIZE`", v.Name),
			Detail: fmt.Sprintf("Node %s last lost %d records, the youngest at the age of %v", node, lost.Records, lost.Age.Round(time.Second)),
		}
		if lost.DiskFull {
			a.Text = fmt.Sprintf("its audit log has lost recent records of %s, because a disk was full", culprit(lost))
			a.Remedy = "Free space on the volume's disks"
		}
		if lost.Export != "" {
			a.Detail += ". Most were of the export " + lost.Export
		}
		found(a)
	}
}

// culprit names the users whose records were lost.
func culprit(lost *api.AuditLoss) string {
	name := "several users"
	if lost.User != "" {
		name = "user " + api.Printable(lost.User)
	}
	if lost.Client != "" {
		name += " on " + lost.Client
	}
	return name
}
