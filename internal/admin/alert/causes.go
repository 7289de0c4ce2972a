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
	if v == nil || a.Code != "replica-silent" && a.Code != "one-copy" {
		return -1
	} else if a.Code == "one-copy" {
		i := slices.IndexFunc(v.Replicas, func(r api.ReplicaStatus) bool { return !r.Active && !r.Witness })
		if i < 0 {
			return -1
		}
		node = v.Replicas[i].Node
	}
	return slices.IndexFunc(s.alerts, func(c api.Alert) bool {
		return c.Node == node && (c.Code == "node-silent" || c.Code == "replica-damaged" && c.Volume == v.Name ||
			c.Code == "disk-failed" && c.Text == diskFailedText(v.Disk, node))
	})
}

// foldOutages removes the alerts that outageOf explains. A cause takes on the severity of its
// symptoms, and names their volumes.
func (s *view) foldOutages() {
	all, alone := slices.Clone(s.alerts), map[int][]string{}
	for i, a := range s.alerts {
		if at := s.outageOf(&a); at >= 0 {
			s.symptoms = append(s.symptoms, a)
			c := &all[at]
			if all[i].Code = ""; rank(a.Severity) > rank(c.Severity) {
				c.Severity = a.Severity
			}
			if c.Volume == "" && !slices.Contains(c.Affects, a.Volume) {
				c.Affects = append(c.Affects, a.Volume)
			}
			if a.Code == "one-copy" {
				alone[at] = append(alone[at], a.Volume)
			}
		}
	}
	s.alerts = nil
	for i, a := range all {
		if len(alone[i]) > 0 {
			a.Text += ", and the latest data of " + volumesText(alone[i]) + " is on only one disk"
		} else if len(a.Affects) > 0 && a.Node != "" { // an alert about volumes names them already
			a.Text += ", which affects " + volumesText(a.Affects)
		}
		if a.Code != "" {
			s.alerts = append(s.alerts, a)
		}
	}
}

// MayLast returns a function that reports whether the condition of an alert may still hold,
// although the status does not list the alert: another alert covers it, or the volume's leader has
// yet to say. It must not be announced as over then.
func MayLast(s *api.Status) func(cluster.OpenAlert) bool {
	all := sync.OnceValue(func() []api.Alert {
		v := evaluate(s)
		return append(v.alerts, v.symptoms...)
	})
	return func(o cluster.OpenAlert) bool {
		if slices.ContainsFunc(all(), func(a api.Alert) bool {
			if (o.Code == codeFull || o.Code == "nearly-full") && (a.Code == o.Code || a.Code == codeFull) {
				// The disk has only become fuller, or full for other volumes too.
				return o.Volume == "" || o.Volume == a.Volume || slices.Contains(a.Affects, o.Volume)
			}
			return o.Same(cluster.OpenAlert{Code: a.Code, Node: a.Node, Volume: a.Volume, Group: a.Group})
		}) {
			return true
		}
		v := s.Volume(o.Volume)
		if v == nil {
			return false
		}
		holds := func(j api.JobState, failed, late string) bool {
			return o.Code == late && j.Age > j.MaxAge || o.Code == failed && (j.Error != "" || j.Newest.IsZero() && j.Progress != "")
		}
		return unserved(v) || v.Safety == api.SafetyUnknown ||
			slices.ContainsFunc(v.Backups, func(b api.BackupStatus) bool { return holds(b.JobState, "backup-failed", "backup-old") }) ||
			slices.ContainsFunc(v.Mirrors, func(m api.MirrorStatus) bool { return holds(m.JobState, "mirror-failed", "mirror-lag") })
	}
}
