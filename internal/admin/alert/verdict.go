package alert

import (
	"fmt"
	"slices"
	"strings"

	"holdfast/client/api"
)

// verdict summarizes the alerts in one line.
func (s *view) verdict() api.Verdict {
	worst := api.SeverityOK
	if len(s.alerts) > 0 {
		// The alerts are sorted, worst first.
		worst = s.alerts[0].Severity
	}
	return api.Verdict{Severity: worst, Text: s.summary(worst)}
}

// summary returns the text of the verdict, given the severity of the worst alert.
func (s *view) summary(worst api.Severity) string {
	// A possible removal puts all else in doubt. A known removal has its own text below.
	if text := s.rejectedVerdict(); text != "" && worst != api.SeverityRemoved {
		return text
	}

	// The summaries for reduced, at risk and down name the affected volumes. If there are none, as
	// when only a failover group is down, the text of the worst alert is used instead.
	volumes := s.volumesWith(worst)
	degraded := worst != api.SeverityOK && worst != api.SeverityAttention && rank(worst) <= rank(api.SeverityDown)
	if degraded && len(volumes) == 0 {
		fact := s.alerts[0]
		fact.Remedy = ""
		return fact.String() + "." + s.unresponsiveText()
	}

	switch worst {
	case api.SeverityRemoved:
		return "node " + s.Node +
			" is no longer part of the cluster. Its last known status is shown below. " +
			"For the current status, query another node."
	case api.SeverityCutOff:
		return s.cutOffSummary()
	case api.SeverityDown:
		return s.downSummary(volumes) + s.unresponsiveText()
	case api.SeverityRisk:
		return s.riskSummary(volumes) + s.unresponsiveText()
	case api.SeverityReduced:
		return s.reducedSummary(volumes) + s.unresponsiveText()
	case api.SeverityAttention:
		return s.attentionSummary()
	}
	return s.healthySummary()
}

// cutOffSummary returns the summary for a node that has no contact with the cluster.
func (s *view) cutOffSummary() string {
	if len(s.Nodes) == 0 {
		return "node " + s.Node + " has not been contacted by the cluster yet. Retry shortly, or query another node."
	}
	if s.CutOff() {
		return "node " + s.Node +
			" and the other nodes reject each other's certificates. Only its local view is shown below. " +
			"For the current status, query another node."
	}

	if i := slices.IndexFunc(s.alerts, func(a api.Alert) bool { return a.Code == codeFencing }); i >= 0 {
		return s.alerts[i].Text + ". It will continue alone once fencing completes."
	}
	return "node " + s.Node +
		" cannot reach any other node. The other nodes may still be serving, so query one of them. " +
		"Only this node's local view is shown below."
}

// downSummary returns the summary for volumes whose clients are waiting.
func (s *view) downSummary(volumes []string) string {
	var code string
	if i := slices.IndexFunc(s.alerts, func(a api.Alert) bool { return !s.onlyRefusesWrites(&a) }); i >= 0 {
		code = s.alerts[i].Code
	}

	if code == codeFull || code == codeDiskFull {
		return "requests to " + volumesText(volumes) + " are waiting because a disk is full."
	}
	if code == codeSizeLimit {
		return "writes to " + volumesText(volumes) + " are waiting for space."
	}
	return "clients of " + volumesText(volumes) + " are getting no response."
}

// riskSummary returns the summary for volumes that have lost data or would not survive another
// failure.
func (s *view) riskSummary(volumes []string) string {
	for i := range s.Volumes {
		if volume := &s.Volumes[i]; len(volume.LostFiles) > 0 {
			return "volume " + volume.Name + " is being served, but parts of some files cannot be read."
		}
	}

	ending := " or lose the latest data."
	if s.riskyVolumesHaveTwoCopies() {
		ending = " until a node returns."
		diskFailed := slices.ContainsFunc(s.alerts, func(a api.Alert) bool { return a.Code == "disk-failed" })
		if diskFailed && len(s.nodesIn(api.NodeSilent)) == 0 {
			ending = " until the disk that is out of use is back or replaced."
		}
	}

	shutOut := slices.ContainsFunc(s.alerts, func(a api.Alert) bool {
		return a.Code == codeShutOut || a.Code == codeUnanswered
	})
	if shutOut {
		return "some new clients cannot connect, and another failure would stop " + volumesText(volumes) + ending
	}
	return volumesText(volumes) + plural(volumes, " is", " are") + " being served, but another failure would stop " +
		plural(volumes, "it", "them") + ending
}

// reducedSummary returns the summary for volumes that are missing a copy, but would survive another
// failure.
func (s *view) reducedSummary(volumes []string) string {
	missingCopy := volumesText(volumes) + plural(volumes, " is missing", " are missing") + " a copy"
	if s.firstNonBenign() != nil {
		return missingCopy + ", and another problem needs your attention."
	}
	return "all volumes are served and can survive another failure, but " + missingCopy + "."
}

// healthySummary returns the summary for a cluster without alerts.
func (s *view) healthySummary() string {
	if len(s.Volumes) == 0 && len(s.Groups) > 0 {
		return "all failover groups are running as configured. Nothing to do."
	}
	if len(s.Volumes) == 0 {
		return "there are no volumes yet. Create one with `holdfast volume add NAME --address IP/LENGTH`."
	}

	if single := s.singleCopyVolumes(); len(single) > 0 {
		subject := volumesText(single)
		capitalized := strings.ToUpper(subject[:1]) + subject[1:]
		return "all volumes are served. " + capitalized + plural(single, " has", " have") +
			" one copy, as configured. If " + plural(single, "that disk fails, the", "a disk fails, its") +
			" data is lost."
	}
	return "all volumes are safe and served. Nothing to do."
}

// riskyVolumesHaveTwoCopies reports whether every volume at risk has its latest data on two disks.
func (s *view) riskyVolumesHaveTwoCopies() bool {
	for i := range s.Volumes {
		volume := &s.Volumes[i]
		onOneDisk := volume.OneCopy || count(volume.Replicas, isCurrent) < 2
		if volume.Safety == api.SafetyNone && onOneDisk {
			return false
		}
	}
	return true
}

// attentionSummary returns the summary for the case in which no volume is degraded.
func (s *view) attentionSummary() string {
	if alert := s.firstNonBenign(); alert != nil {
		// The volumes cannot be called safe and served, so the verdict quotes the alert without its
		// remedy.
		fact := *alert
		fact.Remedy = ""
		return fact.String() + "." + s.unresponsiveText()
	}

	switch {
	case len(s.Volumes) == 0 && len(s.Groups) > 0:
		return "no failover group is down, but something needs your attention." + s.unresponsiveText()
	case len(s.nodesIn(api.NodeSilent)) > 0:
		return "all volumes are safe and served." + s.unresponsiveText()
	}
	return "all volumes are safe and served, but something needs your attention."
}

// unresponsiveText returns a sentence that names the nodes that are not responding, or "".
func (s *view) unresponsiveText() string {
	silent := s.nodesIn(api.NodeSilent)
	if len(silent) == 0 {
		return ""
	}

	// A replaced node may be listed under another name, which would look like a new failure.
	if len(silent) == 1 && s.NodeNamed(silent[0]).Leaving {
		return " A lost node is being removed."
	}
	return plural(silent, " Node ", " Nodes ") + api.List(silent) + plural(silent, " is", " are") + " not responding."
}

// volumesWith lists the volumes that have an alert of the given severity.
func (s *view) volumesWith(severity api.Severity) []string {
	var names []string

	// An alert that is hidden as the symptom of another still counts for its volume.
	all := slices.Concat(s.alerts, s.symptoms)
	all = slices.DeleteFunc(all, func(a api.Alert) bool { return s.onlyRefusesWrites(&a) })
	for i := range s.Volumes {
		name := s.Volumes[i].Name
		if slices.ContainsFunc(all, func(a api.Alert) bool { return a.Severity == severity && a.Volume == name }) {
			names = append(names, name)
		}
	}
	return names
}

// maxNamedVolumes is the number of volumes up to which volumesText names them. Beyond that, it
// gives only their number.
const maxNamedVolumes = 4

// volumesText returns a phrase for the named volumes, or "" if there are none.
func volumesText(names []string) string {
	switch {
	case len(names) == 0:
		return ""
	case len(names) > maxNamedVolumes:
		return fmt.Sprintf("%d volumes", len(names))
	}
	return plural(names, "volume ", "volumes ") + api.List(names)
}

// singleCopyVolumes lists the volumes that are configured with only one copy.
func (s *view) singleCopyVolumes() []string {
	var names []string
	for i := range s.Volumes {
		volume := &s.Volumes[i]
		if volume.Copies != 1 {
			continue
		}

		// A volume on a failover group's storage always has Copies set to 1, because redundancy is
		// up to that storage. It is listed only if the group has no second node.
		onNodesOwnDisk := volume.Group == ""
		group := s.GroupOf(volume)
		onSingleNodeGroup := group != nil && len(group.Nodes) == 1
		if onNodesOwnDisk || onSingleNodeGroup {
			names = append(names, volume.Name)
		}
	}
	return names
}
