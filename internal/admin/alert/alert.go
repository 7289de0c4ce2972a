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
// A remedy is also given as steps for programs. Both forms are built together; see type remedy.
//
// To add an alert, have the code that detects the condition record it in the status (a new kind of
// api.Fault reaches this package without further code). Then add a rule to the list, which is
// ordered worst first, and an example to the test. `./dev generate` then writes its section
// in docs/reference/alerts.md.
package alert

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

// Rule is one kind of alert.
type Rule struct {
	Code string
	// Severity is the default severity of the rule's alerts.
	Severity api.Severity
	// After is how long the condition must last before it raises an alert. It is compared with the
	// alert's For field. If For is 0, the duration is unknown and the alert is raised.
	After time.Duration
	// AllowsForElection is set if the condition is normal during an election. The status's
	// ElectionSlack is then added to After, because elections take longer with slow timing.
	AllowsForElection bool
	// Lateness is set if the condition is that answers are late or missing. If a starved node
	// explains that, the alert gets the remedy for that node.
	Lateness bool
	// Local is set if the rule describes only the queried node's view. Its alerts are not recorded
	// as events.
	Local bool
	// Benign is set if the verdict may still call the volumes safe and served while this alert is
	// raised. It defaults to false so that a new rule errs on the side of caution.
	Benign bool
	// Message, Meaning and Action form the rule's section in the manual. Message is a substring
	// of the alert's text, with placeholders such as X and N for names and numbers.
	Message, Meaning, Action string

	// Fault is set if each fault of that kind, of a volume or a node, raises an alert. Text and
	// Detail are then the alert's, with the variables that faultAlert lists.
	Fault        api.FaultKind
	Text, Detail string
	// Remedy returns the remedy for a fault. name is that of its volume, or else of its node.
	Remedy func(name string, fault *api.Fault) remedy
	// NamesCause is set if Remedy refers to the cause in Detail; see api.Alert.
	NamesCause bool
	// Link is set if both ends of a link may report the fault, which raises one alert.
	Link bool
	// DetectedByLeader is set if a volume's leader detects the fault. The alert omits the node, so
	// it stays the same when the leader changes.
	DetectedByLeader bool
	// AssumesPeerOff is set if Remedy assumes that the fault's peer is powered off. If the peer is
	// still connected, the alert gives other advice instead.
	AssumesPeerOff bool

	// find calls found for each alert of a rule without a Fault. view.apply fills in the alert's
	// Code, and also its Severity if find has left that empty.
	find findFunc
}

// finding is an alert as a rule reports it. Its fields are those of api.Alert, except that Remedy
// has both the sentence and the steps, so that a rule cannot set or replace only one of them.
type finding struct {
	Severity            api.Severity
	Node, Volume, Group string
	Affects             []string
	Text, Detail        string
	Remedy              remedy
	Cause               api.Cause
	NamesCause          bool
	For                 time.Duration
}

// alert converts a finding of the rule with the given code.
func (f *finding) alert(code string) api.Alert {
	// A node that is cut off may not know the cause. Its verdict says to query another node, so the
	// steps must too.
	steps := f.Remedy.steps
	queries := slices.ContainsFunc(steps, func(step api.Step) bool { return step.Action == api.ActionQuery })
	if f.Severity == api.SeverityCutOff && !queries {
		steps = append(slices.Clip(steps), api.Step{Action: api.ActionQuery, If: api.IfPersists})
	}

	return api.Alert{
		Code:       code,
		Severity:   f.Severity,
		Node:       f.Node,
		Volume:     f.Volume,
		Group:      f.Group,
		Affects:    f.Affects,
		Text:       f.Text,
		Remedy:     f.Remedy.text,
		Steps:      steps,
		Detail:     f.Detail,
		Cause:      f.Cause,
		NamesCause: f.NamesCause,
		For:        f.For,
	}
}

// findFunc examines a status and calls found for each alert of one rule.
type findFunc func(status *view, found func(finding))

// findFaults is the find function of a rule that has a Fault.
func (r *Rule) findFaults(status *view, found func(finding)) {
	reported := map[[2]string]bool{} // by node and peer
	raise := func(volume string, faults []api.Fault) {
		for _, fault := range faults {
			if fault.Kind != r.Fault || status.isArtifact(&fault) {
				continue
			}
			if r.Link && reported[[2]string{fault.Peer, fault.Node}] {
				// The other end of the link has raised the alert already.
				continue
			}

			reported[[2]string{fault.Node, fault.Peer}] = true
			found(r.faultAlert(status, volume, &fault))
		}
	}

	for i := range status.Volumes {
		raise(status.Volumes[i].Name, status.Volumes[i].Faults)
	}
	for i := range status.Nodes {
		raise("" /* volume */, status.Nodes[i].Faults)
	}
}

// faultAlert fills in the rule's templates for one fault. volume is "" for the fault of a node.
func (r *Rule) faultAlert(status *view, volume string, fault *api.Fault) finding {
	variables := map[string]string{
		"node":    fault.Node,
		"peer":    fault.Peer,
		"setting": fault.Setting,
		"unmet":   cluster.UnmetText(fault.Setting),
		"detail":  fault.Detail,
		"percent": fmt.Sprint(fault.Percent),
	}
	if fault.Node != "" {
		variables["where"] = " on node " + fault.Node
	}
	value := func(name string) string { return variables[name] }

	alert := finding{
		Volume:     volume,
		For:        fault.For,
		Text:       os.Expand(r.Text, value),
		Remedy:     r.Remedy(cmp.Or(volume, fault.Node), fault),
		Detail:     os.Expand(r.Detail, value),
		NamesCause: r.NamesCause,
	}
	if r.AssumesPeerOff {
		alert.Remedy = status.remedyUnlessRunning(fault.Peer, alert.Remedy)
	}
	if !r.DetectedByLeader {
		alert.Node = fault.Node
	}
	return alert
}

// view is the status as seen by the rules. The node that has assembled the status is called the
// queried node throughout this package.
type view struct {
	*api.Status
	// isolated is set if no other node responds to the queried node. The fault may then lie with
	// the queried node, so the other nodes cannot be assumed to be down.
	isolated bool
	// alerts holds the alerts raised by earlier rules.
	alerts []api.Alert
	// symptoms holds the alerts that fold has removed, because another alert reports their cause.
	symptoms []api.Alert
}

// evaluate applies all rules to a status. The result has the alerts that no other alert explains,
// worst first. The rules run in the order of their list, which matters because some of them look at
// the alerts that earlier ones have raised.
func evaluate(status *api.Status) *view {
	result := &view{Status: status, isolated: isIsolated(status)}
	for i := range rules {
		result.apply(&rules[i])
	}

	result.absorbSymptoms(result.fullDiskAlertIndex, explainFullDisk)
	result.absorbOutageSymptoms()

	// To a removed node the other nodes appear unresponsive. That is only a symptom, so report
	// just the removal.
	isRemoval := func(a api.Alert) bool { return a.Severity == api.SeverityRemoved }
	if i := slices.IndexFunc(result.alerts, isRemoval); i >= 0 {
		result.alerts = result.alerts[i : i+1]
	}

	slices.SortStableFunc(result.alerts, func(a, b api.Alert) int { return rank(b.Severity) - rank(a.Severity) })
	return result
}

// apply adds the alerts of one rule whose conditions have lasted long enough.
func (s *view) apply(rule *Rule) {
	find := rule.find
	if find == nil {
		find = rule.findFaults
	}

	grace := rule.After
	if rule.AllowsForElection {
		grace += s.ElectionSlack
	}

	find(s, func(found finding) {
		// A duration of 0 is unknown, and gets no grace.
		if found.For > 0 && found.For < grace {
			return
		}

		if rule.Lateness {
			s.blameStarvedNode(rule.Code, &found)
		}
		found.Severity = cmp.Or(found.Severity, rule.Severity)
		alert := found.alert(rule.Code)

		// Several nodes may report the same condition.
		duplicate := slices.ContainsFunc(s.alerts, func(other api.Alert) bool {
			return other.Code == alert.Code && other.String() == alert.String() && other.Detail == alert.Detail
		})
		if duplicate {
			return
		}

		s.alerts = append(s.alerts, alert)
	})
}

// Fill derives the alerts, worst first, and the verdict from the other fields of the status. It
// also sets each volume's Down field, and each node's scarce resource.
func Fill(status *api.Status) {
	(&view{Status: status}).nameScarceResources()

	result := evaluate(status)
	status.Alerts = result.alerts
	status.Verdict = result.verdict()

	for i := range status.Alerts {
		if alert := &status.Alerts[i]; alert.NamesCause && alert.Detail != "" {
			alert.Remedy += ": " + api.Printable(alert.Detail)
		}
	}

	down := result.volumesWith(api.SeverityDown)
	for i := range status.Volumes {
		status.Volumes[i].Down = slices.Contains(down, status.Volumes[i].Name)
	}
}

// IsEvent reports whether an event is recorded when an alert with the given code is raised or
// cleared.
func IsEvent(code string) bool {
	i := slices.IndexFunc(rules, func(r Rule) bool { return r.Code == code })
	return i >= 0 && !rules[i].Local
}

// UsualSeverity returns the default severity of the alerts with the given code, or "".
func UsualSeverity(code string) api.Severity {
	for i := range rules {
		if rules[i].Code == code {
			return rules[i].Severity
		}
	}
	return ""
}

// isBenign reports whether the rule with the given code is Benign.
func isBenign(code string) bool {
	return slices.ContainsFunc(rules, func(r Rule) bool { return r.Code == code && r.Benign })
}

// firstNonBenign returns the first non-benign alert with SeverityAttention, or nil.
func (s *view) firstNonBenign() *api.Alert {
	for i := range s.alerts {
		alert := &s.alerts[i]
		if alert.Severity == api.SeverityAttention && !isBenign(alert.Code) {
			return alert
		}
	}
	return nil
}

// rank orders severities from least to most severe.
func rank(s api.Severity) int { return slices.Index(api.Severities, s) }

// isIsolated reports whether the queried node has no cluster leader and got no response from any
// node that it contacted. A node that has a leader is not isolated; its peers are merely slow to
// respond.
func isIsolated(status *api.Status) bool {
	hasLeader := status.ClusterLeader != "" && status.Quorum.Leaderless == 0
	if hasLeader {
		return false
	}

	asked := false
	for i := range status.Nodes {
		switch state := status.Nodes[i].State; {
		case state == api.NodeAnswers, state == api.NodeOldKeys:
			return false
		case state == api.NodeSilent || state.Untrusted():
			asked = true
		}
	}
	return asked
}

// hasAlert reports whether the rules that have run so far have raised an alert of at least the
// given severity for the volume. That it is full says nothing about its copies, and does not count.
func (s *view) hasAlert(volume string, least api.Severity) bool {
	return slices.ContainsFunc(s.alerts, func(a api.Alert) bool {
		return a.Volume == volume && rank(a.Severity) >= rank(least) && !s.onlyRefusesWrites(&a)
	})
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

// nodeNames lists all nodes.
func (s *view) nodeNames() []string {
	var names []string
	for i := range s.Nodes {
		names = append(names, s.Nodes[i].Name)
	}
	return names
}

// without returns a copy of names that lacks one of them.
func without(names []string, omitted string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == omitted })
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

// silentAmong lists those of the named nodes that are not responding.
func (s *view) silentAmong(names []string) []string {
	silent := s.nodesIn(api.NodeSilent)
	return slices.DeleteFunc(silent, func(name string) bool { return !slices.Contains(names, name) })
}
