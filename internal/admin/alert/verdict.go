package alert

import (
	"slices"

	"holdfast/internal/admin/api"
)

// verdict sums the alerts up in a line.
func (s *view) verdict() api.Verdict {
	worst := api.SeverityOK
	if len(s.alerts) > 0 {
		worst = s.alerts[0].Severity
	}
	return api.Verdict{Severity: worst, Text: s.sum(worst)}
}

func (s *view) sum(worst api.Severity) string {
	if text := s.disowned(); text != "" && worst != api.SeverityRemoved {
		return text
	}
	volumes := s.volumes(worst)
	if volumes == "" && worst != api.SeverityOK && rank(worst) <= rank(api.SeverityDown) && worst != api.SeverityAttention {
		return s.alerts[0].Text + "." + s.silence()
	}
	switch worst {
	case api.SeverityRemoved:
		return "node " + s.Node + " is no longer part of the cluster. Below is what it knew last. For the present state, ask another node."
	case api.SeverityCutOff:
		if len(s.Nodes) == 0 {
			return "node " + s.Node + " has not heard from the cluster yet. Ask again in a moment, or ask another node."
		}
		if s.CutOff() {
			return "node " + s.Node + " and the others do not accept each other's certificates. Below is what this node knows by itself. For the present state, ask another node."
		}
		if i := slices.IndexFunc(s.alerts, func(a api.Alert) bool { return a.Code == codeFencing }); i >= 0 {
			return s.alerts[i].Text + ". It goes on alone when that is done."
		}
		return "node " + s.Node + " cannot reach any other node. The others may still serve: ask one of them. Below is what this node knows by itself."
	case api.SeverityDown:
		return "clients of " + volumes + " get no answer." + s.silence()
	case api.SeverityRisk:
		next := " or loses the newest data."
		if s.doubled() {
			next = " until a node is back."
		}
		if slices.ContainsFunc(s.alerts, func(a api.Alert) bool { return a.Code == codeShutOut || a.Code == codeUnanswered }) {
			return "new clients cannot connect everywhere, and the next failure stops " + volumes + next + s.silence()
		}
		return volumes + number(s.about(worst), " is", " are") + " served, but the next failure stops " + number(s.about(worst), "it", "them") + next + s.silence()
	case api.SeverityReduced:
		if s.doubt() != nil {
			return volumes + number(s.about(worst), " lacks", " lack") + " a copy, and something else needs your attention." + s.silence()
		}
		return "all volumes are served and survive another failure, but " + volumes + number(s.about(worst), " lacks", " lack") + " a copy." + s.silence()
	case api.SeverityAttention:
		return s.attention()
	}
	if len(s.Volumes) == 0 && len(s.Groups) > 0 {
		return "all failover groups run as configured. Nothing to do."
	}
	if len(s.Volumes) == 0 {
		return "there is no volume yet. Create one with `holdfast volume create`."
	}
	if single := s.single(); len(single) > 0 {
		return "all volumes are served. " + number(single, "Volume ", "Volumes ") + list(single) + number(single, " has", " have") +
			" one copy, as configured: if that disk fails, the data is lost."
	}
	return "all volumes are safe and served. Nothing to do."
}

// doubled reports whether each volume at risk has its newest data on two disks.
func (s *view) doubled() bool {
	return !slices.ContainsFunc(s.Volumes, func(v api.VolumeStatus) bool {
		copies := 0
		for i := range v.Replicas {
			if r := &v.Replicas[i]; r.InSync && r.Active && !r.Witness && !r.Learner {
				copies++
			}
		}
		return v.Safety == api.SafetyNone && (v.OneCopy || copies < 2)
	})
}

// attention is the sum where no volume lacks anything.
func (s *view) attention() string {
	moving := slices.IndexFunc(s.alerts, func(a api.Alert) bool { return a.Code == codeTakeover || a.Code == codeLeaderUnseen })
	switch {
	case moving >= 0 && s.alerts[moving].Code == codeTakeover:
		return "volume " + s.alerts[moving].Volume + " is being taken over. Ask again in a moment." + s.silence()
	case moving >= 0:
		return "node " + s.Node + " does not see the whole cluster: ask another node." + s.silence()
	case slices.ContainsFunc(s.alerts, func(a api.Alert) bool { return a.Code == codeShared }):
		return "all volumes are served, but another machine has the address of one, too, so that clients may wait." + s.silence()
	case slices.ContainsFunc(s.alerts, func(a api.Alert) bool { return a.Code == codeFull }):
		return "all volumes are safe, but clients cannot write to " + s.unwritable() + ": a disk is full." + s.silence()
	case s.doubt() != nil:
		a := *s.doubt()
		a.Cure = ""
		return a.String() + "." + s.silence()
	case len(s.Volumes) == 0 && len(s.Groups) > 0:
		return "no failover group is down, but something needs your attention." + s.silence()
	case len(s.in(api.NodeSilent)) > 0:
		return "all volumes are safe and served." + s.silence()
	}
	return "all volumes are safe and served, but something needs your attention."
}

// unwritable names the volumes that accept nothing more.
func (s *view) unwritable() string {
	var names []string
	for i := range s.alerts {
		if s.alerts[i].Code == codeFull {
			names = append(names, s.alerts[i].Volume)
		}
	}
	return number(names, "volume ", "volumes ") + list(names)
}

// silence says which nodes do not answer.
func (s *view) silence() string {
	silent := s.in(api.NodeSilent)
	if len(silent) == 0 {
		return ""
	}
	return number(silent, " Node ", " Nodes ") + list(silent) + number(silent, " does", " do") + " not answer."
}

// about lists the volumes with an alert of a severity.
func (s *view) about(severity api.Severity) []string {
	var names []string
	for i := range s.Volumes {
		name := s.Volumes[i].Name
		if slices.ContainsFunc(s.alerts, func(a api.Alert) bool { return a.Severity == severity && a.Volume == name }) {
			names = append(names, name)
		}
	}
	return names
}

// volumes names those of about.
func (s *view) volumes(severity api.Severity) string {
	names := s.about(severity)
	if len(names) == 0 {
		return ""
	}
	return number(names, "volume ", "volumes ") + list(names)
}

// single lists the volumes that are to have one copy only.
func (s *view) single() []string {
	var names []string
	for i := range s.Volumes {
		if v, g := &s.Volumes[i], s.GroupOf(&s.Volumes[i]); v.Copies == 1 && (v.Group == "" || g != nil && len(g.Nodes) == 1) {
			names = append(names, s.Volumes[i].Name)
		}
	}
	return names
}
