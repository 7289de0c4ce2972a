package alert

import (
	"strings"
	"time"

	"holdfast/internal/admin/api"
)

// The alerts in this file concern nodes that reject each other's certificates. The most likely
// cause is a clock. A node whose clock is months ahead considers all certificates expired, and a
// node whose clock is behind does not notice that its own needs renewal. However, a removed node is
// rejected in the same way, and it does harm while it runs.

// certExpired reports whether a node's certificate has expired according to the queried node's
// clock.
func certExpired(s *view, n *api.NodeStatus) bool {
	return !n.Expires.IsZero() && s.Time.After(n.Expires)
}

// clockBehind returns the time of the cluster's latest event if that time is in the future
// according to this node's clock, and the zero time otherwise. It allows for small differences
// between leaders' clocks.
func clockBehind(s *view) time.Time {
	if s.NewestEvent.Sub(s.Time) > time.Hour {
		return s.NewestEvent
	}
	return time.Time{}
}

// These fragments form the remedies for clocks that prevent nodes from connecting.
const (
	compareClocks = "Compare the two clocks (`date`)"
	setClock      = "set it (`chronyc tracking`, `timedatectl`)"
	readLog       = " (`journalctl -u holdfast`)"
)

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
			Text:   "this node's clock is wrong: it reads " + here + ", but the cluster's latest event was at " + date(newest),
			Remedy: "If the clock does not correct itself shortly, " + setClock,
		})
	default:
		found(api.Alert{
			Node: s.Node,
			Text: "this node's clock is probably wrong: at " + here + ", the certificates of nodes " + list(s.nodesIn(api.NodeExpired)) +
				" appear to have expired",
			Remedy: "Compare it with their clocks (`date`) and " + setClock,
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
	own, refuse := s.self(), s.nodesIn(api.NodeRefuses)
	if suspectsClock(s) || len(refuse) == 0 || !certExpired(s, own) {
		return
	}
	remedy := "Compare the clocks (`date`) and, if they agree, check the log for why renewal failed" + readLog
	if isWitness(own) {
		remedy = "Compare the clocks (`date`) and, if they agree, replace this node, which was offline for too long (`holdfast node replace " + own.Name + "`)"
	}
	found(api.Alert{
		Node: own.Name, Severity: certSeverity(s),
		Text:   "this node's certificate expired on " + date(own.Expires) + " according to its own clock (now " + date(s.Time) + ") and is rejected by " + strings.Join(refuse, ", "),
		Remedy: remedy,
	})
}

// peerCertificateExpired reports other nodes' expired certificates. Only a witness is unable to
// renew its certificate after a long absence.
var peerCertificateExpired = eachNode(func(s *view, n *api.NodeStatus, found func(api.Alert)) {
	if suspectsClock(s) || n.State != api.NodeExpired {
		return
	}
	when := "has expired"
	if certExpired(s, n) {
		when = "expired on " + date(n.Expires)
	}
	remedy := compareClocks + " and, if they agree, check that node's log for why renewal failed" + readLog
	if isWitness(n) {
		remedy = compareClocks + " and, if they agree, replace node " + n.Name + ", which was offline for too long (`holdfast node replace " + n.Name + "`)"
	}
	found(api.Alert{
		Severity: certSeverity(s), Remedy: remedy,
		Text: "the certificate of node " + n.Name + " " + when + " according to this node's clock (now " + date(s.Time) + "), so this node does not connect to it",
	})
})

var certificateRefused = eachNode(func(s *view, n *api.NodeStatus, found func(api.Alert)) {
	if suspectsClock(s) || n.State != api.NodeRefuses || certExpired(s, s.self()) {
		return
	}
	found(api.Alert{
		Severity: certSeverity(s),
		Text:     "node " + n.Name + " rejects this node's certificate, so this node " + perhapsRemoved,
		Remedy:   "If `holdfast status` on node " + n.Name + " does not list this node, stop holdfast here immediately; otherwise compare the two clocks (`date`)",
	})
})

const perhapsRemoved = "may have been removed (for example by `holdfast recover`)"

// rejectedVerdict returns the verdict for a node that another node rejects, or "". A rejection
// carries no reason. Nodes that were removed together by a recovery still respond to each other,
// elect leaders and see healthy volumes, so their view says nothing about the real cluster.
func (s *view) rejectedVerdict() string {
	refuse := s.nodesIn(api.NodeRefuses)
	if len(refuse) == 0 || suspectsClock(s) {
		return ""
	}
	return "node " + s.Node + " " + perhapsRemoved + " and, if so, must be stopped: " + plural(refuse, "node ", "nodes ") + list(refuse) +
		plural(refuse, " rejects", " reject") + " it. The status below may be out of date, so query node " + refuse[0] + "."
}
