package notify

import (
	"context"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/vfs"
)

// recordRetry is the delay between attempts to record deliveries in the cluster state.
const recordRetry = time.Second

// Config holds the dependencies of a Notifier.
type Config struct {
	State func() *cluster.State
	// Record commits a delivery to the cluster state, and returns when State shows it.
	Record func(ctx context.Context, n *cluster.Notified) error
	// Send delivers a message from the given data node, which may be this one.
	Send func(ctx context.Context, node uint64, channel *config.Channel, message *api.Notification) api.Delivery
	// File, in FS, holds the deliveries that the cluster has not recorded yet.
	FS   vfs.FS
	File string
	Log  *slog.Logger
}

// Notifier sends a node's notifications. It is safe for concurrent use.
type Notifier struct {
	cfg     Config
	sending sync.WaitGroup
	wake    chan struct{} // signals a change of unrecorded

	mu         sync.Mutex
	lastCheck  check // Status is nil unless this node was responsible at the previous check
	outlets    map[string]*outlet
	unrecorded map[string]*cluster.Notified // by channel; the values are immutable
}

// outlet is the state of the deliveries to one channel.
type outlet struct {
	attempts
	spec        config.Channel
	delivering  bool
	lastEndedAt time.Time // of the last attempt
	lastError   string    // of the last attempt
}

// New returns a Notifier. Run must be called too.
func New(cfg Config) *Notifier {
	notifier := &Notifier{
		cfg:        cfg,
		wake:       make(chan struct{}, 1),
		outlets:    make(map[string]*outlet),
		unrecorded: make(map[string]*cluster.Notified),
	}

	var saved []cluster.Notified
	if _, err := vfs.ReadJSON(cfg.FS, cfg.File, &saved); err != nil {
		cfg.Log.Warn("failed to read which notifications were sent; some may be repeated", "err", err)
		return notifier
	}

	// No lock is needed, because the notifier is not shared yet.
	for i := range saved {
		notifier.queueRecordLocked(&saved[i])
	}
	return notifier
}

// Observe takes the result of a periodic check, and starts the deliveries that are due. They end
// with ctx. status is nil if this node follows a leader. failovers lists the recent reports.
func (n *Notifier) Observe(ctx context.Context, status *api.Status, failovers []api.Failover) {
	n.mu.Lock()
	defer n.mu.Unlock()

	// Read the state under the lock, so that each delivery is either in it or in unrecorded.
	state := n.cfg.State()
	responsible := status != nil && len(state.Channels) > 0 && isResponsible(status)

	// An outlet is forgotten once it has no delivery in progress and can get no more.
	for name, out := range n.outlets {
		mayGetMore := responsible && state.Channel(name) != nil
		needed := out.delivering || mayGetMore
		if !needed {
			delete(n.outlets, name)
		}
	}
	if !responsible {
		n.lastCheck = check{}
		return
	}

	// A decision takes two consecutive checks.
	last := n.lastCheck
	now := check{Status: status, failovers: failovers}
	n.lastCheck = now
	if isFirstCheck := last.Status == nil; isFirstCheck {
		return
	}

	for _, channel := range state.Channels {
		n.notifyLocked(ctx, channel, last, now)
	}
}

// notifyLocked starts the delivery that is due for a channel, unless another is in progress. last
// and now are the two latest checks. The delivery runs in the background and ends with ctx.
func (n *Notifier) notifyLocked(ctx context.Context, channel cluster.Channel, last, now check) {
	out := n.outlets[channel.Spec.Name]
	if out == nil {
		out = new(outlet)
		n.outlets[channel.Spec.Name] = out
	}
	if out.delivering {
		return
	}

	// A change of the channel's configuration may have fixed it, so clearing lastEndedAt ends the
	// retry delay. One failure is kept, because that is what makes decide repeat the failed
	// message.
	if !out.spec.Equal(&channel.Spec) {
		out.spec = channel.Spec
		out.failures = min(out.failures, 1)
		out.lastEndedAt = time.Time{}
	}

	// The channel has also received what the cluster has not recorded yet.
	if sent := n.unrecorded[channel.Spec.Name]; sent != nil {
		channel = channel.After(sent)
	}
	out.sinceLast = time.Since(out.lastEndedAt)

	message, record := decide(&channel, last, now, out.attempts)
	heldBack := out.backingOff() || now.Maintenance != ""
	switch {
	case message != nil:
		// The nodes take turns, because the cause of a failure may be this machine.
		nodes := responding(now.Status)
		sender := nodes[out.failures%len(nodes)]
		out.delivering = true
		n.sending.Go(func() {
			delivery := n.cfg.Send(ctx, sender, &channel.Spec, message)
			n.finish(out, message, record, delivery)
		})
	case record != nil:
		n.queueRecordLocked(record)
	case !heldBack:
		out.failures = 0 // nothing is left to deliver
	}
}

// finish notes the outcome of a delivery in out. After a failure, it keeps the message's new alerts
// for the retry. After a success, it forgets earlier failures and queues record for the cluster
// state.
func (n *Notifier) finish(out *outlet, message *api.Notification, record *cluster.Notified, delivery api.Delivery) {
	if delivery.Error == "" {
		n.cfg.Log.Info("sent a notification", "channel", delivery.Channel, "from", delivery.Node,
			"subject", message.Subject)
	} else {
		n.cfg.Log.Warn("failed to send a notification",
			"channel", delivery.Channel, "from", delivery.Node, "retrying", !delivery.Partial, "err", delivery.Error)
	}

	n.mu.Lock()
	defer n.mu.Unlock()

	out.delivering = false
	out.lastEndedAt = time.Now()
	// A partial delivery counts as sent, because a retry would repeat it to the other recipients.
	if delivery.Error != "" && !delivery.Partial {
		out.failures++
		out.undelivered = message.Begun
		out.lastError = "from node " + delivery.Node + ": " + delivery.Error
		return
	}

	out.attempts = attempts{}
	n.queueRecordLocked(record)
}

// queueRecordLocked queues a record for Run to commit to the cluster state. It merges the record
// with one that is still queued for the same channel.
func (n *Notifier) queueRecordLocked(record *cluster.Notified) {
	if earlier := n.unrecorded[record.Channel]; earlier != nil {
		record = earlier.Then(record)
	}
	n.unrecorded[record.Channel] = record
	wait.Notify(n.wake)
}

// Run records deliveries in the cluster state until ctx is done. Deliveries do not wait for it,
// because it needs a majority and a working disk.
func (n *Notifier) Run(ctx context.Context) {
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.wake:
			n.save()
		case <-retry:
		}

		retry = nil
		if err := n.recordPending(ctx); err != nil {
			retry = time.After(recordRetry)
		}
	}
}

// recordPending commits the unrecorded deliveries to the cluster state, up to the first failure.
func (n *Notifier) recordPending(ctx context.Context) error {
	for _, record := range n.pending() {
		if err := n.cfg.Record(ctx, record); err != nil {
			return err
		}

		// If another delivery has replaced the record meanwhile, that one is still unrecorded.
		n.mu.Lock()
		if n.unrecorded[record.Channel] == record {
			delete(n.unrecorded, record.Channel)
		}
		n.mu.Unlock()
		n.save()
	}
	return nil
}

// Close waits for the deliveries in progress, whose contexts must be done, and saves their outcome.
// Run must have returned, and Observe must not be called anymore.
func (n *Notifier) Close() {
	n.sending.Wait()
	if len(n.pending()) > 0 {
		n.save()
	}
}

func (n *Notifier) pending() []*cluster.Notified {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Collect(maps.Values(n.unrecorded))
}

// save writes the unrecorded deliveries to the file, so that a restart does not repeat them.
func (n *Notifier) save() {
	if err := vfs.WriteJSON(n.cfg.FS, n.cfg.File, n.pending()); err != nil {
		n.cfg.Log.Warn("failed to save which notifications were sent; a restart may repeat some", "err", err)
	}
}

// Faults reports the channels that keep failing, as faults of the named node.
func (n *Notifier) Faults(node string) []api.Fault {
	n.mu.Lock()
	defer n.mu.Unlock()

	var all []api.Fault
	for _, name := range slices.Sorted(maps.Keys(n.outlets)) {
		if out := n.outlets[name]; out.failures >= failuresToAlert {
			all = append(all, api.Fault{Kind: api.FaultNotify, Node: node, Setting: name, Detail: out.lastError})
		}
	}
	return all
}

// Test sends a test message to the named channel, or to all if the name is empty, from every data
// node. It ignores maintenance and the channels' severities.
func (n *Notifier) Test(ctx context.Context, status *api.Status, name string) ([]api.Delivery, error) {
	state := n.cfg.State()
	channels := state.Spec().Notify
	if len(channels) == 0 {
		return nil, api.Errorf(http.StatusConflict, "there are no channels: add one with `holdfast alert add`")
	}

	if name != "" {
		var names []string
		for i := range channels {
			names = append(names, channels[i].Name)
		}
		i := slices.Index(names, name)
		if i < 0 {
			return nil, api.NotFound("channel", name, names)
		}
		channels = channels[i : i+1]
	}

	// There is one delivery for each pair of a channel and a node, ordered by channel.
	nodes := state.DataNodeNames()
	all := make([]api.Delivery, len(channels)*len(nodes))

	var sending sync.WaitGroup
	for i := range all {
		channel := &channels[i/len(nodes)]
		sender := state.NodeNamed(nodes[i%len(nodes)])

		message := &api.Notification{
			Cluster: status.Cluster,
			Node:    status.Node,
			Time:    status.Time,
			Verdict: status.Verdict,
			Test:    true,
		}
		compose(message, pageOf(status))
		message.Text += "Node " + sender.Name + " has sent this test.\n"
		sending.Go(func() { all[i] = n.cfg.Send(ctx, sender.Number, channel, message) })
	}
	sending.Wait()
	return all, nil
}
