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
	"holdfast/internal/base/lists"
	"holdfast/internal/cluster"
)

const (
	// minGap is the least time between two messages, unless the worst severity has changed. It
	// combines the ends of many rebuilds, for example.
	minGap = time.Minute
	// roomGap is the least time before the news that a full volume has room again. A program that
	// fills it, cleans up and tries again would otherwise cause two messages each time.
	roomGap = 5 * time.Minute
	// firstRetry is the delay after a failed delivery. It doubles up to maxRetry.
	firstRetry, maxRetry = 5 * time.Second, 5 * time.Minute
	// failuresToAlert is the number of consecutive failures that raise an alert.
	failuresToAlert = 3
	// maxText limits the recorded text of an alert, in bytes.
	maxText = 200
)

// leads reports whether the queried node is the cluster's leader and has a majority.
func leads(status *api.Status) bool {
	return status.Quorum.Serving && status.ClusterLeader == status.Node
}

// isRespondingDataNode reports whether node is another data node that has responded.
func isRespondingDataNode(node *api.NodeStatus) bool {
	return node.State == api.NodeAnswers && node.Role == string(cluster.RoleData)
}

// responding returns the data nodes that respond, starting with the queried node.
func responding(status *api.Status) []uint64 {
	all := []uint64{status.ID}
	for i := range status.Nodes {
		if node := &status.Nodes[i]; isRespondingDataNode(node) {
			all = append(all, node.ID)
		}
	}
	return all
}

// isResponsible reports whether the queried node is responsible for notifications. It defers only
// to a leader that has responded itself, so that a witness cannot silence it by naming one.
func isResponsible(status *api.Status) bool {
	eligible := status.Role == string(cluster.RoleData) && status.Verdict.Severity != api.SeverityRemoved
	if !eligible {
		return false
	}
	if status.Quorum.Serving {
		return leads(status)
	}

	// Without a leader, the responding data node with the lowest number sends. A node that is
	// Unaware is passed over, because it has not noticed the loss of the leader or has an older
	// configuration, and so may send nothing.
	takesPrecedence := func(node api.NodeStatus) bool {
		return node.ID < status.ID && isRespondingDataNode(&node) && !node.Unaware
	}
	return !slices.ContainsFunc(status.Nodes, takesPrecedence)
}

// check is one observation of the cluster.
type check struct {
	*api.Status
	failovers []api.Failover // newest first
}

// keyOf identifies an alert across checks. An outage of a volume or group stays the same incident
// whichever node holds it, and ends even if that node never returns.
func keyOf(a *api.Alert) cluster.AlertKey {
	key := cluster.AlertKey{Code: a.Code, Node: a.Node, Volume: alert.KeyVolume(a), Group: a.Group}
	aboutService := a.Volume != "" || a.Group != ""
	if a.Severity == api.SeverityDown && aboutService {
		key.Node = ""
	}
	return key
}

// rank orders the severities. api.SeverityOK has rank 0, and worse ones rank higher.
func rank[S ~string](severity S) int { return slices.Index(api.Severities, api.Severity(severity)) }

// alertsAtLeast returns the alerts whose severity has at least the rank least, worst first, and the
// worst rank for each key. It omits the minor alerts that describe only the queried node's view,
// such as a change of leader, and all beyond cluster.MaxSentAlerts.
func (c check) alertsAtLeast(least int) ([]api.Alert, map[cluster.AlertKey]int) {
	var list []api.Alert
	ranks := make(map[cluster.AlertKey]int)
	for _, raised := range c.Alerts {
		severity := rank(raised.Severity)
		inPassing := raised.Severity == api.SeverityAttention && !alert.IsEvent(raised.Code)
		if severity < least || inPassing || len(list) >= cluster.MaxSentAlerts {
			continue
		}

		list = append(list, raised)
		key := keyOf(&raised)
		ranks[key] = max(ranks[key], severity)
	}
	return list, ranks
}

// hasAlert reports whether the check has an alert with the given key, of any severity.
func (c check) hasAlert(key cluster.AlertKey) bool {
	return slices.ContainsFunc(c.Alerts, func(a api.Alert) bool { return keyOf(&a) == key })
}

// wouldShow reports whether the check would show an alert if it were still open. The problems of a
// node that is off, or of a volume that is down, are hidden rather than solved. A node that is not
// the cluster's leader sees only part of the cluster, so its check never proves that an alert is
// over.
func (c check) wouldShow(key cluster.AlertKey) bool {
	node := c.NodeNamed(key.Node)
	nodeVisible := node == nil || node.State == api.NodeSelf || node.State == api.NodeAnswers
	volume := c.Volume(key.Volume)
	volumeVisible := volume == nil || !volume.Down
	return leads(c.Status) && nodeVisible && volumeVisible
}

func (c check) newestFailoverID() uint64 {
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
	// undelivered holds the alerts that the last failed message would have announced as new.
	undelivered []api.Alert
}

// backingOff reports whether it is too early to retry a failed delivery.
func (a attempts) backingOff() bool {
	if a.failures <= 0 {
		return false
	}

	const maxDoublings = 10 // keeps the shift from overflowing
	doublings := min(a.failures-1, maxDoublings)
	delay := min(firstRetry<<doublings, maxRetry)
	return a.sinceLast < delay
}

// decide returns the message that is due for a channel, and what to record once it is delivered.
// Either may be nil; a record without a message applies at once. last and now are consecutive
// checks, and past describes this node's earlier deliveries to the channel. A message is due when
// both checks show the same new alert, ended alert or failover. It then also includes the alerts
// that only now shows, so that alerts with one cause arrive together.
func decide(channel *cluster.Channel, last, now check, past attempts) (*api.Notification, *cluster.Notified) {
	if now.Maintenance != "" {
		return nil, skipFailovers(channel, now)
	}

	draft := newDraft(channel, last, now)
	draft.addEnded()
	draft.addBegun()
	draft.addUndelivered(past.undelivered)
	draft.addFailovers()
	message := draft.message

	if draft.due(past) {
		compose(message, pageOf(now.Status))
		return message, draft.record
	}
	if len(message.Failovers) > 0 {
		// Nothing is recorded, so that a later message still includes these failovers.
		return nil, nil
	}
	return nil, skipFailovers(channel, now)
}

// skipFailovers returns a record that advances the channel past the new failovers, so that those
// during maintenance, for example, are not sent later. It returns nil if there are none.
func skipFailovers(channel *cluster.Channel, now check) *cluster.Notified {
	newest := now.newestFailoverID()
	if newest <= channel.Failover {
		return nil
	}
	return &cluster.Notified{Channel: channel.Spec.Name, Failover: newest}
}

// draft collects the news for one channel.
type draft struct {
	channel              *cluster.Channel
	lastCheck, thisCheck check
	// minRank is the lowest rank that the channel receives, and alerts are the current ones that
	// reach it.
	minRank int
	alerts  []api.Alert
	// These hold the rank of each alert at the two checks, and as the channel knows it. An alert
	// that is absent has rank 0.
	lastRank, thisRank, knownRank map[cluster.AlertKey]int

	message  *api.Notification
	record   *cluster.Notified
	recorded map[cluster.AlertKey]bool // the keys in record.Begun
	// confirmed means that both checks agree on at least one item of the message.
	confirmed bool
	// worstBefore and worstAfter are the worst ranks that are open before and after the message.
	worstBefore, worstAfter int
}

// newDraft returns a draft without any news.
func newDraft(channel *cluster.Channel, last, now check) *draft {
	empty := &draft{
		channel:   channel,
		lastCheck: last,
		thisCheck: now,
		minRank:   rank(channel.Spec.LeastSeverity()),
		knownRank: make(map[cluster.AlertKey]int),
		message:   &api.Notification{Cluster: now.Cluster, Node: now.Node, Time: now.Time, Verdict: now.Verdict},
		record:    &cluster.Notified{Channel: channel.Spec.Name, Failover: now.newestFailoverID()},
		recorded:  make(map[cluster.AlertKey]bool),
	}

	empty.alerts, empty.thisRank = now.alertsAtLeast(empty.minRank)
	_, empty.lastRank = last.alertsAtLeast(empty.minRank)
	for _, open := range channel.Open {
		empty.knownRank[open.AlertKey] = rank(open.Severity)
		empty.worstBefore = max(empty.worstBefore, rank(open.Severity))
	}
	return empty
}

// addEnded adds the alerts that the channel knows to be open, but that are over.
func (d *draft) addEnded() {
	mayLast := alert.MayStillHold(d.thisCheck.Status)
	for _, open := range d.channel.Open {
		eased := d.hasRoomAgain(open.AlertKey)
		if !eased && d.staysOpen(open.AlertKey, mayLast) {
			d.worstAfter = max(d.worstAfter, rank(open.Severity))
			continue
		}

		d.message.Ended = append(d.message.Ended, api.Alert{
			Code:     open.Code,
			Severity: api.Severity(open.Severity),
			Node:     open.Node,
			Volume:   open.Volume,
			Group:    open.Group,
			Text:     open.Text,
		})
		d.record.Ended = append(d.record.Ended, open.AlertKey)
		d.confirmed = true
		if eased {
			d.recordOpen(lists.Find(d.alerts, func(a *api.Alert) bool { return keyOf(a) == open.AlertKey }))
		}
	}
}

// hasRoomAgain reports whether a volume that the channel knows to be full has only a warning left,
// under the same code. The channel must learn that, or it would not hear of the next time.
func (d *draft) hasRoomAgain(key cluster.AlertKey) bool {
	stillRaised := d.thisRank[key] > 0 && d.lastRank[key] > 0
	lessSevere := max(d.thisRank[key], d.lastRank[key]) < d.knownRank[key]
	return alert.IsAboutSpace(key.Code) && stillRaised && lessSevere && d.thisCheck.wouldShow(key)
}

// staysOpen reports whether an open alert is still raised, or may merely be hidden. mayLast is the
// result of alert.MayStillHold.
func (d *draft) staysOpen(key cluster.AlertKey, mayLast func(cluster.AlertKey) bool) bool {
	inEitherCheck := d.thisRank[key] > 0 || d.lastRank[key] > 0
	switch {
	case inEitherCheck:
		return true
	case !d.thisCheck.wouldShow(key):
		return true
	case d.thisCheck.hasAlert(key):
		return false // It has fallen below the channel's severity.
	default:
		return mayLast(key) // Another alert may cover it.
	}
}

// addBegun adds the alerts that are new to the channel, or worse than it knows.
func (d *draft) addBegun() {
	for _, raised := range d.alerts {
		key := keyOf(&raised)
		if d.thisRank[key] <= d.knownRank[key] {
			continue
		}

		d.message.Begun = append(d.message.Begun, raised)
		d.recordOpen(&raised)
		// The previous check confirms the news if it saw the alert too.
		if d.lastRank[key] > d.knownRank[key] {
			d.confirmed = true
		}
	}
}

// addUndelivered adds the alerts of a failed message that have disappeared since, because the
// channel would otherwise never learn of them. One that is certainly over also ends in this
// message.
func (d *draft) addUndelivered(undelivered []api.Alert) {
	for _, raised := range undelivered {
		key := keyOf(&raised)
		// An alert with rank 0 is absent: this one is neither raised now nor known to the channel.
		missed := d.thisRank[key] == 0 && d.knownRank[key] == 0
		if !missed || len(d.message.Begun) >= cluster.MaxSentAlerts {
			continue
		}

		d.message.Begun = append(d.message.Begun, raised)
		if d.thisCheck.wouldShow(key) {
			d.message.Ended = append(d.message.Ended, raised)
		} else {
			d.recordOpen(&raised)
		}
	}
}

// recordOpen notes that the message leaves an alert open. Of several with one key, the first
// counts.
func (d *draft) recordOpen(raised *api.Alert) {
	key := keyOf(raised)
	if d.recorded[key] {
		return
	}

	d.recorded[key] = true
	d.worstAfter = max(d.worstAfter, rank(raised.Severity))
	d.record.Begun = append(d.record.Begun, cluster.SentAlert{
		AlertKey: key,
		Severity: string(raised.Severity),
		Text:     shorten(raised.Text, maxText),
	})
}

// addFailovers adds the unplanned failovers that are new to the channel. They rank as
// api.SeverityAttention.
func (d *draft) addFailovers() {
	if d.minRank > rank(api.SeverityAttention) {
		return
	}

	for _, failover := range d.thisCheck.failovers {
		alreadyKnown := failover.ID <= d.channel.Failover
		if alreadyKnown || failover.Planned {
			continue
		}

		d.message.Failovers = append(d.message.Failovers, failover)
		// The previous check confirms the news if it saw the failover too.
		if failover.ID <= d.lastCheck.newestFailoverID() {
			d.confirmed = true
		}
	}
}

// due reports whether the message should be sent now. A failed message is repeated once its retry
// delay has passed. Any other needs an item on which both checks agree, and must keep minGap from
// the previous message unless it changes the worst open severity.
func (d *draft) due(past attempts) bool {
	empty := len(d.message.Begun)+len(d.message.Ended)+len(d.message.Failovers) == 0
	if empty || past.backingOff() {
		return false
	}
	if past.failures > 0 {
		// The news of a failed message was confirmed before its first attempt.
		return true
	}

	if d.onlyHasRoomAgain() && past.sinceLast > 0 && past.sinceLast < roomGap {
		return false
	}
	justSent := past.sinceLast > 0 && past.sinceLast < minGap
	tooSoon := justSent && d.worstAfter == d.worstBefore
	return d.confirmed && !tooSoon
}

// onlyHasRoomAgain reports whether the message says no more than that a volume is no longer full.
func (d *draft) onlyHasRoomAgain() bool {
	isOther := func(a api.Alert) bool { return !alert.IsAboutSpace(a.Code) }
	hasOtherNews := len(d.message.Failovers) > 0 ||
		slices.ContainsFunc(d.message.Begun, isOther) || slices.ContainsFunc(d.message.Ended, isOther)
	return !hasOtherNews && d.worstBefore == rank(api.SeverityDown) && d.worstAfter < d.worstBefore
}
