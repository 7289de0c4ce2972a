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
	Send func(ctx context.Context, node uint64, ch *config.Channel, m *api.Notification) api.Delivery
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
	last       check // Status is nil unless this node was responsible at the previous check
	outlets    map[string]*outlet
	unrecorded map[string]*cluster.Notified // by channel; the values are immutable
}

// outlet is the state of the deliveries to one channel.
type outlet struct {
	attempts
	spec  config.Channel
	busy  bool
	ended time.Time // of the last attempt
	err   string    // of the last attempt
}

// New returns a Notifier. Run must be called too.
func New(c Config) *Notifier {
	n := &Notifier{cfg: c, wake: make(chan struct{}, 1), outlets: make(map[string]*outlet), unrecorded: make(map[string]*cluster.Notified)}
	var saved []cluster.Notified
	if _, err := vfs.ReadJSON(c.FS, c.File, &saved); err != nil {
		c.Log.Warn("failed to read which notifications were sent; some may be repeated", "err", err)
		return n
	}
	for i := range saved {
		n.sentLocked(&saved[i])
	}
	return n
}

// Observe takes the result of a periodic check, and starts the deliveries that are due. They end
// with ctx. s is nil if this node follows a leader. failovers lists the recent reports.
func (n *Notifier) Observe(ctx context.Context, s *api.Status, failovers []api.Failover) {
	n.mu.Lock()
	defer n.mu.Unlock()
	// Read the state under the lock, so that each delivery is either in it or in unrecorded.
	state := n.cfg.State()
	last := n.last
	now := check{s, failovers}
	responsible := s != nil && len(state.Channels) > 0 && sends(s)
	maps.DeleteFunc(n.outlets, func(name string, o *outlet) bool { return !o.busy && (!responsible || state.Channel(name) == nil) })
	n.last = now
	if !responsible {
		n.last = check{}
	}
	if !responsible || last.Status == nil {
		return
	}
	for _, ch := range state.Channels {
		o := n.outlets[ch.Spec.Name]
		if o == nil {
			o = new(outlet)
			n.outlets[ch.Spec.Name] = o
		}
		if o.busy {
			continue
		}
		if !o.spec.Equal(&ch.Spec) { // try a corrected channel at once
			o.spec = ch.Spec
			o.failures = min(o.failures, 1)
			o.ended = time.Time{}
		}
		if sent := n.unrecorded[ch.Spec.Name]; sent != nil {
			ch = ch.After(sent)
		}
		o.sinceLast = time.Since(o.ended)
		switch msg, record := decide(&ch, last, now, o.attempts); {
		case msg != nil:
			// The nodes take turns, because the cause of a failure may be this machine.
			nodes := responding(s)
			from := nodes[o.failures%len(nodes)]
			o.busy = true
			n.sending.Go(func() { n.finish(o, msg, record, n.cfg.Send(ctx, from, &ch.Spec, msg)) })
		case record != nil:
			n.sentLocked(record)
		case !o.backingOff() && s.Maintenance == "":
			o.failures = 0 // nothing is left to deliver
		}
	}
}

// finish notes the outcome of a delivery.
func (n *Notifier) finish(o *outlet, msg *api.Notification, record *cluster.Notified, d api.Delivery) {
	if d.Error == "" {
		n.cfg.Log.Info("sent a notification", "channel", d.Channel, "from", d.Node, "subject", msg.Subject)
	} else {
		n.cfg.Log.Warn("failed to send a notification", "channel", d.Channel, "from", d.Node, "retrying", !d.Partial, "err", d.Error)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	o.busy, o.ended = false, time.Now()
	if d.Error != "" && !d.Partial {
		o.failures = o.failures + 1
		o.undelivered = msg.Begun
		o.err = "from node " + d.Node + ": " + d.Error
		return
	}
	o.attempts = attempts{}
	n.sentLocked(record)
}

func (n *Notifier) sentLocked(record *cluster.Notified) {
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
		for _, record := range n.pending() {
			if n.cfg.Record(ctx, record) != nil {
				retry = time.After(recordRetry)
				break
			}
			n.mu.Lock()
			if n.unrecorded[record.Channel] == record {
				delete(n.unrecorded, record.Channel)
			}
			n.mu.Unlock()
			n.save()
		}
	}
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
		if o := n.outlets[name]; o.failures >= failuresToAlert {
			all = append(all, api.Fault{Kind: api.FaultNotify, Node: node, Setting: name, Detail: o.err})
		}
	}
	return all
}

// Test sends a test message to the named channel, or to all if the name is empty, from every data
// node. It ignores maintenance and the channels' severities.
func (n *Notifier) Test(ctx context.Context, s *api.Status, name string) ([]api.Delivery, error) {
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
	nodes := state.NodeNames()
	all := make([]api.Delivery, len(channels)*len(nodes))
	var wg sync.WaitGroup
	for i := range all {
		ch, from := &channels[i/len(nodes)], state.NodeNamed(nodes[i%len(nodes)])
		msg := &api.Notification{Cluster: s.Cluster, Node: s.Node, Time: s.Time, Verdict: s.Verdict, Test: true}
		compose(msg)
		msg.Text += "Node " + from.Name + " has sent this test.\n"
		wg.Go(func() { all[i] = n.cfg.Send(ctx, from.Number, ch, msg) })
	}
	wg.Wait()
	return all, nil
}
