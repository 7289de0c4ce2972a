package alert

import (
	"slices"
	"sync"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

// outageOf returns the index of the alert that explains a, or -1. A node or a disk that fails would
// otherwise raise an alert or two for each of its volumes.
func (s *view) outageOf(a *api.Alert) int {
	v, node := s.Volume(a.Volume), a.Node
	if v == nil || (a.Code != "replica-silent" && a.Code != "one-copy") {
		return -1
	} else if a.Code == "one-copy" {
		i := slices.IndexFunc(v.Replicas, func(r api.ReplicaStatus) bool { return !r.Active && !r.Witness })
		if i < 0 {
			return -1
		}
		node = v.Replicas[i].Node
	}
	return slices.IndexFunc(s.alerts, func(c api.Alert) bool {
		return c.Node == node && (c.Code == "node-silent" || (c.Code == "replica-damaged" && c.Volume == v.Name) ||
			(c.Code == "disk-failed" && c.Cause.Fields.Disk == v.Disk))
	})
}

// fold removes the alerts that another explains, because their remedies would send the reader
// elsewhere. causeOf returns the index of that other alert, or -1. The cause is passed to note, and
// then takes on the symptom's severity and volume.
func (s *view) fold(causeOf func(*api.Alert) int, note func(cause, symptom *api.Alert)) {
	var kept []*api.Alert
	for i := range s.alerts {
		a := &s.alerts[i]
		at := causeOf(a)
		if at < 0 || at == i {
			kept = append(kept, a)
			continue
		}
		cause := &s.alerts[at]
		note(cause, a)
		if rank(a.Severity) > rank(cause.Severity) {
			cause.Severity = a.Severity
		}
		if cause.Volume == "" && a.Volume != "" && !slices.Contains(cause.Affects, a.Volume) {
			cause.Affects = append(cause.Affects, a.Volume)
		}
		s.symptoms = append(s.symptoms, *a)
	}
	s.alerts = nil
	for _, a := range kept {
		s.alerts = append(s.alerts, *a)
	}
}

// foldOutages folds the alerts that outageOf explains, and names their volumes in the cause.
func (s *view) foldOutages() {
	alone := map[string][]string{}
	s.fold(s.outageOf, func(cause, a *api.Alert) {
		if a.Code == "one-copy" {
			alone[cause.String()] = append(alone[cause.String()], a.Volume)
		}
	})
	for i := range s.alerts {
		a := &s.alerts[i]
		if volumes := alone[a.String()]; len(volumes) > 0 {
			a.Text += ", and the latest data of " + volumesText(volumes) + " is on only one disk"
		} else if len(a.Affects) > 0 && a.Node != "" { // an alert about volumes names them already
			a.Text += ", which affects " + volumesText(a.Affects)
		}
	}
}

// MayLast returns a function that reports whether the condition of an alert may still hold,
// although the status does not list the alert: another alert covers it, or the volume's leader has
// yet to say. It must not be announced as over then.
func MayLast(s *api.Status) func(cluster.AlertKey) bool {
	all := sync.OnceValue(func() []api.Alert {
		v := evaluate(s)
		return append(v.alerts, v.symptoms...)
	})
	return func(o cluster.AlertKey) bool {
		if slices.ContainsFunc(all(), func(a api.Alert) bool {
			if (o.Code == codeFull || o.Code == "nearly-full") && (a.Code == o.Code || a.Code == codeFull) {
				// The disk has only become fuller, or full for other volumes too.
				return o.Volume == "" || o.Volume == a.Volume || slices.Contains(a.Affects, o.Volume)
			}
			return o == cluster.AlertKey{Code: a.Code, Node: a.Node, Volume: a.Volume, Group: a.Group}
		}) {
			return true
		}
		v := s.Volume(o.Volume)
		if v == nil {
			return false
		}
		holds := func(j api.JobState, failed, late string) bool {
			return (o.Code == late && j.Age > j.MaxAge) || (o.Code == failed && (j.Error != "" || (j.Newest.IsZero() && j.Progress != "")))
		}
		return unserved(v) || v.Safety == api.SafetyUnknown ||
			slices.ContainsFunc(v.Backups, func(b api.BackupStatus) bool { return holds(b.JobState, "backup-failed", "backup-old") }) ||
			slices.ContainsFunc(v.Mirrors, func(m api.MirrorStatus) bool { return holds(m.JobState, "mirror-failed", "mirror-lag") })
	}
}
