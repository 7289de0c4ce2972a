package alert

import (
	"fmt"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/lists"
)

// auditLoss raises one alert for a volume, because all copies usually lose the same records.
func auditLoss(status *view, found func(finding)) {
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		fault := lists.Find(volume.Faults, func(f *api.Fault) bool { return f.Audit != nil })
		if fault == nil {
			continue
		}
		lost := fault.Audit

		alert := finding{
			Volume: volume.Name,
			Text:   fmt.Sprintf("its audit log has lost recent records, because %s filled it", culprit(lost)),
			Remedy: run("If that is ordinary work, run ",
				holdfast("volume", "set", volume.Name, "--audit-size", "SIZE").fillIn("SIZE")).when(api.IfWanted),
			Detail: fmt.Sprintf("Node %s last lost %d records, the youngest at the age of %v",
				fault.Node, lost.Records, lost.Age.Round(time.Second)),
		}
		if lost.DiskFull {
			alert.Text = fmt.Sprintf("its audit log has lost recent records of %s, because a disk was full",
				culprit(lost))
			alert.Remedy = freeSpace("Free space on the volume's disks", status.dataMembers(volume)...)
		}
		if lost.Export != "" {
			alert.Detail += ". Most were of the export " + lost.Export
		}
		found(alert)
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
