// Package alert says what a person should look at, and how the cluster is in a word.
//
// It is one list of rules and one pure function: Judge reads the facts of an api.Status and returns
// the alerts that follow from them and the verdict, which is that of the worst. Time is among the
// facts, as durations: what lasts for a moment is no alarm (Rule.After).
//
// To add an alert: let whoever finds it out write the fact into the status (an api.Fault, of a new
// kind, needs no other code to get here); add a rule where it belongs in the list, worst first; and
// an example to the test. `go test ./internal/admin/alert -update` brings the table in docs/operations.md
// up to date.
package alert

import (
	"slices"
	"time"

	"holdfast/internal/admin/api"
)

// Rule is one kind of alert.
type Rule struct {
	Code string
	// Severity is that of its alerts, unless they have one of their own.
	Severity api.Severity
	// After is for how long it must have been so before it is an alarm. That counts for alerts that
	// say how long it has been (For); 0 there means that it is not known, and so that it is one.
	After time.Duration
	// Here is set where it is about what the node that was asked sees, so that it is no event.
	Here bool
	// Benign is set if volumes can be safe and served in spite of such an alert. Any other alert
	// keeps the verdict from saying so: a new rule is cautious by default.
	Benign bool
	// Says, Means and Do are the row of the administrator's table. Says is a part of the text, in
	// which X, N and the like stand for names and numbers.
	Says, Means, Do string

	// find gives the alerts that follow from a status to found. Code and Severity are filled in.
	find func(s *view, found func(api.Alert))
}

// view is a status as the rules read it.
type view struct {
	*api.Status
	// apart: no other node answers the one that was asked, so that silence means nothing.
	apart bool
	// alerts are what the rules before have found.
	alerts []api.Alert
}

// Judge returns what a person should look at, worst first, and the verdict. It is a function of the
// status alone, whose own Alerts and Verdict it does not read.
func Judge(s *api.Status) ([]api.Alert, api.Verdict) {
	v := &view{Status: s, apart: reachesNone(s)}
	for i := range rules {
		r := &rules[i]
		r.find(v, func(a api.Alert) {
			if a.For > 0 && a.For < r.After {
				return
			}
			a.Code = r.Code
			if slices.ContainsFunc(v.alerts, func(b api.Alert) bool { return b.Code == a.Code && b.String() == a.String() }) {
				return // another node sees the same
			}
			if a.Severity == "" {
				a.Severity = r.Severity
			}
			v.alerts = append(v.alerts, a)
		})
	}
	if i := slices.IndexFunc(v.alerts, func(a api.Alert) bool { return a.Severity == api.SeverityRemoved }); i >= 0 {
		// That the others do not answer, as it looks from here, is not what is wrong.
		v.alerts = v.alerts[i : i+1]
	}
	slices.SortStableFunc(v.alerts, func(a, b api.Alert) int { return rank(b.Severity) - rank(a.Severity) })
	return v.alerts, v.verdict()
}

// Fill writes what Judge finds into the status, also in the forms of the last release.
func Fill(s *api.Status) {
	s.Alerts, s.Verdict = Judge(s)
	for i := range s.Volumes {
		v := &s.Volumes[i]
		v.Down = slices.ContainsFunc(s.Alerts, func(a api.Alert) bool { return a.Volume == v.Name && a.Severity == api.SeverityDown })
	}
	s.Warnings, s.Removed = nil, ""
	for i := range s.Alerts {
		s.Warnings = append(s.Warnings, s.Alerts[i].String())
	}
	if s.Verdict.Severity == api.SeverityRemoved {
		s.Removed = s.Warnings[0]
	}
}

// Eventful reports whether it is an event when an alert with a code begins, or is over.
func Eventful(code string) bool {
	i := slices.IndexFunc(rules, func(r Rule) bool { return r.Code == code })
	return i >= 0 && !rules[i].Here
}

// doubt returns the first alert of the mildest severity that is not benign, or nil.
func (s *view) doubt() *api.Alert {
	for i := range s.alerts {
		a := &s.alerts[i]
		if a.Severity == api.SeverityAttention && !slices.ContainsFunc(rules, func(r Rule) bool { return r.Code == a.Code && r.Benign }) {
			return a
		}
	}
	return nil
}

// rank orders severities, the worst last.
func rank(s api.Severity) int { return slices.Index(api.Severities, s) }

// reachesNone reports whether the node that answers was answered by no other, although it asked,
// and knows of no leader of the cluster either. Where it does, the others are merely slow to
// answer.
func reachesNone(s *api.Status) bool {
	if s.ClusterLeader != "" && s.Group.Leaderless == 0 {
		return false
	}
	asked := false
	for i := range s.Nodes {
		switch s.Nodes[i].State {
		case api.NodeAnswers:
			return false
		case api.NodeSilent, api.NodeRefuses, api.NodeExpired:
			asked = true
		}
	}
	return asked
}

// told reports whether there is an alert about a volume that is at least so bad.
func (s *view) told(volume string, least api.Severity) bool {
	return slices.ContainsFunc(s.alerts, func(a api.Alert) bool { return a.Volume == volume && rank(a.Severity) >= rank(least) })
}

// self is the node that answers, as a member; an empty one if it is none.
func (s *view) self() *api.NodeStatus {
	for i := range s.Nodes {
		if s.Nodes[i].ID == s.ID {
			return &s.Nodes[i]
		}
	}
	return &api.NodeStatus{}
}

// in lists the nodes that are in a state.
func (s *view) in(state api.NodeState) []string {
	var names []string
	for i := range s.Nodes {
		if s.Nodes[i].State == state {
			names = append(names, s.Nodes[i].Name)
		}
	}
	return names
}
