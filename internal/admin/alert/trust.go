package alert

import (
	"time"

	"holdfast/client/api"
)

// The alerts in this file concern nodes that reject each other's certificates. The most likely
// cause is a wrong clock. A node whose clock is months ahead considers all certificates expired,
// and a node whose clock is behind does not notice that its own certificate needs renewal. However,
// a node that was removed from the cluster is rejected in the same way, and it can do harm as long
// as it keeps running.

// certExpired reports whether a node's certificate has expired according to the queried node's
// clock.
func certExpired(s *view, n *api.NodeStatus) bool {
	return !n.Expires.IsZero() && s.Time.After(n.Expires)
}

// clockBehind detects that this node's clock is behind. It returns the time of the cluster's latest
// event if that time appears to be in the future, and the zero time otherwise. It tolerates small
// differences between leaders' clocks.
func clockBehind(s *view) time.Time {
	if s.NewestEvent.Sub(s.Time) > time.Hour {
		return s.NewestEvent
	}
	return time.Time{}
}

// expiredRemedy returns the remedy for a node's expired certificate. Only a witness is unable to
// renew its certificate after a long absence.
func expiredRemedy(s *view, n *api.NodeStatus) string {
	const compare = "Compare the clocks (`date`) and, if they agree, "

	// One clock is no evidence. Another node must reject the certificate too.
	othersReject := !n.Connected && len(s.nodesIn(api.NodeAnswers)) > 0
	if n.State == api.NodeSelf {
		othersReject = s.CutOff()
	}
	if isWitness(n) && othersReject {
		return compare + "run `holdfast node replace " + n.Name + "`"
	}
	return compare + "check the log of node " + n.Name + " for why renewal failed"
}

// suspectsClock reports whether this node's clock is probably wrong, which would explain the other
// symptoms.
func suspectsClock(s *view) bool {
	return s.CutOff() && (!clockBehind(s).IsZero() || len(s.nodesIn(api.NodeExpired)) > 1)
}

func clockWrong(s *view, found func(api.Alert)) {
	here := date(s.Time)
	switch newest := clockBehind(s); {
	case !suspectsClock(s):
	case !newest.IsZero():
		found(api.Alert{
			Node:   s.Node,
			Text:   "this node's clock is wrong (it reads " + here + ")",
			Detail: "The cluster's latest event was at " + date(newest),
			Remedy: "If the clock does not correct itself shortly, set it (`timedatectl`)",
		})
	default:
		found(api.Alert{
			Node: s.Node,
			Text: "this node's clock is probably wrong (it reads " + here + ")",
			Detail: "The certificates of nodes " + api.List(s.nodesIn(api.NodeExpired)) +
				" appear to have expired",
			Remedy: "Compare it with the other nodes' clocks (`date`) and set it (`timedatectl`)",
		})
	}
}

// certSeverity returns the severity of a certificate alert, which is highest if no other node
// responds.
func certSeverity(s *view) api.Severity {
	if s.CutOff() {
		return api.SeverityCutOff
	}
	return api.SeverityAttention
}

func ownCertificateExpired(s *view, found func(api.Alert)) {
	own := s.self()
	refuse := s.nodesIn(api.NodeRefuses)
	if suspectsClock(s) || len(refuse) == 0 || !certExpired(s, own) {
		return
	}
	found(api.Alert{
		Node: own.Name, Severity: certSeverity(s),
		Text:   "this node's certificate expired on " + date(own.Expires),
		Detail: "Its clock reads " + date(s.Time) + ", and it is rejected by " + api.List(refuse),
		Remedy: expiredRemedy(s, own),
	})
}

// peerCertificateExpired reports other nodes' expired certificates.
var peerCertificateExpired = eachNode(func(s *view, n *api.NodeStatus, found func(api.Alert)) {
	if suspectsClock(s) || n.State != api.NodeExpired {
		return
	}
	when := "has expired"
	if certExpired(s, n) {
		when = "expired on " + date(n.Expires)
	}
	found(api.Alert{
		Severity: certSeverity(s), Remedy: expiredRemedy(s, n),
		Text:   "the certificate of node " + n.Name + " " + when,
		Detail: "This node's clock reads " + date(s.Time) + ", so this node does not connect to it",
	})
})

// rejectsByClock reports whether a node's clock explains why it rejects the queried node: the
// certificate has expired there, but not here. A majority alone would not show that, because nodes
// that a recovery has removed together may still have one.
func (s *view) rejectsByClock(n *api.NodeStatus) bool {
	if n.State != api.NodeRefuses || n.ClockOffset == nil {
		return false
	}

	own := s.self()
	if own.Expires.IsZero() || certExpired(s, own) {
		return false
	}
	return s.Time.Add(*n.ClockOffset + n.ClockUncertainty).After(own.Expires)
}

// unexplainedRefusers returns the nodes whose rejection may mean that the queried node was removed.
func (s *view) unexplainedRefusers() []string {
	var names []string
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if n.State == api.NodeRefuses && !s.rejectsByClock(n) {
			names = append(names, n.Name)
		}
	}
	return names
}

// clockRefusal returns the alert about a node for which rejectsByClock holds.
func clockRefusal(s *view, n *api.NodeStatus) api.Alert {
	remedy := "Set the clock that is wrong (`timedatectl`)"
	hasMajority := 1+len(s.nodesIn(api.NodeAnswers)) > len(s.Nodes)/2
	if hasMajority {
		remedy = "Set the clock of node " + n.Name + " (`timedatectl`)"
	}

	return api.Alert{
		Severity: certSeverity(s),
		Text: "node " + n.Name + " rejects this node's certificate, because its clock reads " +
			date(s.Time.Add(*n.ClockOffset)),
		Remedy: remedy,
		Detail: "This node's clock reads " + date(s.Time) +
			". To confirm, compare the two clocks (`date`)",
	}
}

var certificateRefused = eachNode(func(s *view, n *api.NodeStatus, found func(api.Alert)) {
	if suspectsClock(s) || n.State != api.NodeRefuses || certExpired(s, s.self()) {
		return
	}
	if s.rejectsByClock(n) {
		found(clockRefusal(s, n))
		return
	}
	found(api.Alert{
		Severity: certSeverity(s),
		Text:     "node " + n.Name + " rejects this node's certificate, so this node may have been removed",
		Remedy:   "If `holdfast status` on node " + n.Name + " does not list this node, stop holdfast here immediately",
		Detail:   "`holdfast recover` removes nodes without notifying them. If this node is still listed, compare the two clocks (`date`)",
	})
})

const perhapsRemoved = "may have been removed (for example by `holdfast recover`)"

// rejectedVerdict returns the verdict text if another node rejects the queried node's certificate,
// and "" otherwise. A rejection carries no reason, so the node may have been removed. Nodes that
// were removed together by a recovery still respond to each other, elect leaders and see healthy
// volumes, so their view says nothing about the real cluster.
func (s *view) rejectedVerdict() string {
	refuse := s.unexplainedRefusers()
	if len(refuse) == 0 || suspectsClock(s) {
		return ""
	}
	return "node " + s.Node + " " + perhapsRemoved + " and, if so, must be stopped: " + plural(refuse, "node ", "nodes ") + api.List(refuse) +
		plural(refuse, " rejects", " reject") + " it. The status below may be out of date, so query node " + refuse[0] + "."
}
