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
func certExpired(status *view, node *api.NodeStatus) bool {
	return !node.Expires.IsZero() && status.Time.After(node.Expires)
}

// futureEventTime detects that this node's clock is behind. It returns the time of the cluster's
// latest event if that time appears to be in the future, and the zero time otherwise. It tolerates
// small differences between leaders' clocks.
func futureEventTime(status *view) time.Time {
	if status.NewestEvent.Sub(status.Time) > time.Hour {
		return status.NewestEvent
	}
	return time.Time{}
}

// expiredRemedy returns the remedy for a node's expired certificate. Only a witness is unable to
// renew its certificate after a long absence.
func expiredRemedy(status *view, node *api.NodeStatus) remedy {
	// Either the node's clock may be wrong, or that of a node which rejects its certificate.
	clocks := []string{node.Name, status.Node}
	if node.State == api.NodeSelf {
		clocks = append(clocks, status.nodesIn(api.NodeRefuses)...)
	}
	compare := setClock("Compare the clocks (`date`) and, if they agree, ", clocks...)

	// Replacing a node is not advised on the evidence of one clock, which may be wrong. Other nodes
	// must reject the certificate too, which shows in their lack of contact with its node.
	othersReject := !node.Connected && len(status.nodesIn(api.NodeAnswers)) > 0
	if node.State == api.NodeSelf {
		othersReject = status.CutOff()
	}

	if isWitness(node) && othersReject {
		return join(compare, run("run ", holdfast("node", "replace", node.Name)).when(api.IfPersists))
	}
	checkLog := other("check the log of node "+node.Name+" for why renewal failed", node.Name)
	return join(compare, checkLog.when(api.IfPersists))
}

// suspectsClock reports whether this node's clock is probably wrong, which would explain the other
// symptoms.
func suspectsClock(status *view) bool {
	if !status.CutOff() {
		return false
	}

	// To a clock that is far ahead, the certificates of all other nodes seem to have expired. It
	// takes more than one, because a single certificate may really have expired.
	seemsBehind := !futureEventTime(status).IsZero()
	seemsAhead := len(status.nodesIn(api.NodeExpired)) > 1
	return seemsBehind || seemsAhead
}

// clockWrong reports that the queried node is cut off because its own clock is behind or ahead.
func clockWrong(status *view, found func(finding)) {
	if !suspectsClock(status) {
		return
	}

	reading := date(status.Time)
	if newest := futureEventTime(status); !newest.IsZero() {
		found(finding{
			Node:   status.Node,
			Text:   "this node's clock is wrong (it reads " + reading + ")",
			Detail: "The cluster's latest event was at " + date(newest),
			Remedy: join(
				wait("If the clock does not correct itself shortly"),
				setClock(", set it (`timedatectl`)", status.Node).when(api.IfPersists),
			),
		})
		return
	}

	found(finding{
		Node: status.Node,
		Text: "this node's clock is probably wrong (it reads " + reading + ")",
		Detail: "The certificates of nodes " + api.List(status.nodesIn(api.NodeExpired)) +
			" appear to have expired",
		Remedy: setClock("Compare it with the other nodes' clocks (`date`) and set it (`timedatectl`)", status.Node),
	})
}

// certSeverity returns the severity of a certificate alert, which is highest if no other node
// responds.
func certSeverity(status *view) api.Severity {
	if status.CutOff() {
		return api.SeverityCutOff
	}
	return api.SeverityAttention
}

// ownCertificateExpired reports that other nodes reject the queried node, whose certificate has
// expired. If its clock is suspect, clockWrong reports that instead.
func ownCertificateExpired(status *view, found func(finding)) {
	own := status.self()
	refusers := status.nodesIn(api.NodeRefuses)
	if suspectsClock(status) || len(refusers) == 0 || !certExpired(status, own) {
		return
	}

	found(finding{
		Node: own.Name, Severity: certSeverity(status),
		Text:   "this node's certificate expired on " + date(own.Expires),
		Detail: "Its clock reads " + date(status.Time) + ", and it is rejected by " + api.List(refusers),
		Remedy: expiredRemedy(status, own),
	})
}

// peerCertificateExpired reports other nodes' expired certificates.
var peerCertificateExpired = eachNode(func(status *view, node *api.NodeStatus, found func(finding)) {
	if suspectsClock(status) || node.State != api.NodeExpired {
		return
	}

	// The date that the cluster has recorded is named only if it agrees with the failed handshake.
	when := "has expired"
	if certExpired(status, node) {
		when = "expired on " + date(node.Expires)
	}

	found(finding{
		Severity: certSeverity(status), Remedy: expiredRemedy(status, node),
		Text:   "the certificate of node " + node.Name + " " + when,
		Detail: "This node's clock reads " + date(status.Time) + ", so this node does not connect to it",
	})
})

// rejectsByClock reports whether a node's clock explains why it rejects the queried node: the
// queried node's certificate has expired by that clock, but not by its own. The clocks must be
// compared even if most nodes accept the certificate, because those nodes may all have been removed
// by a recovery.
func (s *view) rejectsByClock(node *api.NodeStatus) bool {
	if node.State != api.NodeRefuses || node.ClockOffset == nil {
		return false
	}

	own := s.self()
	if own.Expires.IsZero() || certExpired(s, own) {
		return false
	}

	latestTimeThere := s.Time.Add(*node.ClockOffset + node.ClockUncertainty)
	return latestTimeThere.After(own.Expires)
}

// unexplainedRefusers returns the nodes whose rejection may mean that the queried node was removed.
func (s *view) unexplainedRefusers() []string {
	var names []string
	for i := range s.Nodes {
		node := &s.Nodes[i]
		if node.State == api.NodeRefuses && !s.rejectsByClock(node) {
			names = append(names, node.Name)
		}
	}
	return names
}

// clockRefusal returns the alert about a node that rejects the queried node's certificate as
// expired, because their clocks differ.
func clockRefusal(status *view, node *api.NodeStatus) finding {
	remedy := setClock("Set the clock that is wrong (`timedatectl`)", status.Node, node.Name)

	// If most nodes accept this node's certificate, the wrong clock is that of the other node.
	accepting := len(status.nodesIn(api.NodeAnswers)) + 1 // including this node
	hasMajority := accepting > len(status.Nodes)/2
	if hasMajority {
		remedy = setClock("Set the clock of node "+node.Name+" (`timedatectl`)", node.Name)
	}

	return finding{
		Severity: certSeverity(status),
		Text: "node " + node.Name + " rejects this node's certificate, because its clock reads " +
			date(status.Time.Add(*node.ClockOffset)),
		Remedy: remedy,
		Detail: "This node's clock reads " + date(status.Time) +
			". To confirm, compare the two clocks (`date`)",
	}
}

// certificateRefused reports nodes that reject the queried node's certificate, unless clockWrong or
// ownCertificateExpired explains that.
var certificateRefused = eachNode(func(status *view, node *api.NodeStatus, found func(finding)) {
	if suspectsClock(status) || node.State != api.NodeRefuses || certExpired(status, status.self()) {
		return
	}
	if status.rejectsByClock(node) {
		found(clockRefusal(status, node))
		return
	}

	found(finding{
		Severity: certSeverity(status),
		Text:     "node " + node.Name + " rejects this node's certificate, so this node may have been removed",
		Remedy: join(
			run("If ", holdfast("status").on(node.Name)),
			prose(" on node "+node.Name+" does not list this node"),
			stop(", stop holdfast here immediately", status.Node).when(api.IfRemoved),
		),
		Detail: "`holdfast recover` removes nodes without notifying them. " +
			"If this node is still listed, compare the two clocks (`date`)",
	})
})

const perhapsRemoved = "may have been removed (for example by `holdfast recover`)"

// rejectedVerdict returns the verdict text if another node rejects the queried node's certificate,
// and "" otherwise. A rejection carries no reason, so the node may have been removed. Nodes that
// were removed together by a recovery still respond to each other, elect leaders and see healthy
// volumes, so their view says nothing about the real cluster.
func (s *view) rejectedVerdict() string {
	refusers := s.unexplainedRefusers()
	if len(refusers) == 0 || suspectsClock(s) {
		return ""
	}

	rejection := nodesText(refusers) + plural(refusers, " rejects", " reject") + " it"
	return "node " + s.Node + " " + perhapsRemoved + " and, if so, must be stopped: " + rejection +
		". The status below may be out of date, so query node " + refusers[0] + "."
}
