package alert

import (
	"strings"
	"time"

	"holdfast/internal/admin/api"
)

// The alerts here are about nodes that do not accept each other's certificates. Clocks are the
// first suspects: one that is months ahead takes all certificates for ended, and one that is behind
// does not see that its own has to be renewed. But a node that was removed is refused in the same
// way, and does harm while it runs.

// ended reports whether a node's certificate has ended by the clock of the node that answers.
func ended(s *view, n *api.NodeStatus) bool { return !n.Expires.IsZero() && s.Time.After(n.Expires) }

// clockBehind returns the time of the cluster's newest event if this node's clock says that it is
// yet to come; zero otherwise. Leaders' clocks may have differed a little.
func clockBehind(s *view) time.Time {
	if s.NewestEvent.Sub(s.Time) > time.Hour {
		return s.NewestEvent
	}
	return time.Time{}
}

// What to do about clocks that keep nodes apart.
const (
	compareClocks = "Compare the clocks of both (`date`)"
	setClock      = "set it (`chronyc tracking`, `timedatectl`)"
	readLog       = " (`journalctl -u holdfast`)"
)

// suspectsClock reports whether this node's clock is likely to be wrong, which explains the rest.
func suspectsClock(s *view) bool {
	return s.CutOff() && (!clockBehind(s).IsZero() || len(s.in(api.NodeExpired)) > 1)
}

func clockWrong(s *view, found func(api.Alert)) {
	here := date(s.Time)
	switch newest := clockBehind(s); {
	case !suspectsClock(s):
	case !newest.IsZero():
		found(api.Alert{
			Node: s.Node,
			Text: "this node's clock is wrong, and no other node accepts it: it says " + here + ", and the newest event that this node knows of was at " + date(newest),
			Cure: "If it is not right by itself in a moment, " + setClock,
		})
	default:
		found(api.Alert{
			Node: s.Node,
			Text: "this node's clock is probably wrong: it says " + here + ", and by this time the certificates of nodes " + list(s.in(api.NodeExpired)) +
				" have expired, so that it connects to none of them",
			Cure: "Compare it with theirs (`date`), and " + setClock,
		})
	}
}

// apartBy is the severity of an alert about certificates: the worst where no other node answers.
func apartBy(s *view) api.Severity {
	if s.CutOff() {
		return api.SeverityCutOff
	}
	return api.SeverityAttention
}

func ownCertificateEnded(s *view, found func(api.Alert)) {
	own, refuse := s.self(), s.in(api.NodeRefuses)
	if suspectsClock(s) || len(refuse) == 0 || !ended(s, own) {
		return
	}
	cure := "Compare the clocks (`date`). If they agree, the log says why it has not renewed its certificate" + readLog
	if isWitness(own) {
		cure = "Compare the clocks (`date`). If they agree, this node was away for too long: get it a new one (`holdfast node replace " + own.Name + "`)"
	}
	found(api.Alert{
		Node: own.Name, Severity: apartBy(s),
		Text: "the certificate of this node expired on " + date(own.Expires) + " by its own clock, which says " + date(s.Time) + ", and is refused by " + strings.Join(refuse, ", "),
		Cure: cure,
	})
}

// certificateEnded is about others. Only a witness cannot renew its certificate when it comes back
// after a long time.
var certificateEnded = eachNode(func(s *view, n *api.NodeStatus, found func(api.Alert)) {
	if suspectsClock(s) || n.State != api.NodeExpired {
		return
	}
	when := "has expired"
	if ended(s, n) {
		when = "expired on " + date(n.Expires)
	}
	cure := compareClocks + ". If they agree, the log there says why it was not renewed" + readLog
	if isWitness(n) {
		cure = compareClocks + ". If they agree, node " + n.Name + " was away for too long: get it a new one (`holdfast node replace " + n.Name + "`)"
	}
	found(api.Alert{
		Severity: apartBy(s), Cure: cure,
		Text: "the certificate of node " + n.Name + " " + when + " by this node's clock, which says " + date(s.Time) + ", so that this node does not connect to it",
	})
})

var certificateRefused = eachNode(func(s *view, n *api.NodeStatus, found func(api.Alert)) {
	if suspectsClock(s) || n.State != api.NodeRefuses || ended(s, s.self()) {
		return
	}
	found(api.Alert{
		Severity: apartBy(s),
		Text:     "node " + n.Name + " refuses this node's certificate: this node " + perhapsRemoved,
		Cure:     "If `holdfast status` on node " + n.Name + " does not list this node, stop holdfast here at once; otherwise compare the clocks of both (`date`)",
	})
})

const perhapsRemoved = "may have been given up by `holdfast recover`, or removed"

// disowned returns the verdict of a node that another node refuses, or "". A refusal carries no
// reason. Nodes that were given up together still answer each other, elect leaders and find their
// volumes in order, so nothing that such a node sees tells how the real cluster is.
func (s *view) disowned() string {
	refuse := s.in(api.NodeRefuses)
	if len(refuse) == 0 || suspectsClock(s) {
		return ""
	}
	return "node " + s.Node + " " + perhapsRemoved + ", and must then be stopped: " + number(refuse, "node ", "nodes ") + list(refuse) +
		number(refuse, " refuses", " refuse") + " it. What follows may be out of date: ask node " + refuse[0] + "."
}
