package alert

import (
	"slices"
	"sync"

	"holdfast/client/api"
	"holdfast/internal/base/lists"
	"holdfast/internal/cluster"
)

// outageAlertIndex returns the index of the alert about a failed node, copy or disk that explains
// symptom, or -1. A node or a disk that fails would otherwise raise an alert or two for each of its
// volumes.
func (s *view) outageAlertIndex(symptom *api.Alert) int {
	volume := s.Volume(symptom.Volume)
	if volume == nil {
		return -1
	}

	var failedNode string
	switch symptom.Code {
	case "replica-silent":
		failedNode = symptom.Node
	case "one-copy":
		// This alert names the node that remains, not the one that has failed.
		replica := lists.Find(volume.Replicas, isSilentCopy)
		if replica == nil {
			return -1
		}
		failedNode = replica.Node
	default:
		return -1
	}

	return slices.IndexFunc(s.alerts, func(alert api.Alert) bool {
		if alert.Node != failedNode {
			return false
		}
		copyDamaged := alert.Code == "replica-damaged" && alert.Volume == volume.Name
		diskLost := alert.Code == "disk-failed" && alert.Cause.Fields.Disk == volume.DiskOn(failedNode)
		return alert.Code == "node-silent" || alert.Code == "old-keys" || copyDamaged || diskLost
	})
}

// absorbSymptoms moves each alert that is only a symptom of another alert from s.alerts to
// s.symptoms, because a symptom's remedy would distract from the cause. causeOf returns the index
// in s.alerts of an alert's cause, or -1. note is called once for each symptom, and may change the
// cause. The cause then becomes at least as severe as the symptom. A cause without a volume of its
// own also lists the symptom's volume in Affects.
func (s *view) absorbSymptoms(causeOf func(*api.Alert) int, note func(cause, symptom *api.Alert)) {
	// The list holds pointers, because a later symptom may still change an alert that is kept.
	var kept []*api.Alert
	for i := range s.alerts {
		alert := &s.alerts[i]
		causeIndex := causeOf(alert)
		explainedByOther := causeIndex >= 0 && causeIndex != i
		if !explainedByOther {
			kept = append(kept, alert)
			continue
		}

		cause := &s.alerts[causeIndex]
		note(cause, alert)
		if rank(alert.Severity) > rank(cause.Severity) {
			cause.Severity = alert.Severity
		}
		spreadsToVolume := cause.Volume == "" && alert.Volume != ""
		if spreadsToVolume && !slices.Contains(cause.Affects, alert.Volume) {
			cause.Affects = append(cause.Affects, alert.Volume)
		}
		s.symptoms = append(s.symptoms, *alert)
	}

	s.alerts = nil
	for _, alert := range kept {
		s.alerts = append(s.alerts, *alert)
	}
}

// absorbOutageSymptoms removes the alerts about volumes that result from a failed node, copy or
// disk. The text of the alert about that failure names the affected volumes instead.
func (s *view) absorbOutageSymptoms() {
	// The volumes that are left with one copy are collected under the text of their cause.
	onOneDisk := map[string][]string{}
	s.absorbSymptoms(s.outageAlertIndex, func(cause, symptom *api.Alert) {
		if symptom.Code == "one-copy" {
			onOneDisk[cause.String()] = append(onOneDisk[cause.String()], symptom.Volume)
		}
	})

	for i := range s.alerts {
		alert := &s.alerts[i]
		if volumes := onOneDisk[alert.String()]; len(volumes) > 0 {
			alert.Text += ", and the latest data of " + volumesText(volumes) + " is on only one disk"
		} else if len(alert.Affects) > 0 && alert.Node != "" {
			// An alert without a node is about volumes, and names them already.
			alert.Text += ", which affects " + volumesText(alert.Affects)
		}
	}
}

// MayStillHold returns a function that reports whether the condition of an earlier alert may still
// hold, although the status no longer lists the alert. That is the case if a current alert includes
// the condition, or if the volume has no leader that has reported on it. The caller must not
// announce such an alert as over.
func MayStillHold(status *api.Status) func(cluster.AlertKey) bool {
	alertsAndSymptoms := sync.OnceValue(func() []api.Alert {
		result := evaluate(status)
		return append(result.alerts, result.symptoms...)
	})

	return func(key cluster.AlertKey) bool {
		for _, alert := range alertsAndSymptoms() {
			if covers(&alert, key) {
				return true
			}
		}

		if key.Code == api.AlertDiskFilling {
			// Only the node itself reports its disks.
			return slices.ContainsFunc(status.Nodes, func(node api.NodeStatus) bool {
				return node.Name == key.Node && len(node.Disks) == 0
			})
		}

		volume := status.Volume(key.Volume)
		if volume == nil {
			return false
		}
		unknown := isUnserved(volume) || volume.Safety == api.SafetyUnknown
		return unknown || jobAlertMayStillHold(volume, key.Code)
	}
}

// covers reports whether a current alert includes the condition of an earlier one.
func covers(alert *api.Alert, earlier cluster.AlertKey) bool {
	levels := []string{codeSpaceLow, codeNearlyFull, codeFull}
	earlierLevel := slices.Index(levels, earlier.Code)
	diskIsFuller := earlierLevel >= 0 && slices.Index(levels, alert.Code) >= earlierLevel
	volumeIsFuller := earlier.Code == codeSpaceLow && earlier.Volume != "" && alert.Code == codeSizeLimit
	if diskIsFuller || volumeIsFuller {
		// The disk has only become fuller, or full for other volumes too.
		return earlier.Volume == "" || concerns(alert, earlier.Volume)
	}
	return earlier == cluster.AlertKey{Code: alert.Code, Node: alert.Node, Volume: alert.Volume, Group: alert.Group}
}

// concerns reports whether an alert is about the named volume, alone or among others.
func concerns(alert *api.Alert, volume string) bool {
	return alert.Volume == volume || slices.Contains(alert.Affects, volume)
}

// jobAlertMayStillHold reports whether a backup job or a mirror of the volume may still be in the
// condition that an alert's code stands for.
func jobAlertMayStillHold(volume *api.VolumeStatus, code string) bool {
	mayLast := func(job api.JobState, failedCode, lateCode string) bool {
		switch code {
		case lateCode:
			return job.Age > job.MaxAge
		case failedCode:
			// A new leader does not know whether the job still fails until its first attempt has
			// ended.
			outcomePending := job.Newest.IsZero() && job.Progress != ""
			return job.Error != "" || outcomePending
		}
		return false
	}

	for _, backup := range volume.Backups {
		if mayLast(backup.JobState, "backup-failed", "backup-old") {
			return true
		}
	}
	for _, mirror := range volume.Mirrors {
		if mayLast(mirror.JobState, "mirror-failed", "mirror-lag") {
			return true
		}
	}
	return false
}
