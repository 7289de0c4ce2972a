// Package notify tells administrators about alerts and failovers, by mail, webhook or command.
//
// The cluster state records which alerts each channel knows to be open (cluster.Channel). A message
// is the difference between that record and the current status, so a new leader continues where the
// old one stopped, and a channel that was unreachable catches up with one message.
//
// The cluster's leader sends. If there is none, the responding data node with the lowest number
// does. That node sees only part of the cluster, so it reports no alert as over. A node keeps what
// it has sent in a file until the cluster has recorded it, and the leader then sends the end.
//
// A delivery is recorded after it has succeeded. If the sender dies in between, the next one
// repeats the alerts that are still open.
//
// The decisions are in this file, and use no clock and no I/O. Notifier carries them out.
package notify

import (
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/cluster"
)

const (
	// minGap is the least time between two messages, unless the worst severity has changed. It
	// combines the ends of many rebuilds, for example.
	minGap = time.Minute
	// firstRetry is the delay after a failed delivery. It doubles up to lastRetry.
	firstRetry, lastRetry = 5 * time.Second, 5 * time.Minute
	// failuresToAlert is the number of consecutive failures that raise an alert.
	failuresToAlert = 3
	// maxText limits the recorded text of an alert, in bytes.
	maxText = 200
)

// leads reports whether the queried node is the cluster's leader and has a majority.
func leads(s *api.Status) bool { return s.Quorum.Serving && s.ClusterLeader == s.Node }

// responding returns the data nodes that respond, starting with the queried node.
func responding(s *api.Status) []uint64 {
	all := []uint64{s.ID}
	for i := range s.Nodes {
		if n := &s.Nodes[i]; n.State == api.NodeAnswers && n.Role == string(cluster.RoleData) {
			all = append(all, n.ID)
		}
	}
	return all
}

// sends reports whether the queried node is responsible for notifications. It defers only to a
// leader that has responded itself, so that a witness cannot silence it by naming one.
func sends(s *api.Status) bool {
	if s.Role != string(cluster.RoleData) || s.Verdict.Severity == api.SeverityRemoved {
		return false
	}
	better := func(n api.NodeStatus) bool {
		return n.ID < s.ID && n.State == api.NodeAnswers && n.Role == string(cluster.RoleData) && !n.Unaware
	}
	return leads(s) || (!s.Quorum.Serving && !slices.ContainsFunc(s.Nodes, better))
}

// check is one observation of the cluster.
type check struct {
	*api.Status
	failovers []api.Failover // newest first
}

// keyOf identifies an alert across checks. An outage of a volume or group stays the same incident
// whichever node holds it, and ends even if that node never returns.
func keyOf(a *api.Alert) cluster.AlertKey {
	key := cluster.AlertKey{Code: a.Code, Node: a.Node, Volume: a.Volume, Group: a.Group}
	if a.Severity == api.SeverityDown && a.Volume+a.Group != "" {
		key.Node = ""
	}
	return key
}

func rank[S ~string](severity S) int { return slices.Index(api.Severities, api.Severity(severity)) }

// alertsFrom returns the alerts of at least the given severity, worst first, and the worst rank for
// each key. It omits what a node notes in passing, such as a change of leader.
func (c check) alertsFrom(least int) ([]api.Alert, map[cluster.AlertKey]int) {
	var list []api.Alert
	ranks := make(map[cluster.AlertKey]int)
	for _, a := range c.Alerts {
		if r := rank(a.Severity); r >= least && (alert.IsEvent(a.Code) || a.Severity != api.SeverityAttention) && len(list) < cluster.MaxSentAlerts {
			list, ranks[keyOf(&a)] = append(list, a), max(ranks[keyOf(&a)], r)
		}
	}
	return list, ranks
}

// wouldShow reports whether the check would show an alert if it were still open. The problems of a
// node that is off, or of a volume that is down, are hidden rather than solved.
func (c check) wouldShow(key cluster.AlertKey) bool {
	n := c.NodeNamed(key.Node)
	v := c.Volume(key.Volume)
	return leads(c.Status) && (n == nil || n.State == api.NodeSelf || n.State == api.NodeAnswers) && (v == nil || !v.Down)
}

func (c check) newestFailover() uint64 {
	var id uint64
	for i := range c.failovers {
		id = max(id, c.failovers[i].ID)
	}
	return id
}

// attempts is the sending node's memory of its deliveries to one channel.
type attempts struct {
	// sinceLast is the time since the last attempt ended, or 0 if there was none.
	sinceLast time.Duration
	// failures counts the consecutive failed attempts.
	failures int
	// undelivered holds the alerts that began in the failed message.
	undelivered []api.Alert
}

func (a attempts) backingOff() bool {
	return a.failures > 0 && a.sinceLast < min(firstRetry<<min(a.failures-1, 10), lastRetry)
}

// decide returns the message that is due for a channel, and what to record once it is delivered.
// Either may be nil. last and now are consecutive checks. A message is due when both agree on some
// news. It then includes all alerts of the second, so that alerts with one cause arrive together.
func decide(ch *cluster.Channel, last, now check, past attempts) (*api.Notification, *cluster.Notified) {
	record := &cluster.Notified{Channel: ch.Spec.Name, Failover: now.newestFailover()}
	var skipped *cluster.Notified // passes over the failovers that are not to be sent
	if record.Failover > ch.Failover {
		skipped = &cluster.Notified{Channel: ch.Spec.Name, Failover: record.Failover}
	}
	if now.Maintenance != "" {
		return nil, skipped
	}
	least := rank(ch.Spec.LeastSeverity())
	alerts, is := now.alertsFrom(least)
	_, was := last.alertsFrom(least)
	msg := &api.Notification{Cluster: now.Cluster, Node: now.Node, Time: now.Time, Verdict: now.Verdict}
	due := past.failures > 0

	mayLast := alert.MayLast(now.Status)
	listed := func(key cluster.AlertKey) bool { // below the channel's severity
		return slices.ContainsFunc(now.Alerts, func(a api.Alert) bool { return keyOf(&a) == key })
	}
	known := make(map[cluster.AlertKey]int)
	worstBefore := 0
	worstAfter := 0
	for _, a := range ch.Open {
		known[a.AlertKey], worstBefore = rank(a.Severity), max(worstBefore, rank(a.Severity))
		if is[a.AlertKey] > 0 || was[a.AlertKey] > 0 || !now.wouldShow(a.AlertKey) || (mayLast(a.AlertKey) && !listed(a.AlertKey)) {
			worstAfter = max(worstAfter, rank(a.Severity))
			continue
		}
		msg.Ended = append(msg.Ended, api.Alert{Code: a.Code, Severity: api.Severity(a.Severity), Node: a.Node, Volume: a.Volume, Group: a.Group, Text: a.Text})
		record.Ended = append(record.Ended, a.AlertKey)
		due = true
	}
	recorded := make(map[cluster.AlertKey]bool)
	begin := func(a api.Alert, over bool) {
		msg.Begun = append(msg.Begun, a)
		if key := keyOf(&a); over {
			msg.Ended = append(msg.Ended, a)
		} else if !recorded[key] {
			recorded[key], worstAfter = true, max(worstAfter, rank(a.Severity))
			record.Begun = append(record.Begun, cluster.SentAlert{AlertKey: key, Severity: string(a.Severity), Text: shorten(a.Text, maxText)})
		}
	}
	for _, a := range alerts {
		if key := keyOf(&a); is[key] > known[key] {
			begin(a, false)
			due = due || was[key] > known[key]
		}
	}
	for _, a := range past.undelivered {
		if key := keyOf(&a); is[key] == 0 && known[key] == 0 && len(msg.Begun) < cluster.MaxSentAlerts {
			begin(a, now.wouldShow(key))
		}
	}
	for _, f := range now.failovers {
		if f.ID > ch.Failover && !f.Planned && least <= rank(api.SeverityAttention) {
			msg.Failovers = append(msg.Failovers, f)
			skipped = nil
			due = due || f.ID <= last.newestFailover()
		}
	}

	tooSoon := past.failures == 0 && past.sinceLast > 0 && past.sinceLast < minGap && worstAfter == worstBefore
	if !due || tooSoon || past.backingOff() || len(msg.Begun)+len(msg.Ended)+len(msg.Failovers) == 0 {
		return nil, skipped
	}
	compose(msg)
	return msg, record
}
