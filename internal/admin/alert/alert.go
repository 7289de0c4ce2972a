// Package alert reports the conditions that need an administrator's attention and summarizes the
// cluster's health.
//
// It consists of a list of rules and a pure function. Fill reads the facts in an api.Status and
// adds the resulting alerts and the verdict, which has the severity of the worst alert. The
// facts include durations, so that a brief condition raises no alert (Rule.After).
//
// An alert is one short sentence of fact and one of remedy. Causes that other code has put into
// words, such as errors and plans, belong in its Detail. If the remedy is to fix that cause, the
// alert sets NamesCause, and Fill appends the cause to the remedy.
//
// To add an alert, have the code that detects the condition record it in the status (a new kind of
// api.Fault reaches this package without further code). Then add a rule to the list, which is
// ordered worst first, and an example to the test. `go test ./internal/admin/alert -update`
// regenerates the table in docs/reference/alerts.md.
package alert

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"time"

	"holdfast/client/api"
)

// Rule is one kind of alert.
type Rule struct {
	Code string
	// Severity is the default severity of the rule's alerts.
	Severity api.Severity
	// After is how long the condition must last before it raises an alert. It is compared with the
	// alert's For field. If For is 0, the duration is unknown and the alert is raised.
	After time.Duration
	// Elects is set if the condition is normal during an election, so After grows with the tick.
	Elects bool
	// Local is set if the rule describes only the queried node's view. Its alerts are not recorded
	// as events.
	Local bool
	// Benign is set if the verdict may still call the volumes safe and served while this alert is
	// raised. It defaults to false so that a new rule errs on the side of caution.
	Benign bool
	// Message, Meaning and Action form the rule's row in the administrator's table. Message is a
	// substring of the alert's text, with placeholders such as X and N for names and numbers.
	Message, Meaning, Action string

	// Fault is set if each fault of that kind, of a volume or a node, raises an alert. Text, Remedy
	// and Detail are then the alert's, with the variables that findFaults lists.
	Fault                api.FaultKind
	Text, Remedy, Detail string
	// NamesCause is set if Remedy refers to the cause in Detail; see api.Alert.
	NamesCause bool
	// Link is set if both ends of a link may report the fault, which raises one alert.
	Link bool
	// OfLeader is set if a volume's leader detects the fault. The alert omits the node, so it stays
	// the same when the leader changes.
	OfLeader bool
	// PeerOff is set if Remedy takes the fault's peer to be off. It is withheld if the peer runs.
	PeerOff bool

	// find calls found for each alert of a rule without a Fault. The caller fills in Code and
	// Severity.
	find func(s *view, found func(api.Alert))
}

// findFaults is the find function of a rule that has a Fault.
func (r *Rule) findFaults(s *view, found func(api.Alert)) {
	told := map[[2]string]bool{}
	raise := func(volume string, faults []api.Fault) {
		for _, f := range faults {
			if f.Kind != r.Fault || (r.Link && told[[2]string{f.Peer, f.Node}]) {
				continue
			}
			told[[2]string{f.Node, f.Peer}] = true
			variables := map[string]string{
				"name": cmp.Or(volume, f.Node), "node": f.Node, "peer": f.Peer,
				"setting": f.Setting, "detail": f.Detail, "percent": fmt.Sprint(f.Percent),
			}
			if f.Node != "" {
				variables["where"] = " on node " + f.Node
			}
			value := func(name string) string { return variables[name] }
			a := api.Alert{Volume: volume, For: f.For, Text: os.Expand(r.Text, value), Remedy: os.Expand(r.Remedy, value), Detail: os.Expand(r.Detail, value)}
			a.NamesCause = r.NamesCause
			if r.PeerOff {
				a.Remedy = s.unlessRunning(f.Peer, a.Remedy)
			}
			if !r.OfLeader {
				a.Node = f.Node
			}
			found(a)
		}
	}
	for i := range s.Volumes {
		raise(s.Volumes[i].Name, s.Volumes[i].Faults)
	}
	for i := range s.Nodes {
		raise("", s.Nodes[i].Faults)
	}
}

// view is the status as seen by the rules.
type view struct {
	*api.Status
	// isolated is set if no other node responds to the queried node. The fault may then lie with
	// the queried node, so the other nodes cannot be assumed to be down.
	isolated bool
	// alerts holds the alerts raised by earlier rules.
	alerts []api.Alert
	// symptoms holds the alerts that fold has removed.
	symptoms []api.Alert
}

func evaluate(s *api.Status) *view {
	v := &view{Status: s, isolated: isIsolated(s)}
	for i := range rules {
		r := &rules[i]
		find := r.find
		if find == nil {
			find = r.findFaults
		}
		after := r.After
		if r.Elects {
			after += s.ElectionSlack
		}
		find(v, func(a api.Alert) {
			if a.For > 0 && a.For < after {
				return
			}
			a.Code = r.Code
			if slices.ContainsFunc(v.alerts, func(b api.Alert) bool { return b.Code == a.Code && b.String() == a.String() && b.Detail == a.Detail }) {
				return // already reported by another node
			}
			if a.Severity == "" {
				a.Severity = r.Severity
			}
			v.alerts = append(v.alerts, a)
		})
	}
	v.fold(v.causeOf, explainFullDisk)
	v.foldOutages()
	if i := slices.IndexFunc(v.alerts, func(a api.Alert) bool { return a.Severity == api.SeverityRemoved }); i >= 0 {
		// To a removed node the other nodes appear unresponsive. That is only a symptom, so report
		// just the removal.
		v.alerts = v.alerts[i : i+1]
	}
	slices.SortStableFunc(v.alerts, func(a, b api.Alert) int { return rank(b.Severity) - rank(a.Severity) })
	return v
}

// Fill derives the alerts, worst first, and the verdict from the other fields of the status.
func Fill(s *api.Status) {
	v := evaluate(s)
	s.Alerts, s.Verdict = v.alerts, v.verdict()
	for i := range s.Alerts {
		if a := &s.Alerts[i]; a.NamesCause && a.Detail != "" {
			a.Remedy += ": " + api.Printable(a.Detail)
		}
	}

	down := v.volumesWith(api.SeverityDown)
	for i := range s.Volumes {
		s.Volumes[i].Down = slices.Contains(down, s.Volumes[i].Name)
	}
}

// IsEvent reports whether an event is recorded when an alert with the given code is raised or
// cleared.
func IsEvent(code string) bool {
	i := slices.IndexFunc(rules, func(r Rule) bool { return r.Code == code })
	return i >= 0 && !rules[i].Local
}

// firstNonBenign returns the first non-benign alert with SeverityAttention, or nil.
func (s *view) firstNonBenign() *api.Alert {
	for i := range s.alerts {
		a := &s.alerts[i]
		if a.Severity == api.SeverityAttention && !slices.ContainsFunc(rules, func(r Rule) bool { return r.Code == a.Code && r.Benign }) {
			return a
		}
	}
	return nil
}

// rank orders severities from least to most severe.
func rank(s api.Severity) int { return slices.Index(api.Severities, s) }

// isIsolated reports whether the queried node has no cluster leader and got no response from any
// node that it contacted. A node that has a leader is not isolated; its peers are merely slow to
// respond.
func isIsolated(s *api.Status) bool {
	if s.ClusterLeader != "" && s.Quorum.Leaderless == 0 {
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

// hasAlert reports whether the volume has an alert of at least the given severity.
func (s *view) hasAlert(volume string, least api.Severity) bool {
	return slices.ContainsFunc(s.alerts, func(a api.Alert) bool { return a.Volume == volume && rank(a.Severity) >= rank(least) })
}

// self returns the queried node's status, or an empty status if the node is not a member.
func (s *view) self() *api.NodeStatus {
	for i := range s.Nodes {
		if s.Nodes[i].ID == s.ID {
			return &s.Nodes[i]
		}
	}
	return &api.NodeStatus{}
}

// nodesIn lists the nodes in the given state.
func (s *view) nodesIn(state api.NodeState) []string {
	var names []string
	for i := range s.Nodes {
		if s.Nodes[i].State == state {
			names = append(names, s.Nodes[i].Name)
		}
	}
	return names
}
