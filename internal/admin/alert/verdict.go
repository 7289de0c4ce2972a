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
		worst = s.alerts[0].Severity
	}
	return api.Verdict{Severity: worst, Text: s.summary(worst)}
}

func (s *view) summary(worst api.Severity) string {
	if text := s.rejectedVerdict(); text != "" && worst != api.SeverityRemoved {
		return text
	}
	volumes := volumesText(s.volumesWith(worst))
	if volumes == "" && worst != api.SeverityOK && rank(worst) <= rank(api.SeverityDown) && worst != api.SeverityAttention {
		return s.alerts[0].Text + "." + s.unresponsiveText()
	}
	switch worst {
	case api.SeverityRemoved:
		return "node " + s.Node + " is no longer part of the cluster. Its last known status is shown below. For the current status, query another node."
	case api.SeverityCutOff:
		if len(s.Nodes) == 0 {
			return "node " + s.Node + " has not been contacted by the cluster yet. Retry shortly, or query another node."
		}
		if s.CutOff() {
			return "node " + s.Node + " and the other nodes reject each other's certificates. Only its local view is shown below. For the current status, query another node."
		}
		if i := slices.IndexFunc(s.alerts, func(a api.Alert) bool { return a.Code == codeFencing }); i >= 0 {
			return s.alerts[i].Text + ". It will continue alone once fencing completes."
		}
		return "node " + s.Node + " cannot reach any other node. The other nodes may still be serving, so query one of them. Only this node's local view is shown below."
	case api.SeverityDown:
		if code := s.alerts[0].Code; code == codeFull || code == codeDiskFull {
			return "requests to " + volumes + " are waiting because a disk is full." + s.unresponsiveText()
		}
		return "clients of " + volumes + " are getting no response." + s.unresponsiveText()
	case api.SeverityRisk:
		if i := slices.IndexFunc(s.Volumes, func(v api.VolumeStatus) bool { return len(v.LostFiles) > 0 }); i >= 0 {
			return "volume " + s.Volumes[i].Name + " is being served, but parts of some files cannot be read." + s.unresponsiveText()
		}
		next := " or lose the latest data."
		if s.onTwoDisks() {
			next = " until a node returns."
		}
		if slices.ContainsFunc(s.alerts, func(a api.Alert) bool { return a.Code == codeShutOut || a.Code == codeUnanswered }) {
			return "some new clients cannot connect, and another failure would stop " + volumes + next + s.unresponsiveText()
		}
		return volumes + plural(s.volumesWith(worst), " is", " are") + " being served, but another failure would stop " + plural(s.volumesWith(worst), "it", "them") + next + s.unresponsiveText()
	case api.SeverityReduced:
		if s.firstNonBenign() != nil {
			return volumes + plural(s.volumesWith(worst), " is missing", " are missing") + " a copy, and another problem needs your attention." + s.unresponsiveText()
		}
		return "all volumes are served and can survive another failure, but " + volumes + plural(s.volumesWith(worst), " is missing", " are missing") + " a copy." + s.unresponsiveText()
	case api.SeverityAttention:
		return s.attentionSummary()
	}
	if len(s.Volumes) == 0 && len(s.Groups) > 0 {
		return "all failover groups are running as configured. Nothing to do."
	}
	if len(s.Volumes) == 0 {
		return "there are no volumes yet. Create one with `holdfast volume create NAME --address IP/LENGTH`."
	}
	if single := s.singleCopyVolumes(); len(single) > 0 {
		subject := volumesText(single)
		return "all volumes are served. " + strings.ToUpper(subject[:1]) + subject[1:] + plural(single, " has", " have") +
			" one copy, as configured. If " + plural(single, "that disk fails, the", "a disk fails, its") + " data is lost."
	}
	return "all volumes are safe and served. Nothing to do."
}

// onTwoDisks reports whether every volume at risk has its latest data on two disks.
func (s *view) onTwoDisks() bool {
	return !slices.ContainsFunc(s.Volumes, func(v api.VolumeStatus) bool {
		return v.Safety == api.SafetyNone && (v.OneCopy || count(v.Replicas, isCurrent) < 2)
	})
}

// attentionSummary returns the summary for the case in which no volume is degraded.
func (s *view) attentionSummary() string {
	switch {
	case s.firstNonBenign() != nil:
		a := *s.firstNonBenign()
		a.Remedy = ""
		return a.String() + "." + s.unresponsiveText()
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
	return plural(silent, " Node ", " Nodes ") + api.List(silent) + plural(silent, " is", " are") + " not responding."
}

// volumesWith lists the volumes that have an alert of the given severity.
func (s *view) volumesWith(severity api.Severity) []string {
	var names []string
	all := slices.Concat(s.alerts, s.symptoms)
	for i := range s.Volumes {
		name := s.Volumes[i].Name
		if slices.ContainsFunc(all, func(a api.Alert) bool { return a.Severity == severity && a.Volume == name }) {
			names = append(names, name)
		}
	}
	return names
}

// maxNamed is the number of volumes up to which a verdict names them. The alerts name them all.
const maxNamed = 4

// volumesText returns a phrase for the named volumes, or "" if there are none.
func volumesText(names []string) string {
	switch {
	case len(names) == 0:
		return ""
	case len(names) > maxNamed:
		return fmt.Sprintf("%d volumes", len(names))
	}
	return plural(names, "volume ", "volumes ") + api.List(names)
}

// singleCopyVolumes lists the volumes that are configured with only one copy.
func (s *view) singleCopyVolumes() []string {
	var names []string
	for i := range s.Volumes {
		if v, g := &s.Volumes[i], s.GroupOf(&s.Volumes[i]); v.Copies == 1 && (v.Group == "" || (g != nil && len(g.Nodes) == 1)) {
			names = append(names, s.Volumes[i].Name)
		}
	}
	return names
}
