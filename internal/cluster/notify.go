package cluster

import (
	"slices"

	"holdfast/internal/base/lists"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// Channel is a destination for notifications, and what has been sent to it; see package notify.
type Channel struct {
	Spec config.Channel `json:"spec"`
	// Open lists the alerts whose beginning has been sent and whose end has not.
	Open []SentAlert `json:"open,omitempty"`
	// Failover is the ID of a failover report. Only reports with a higher ID remain to be sent.
	Failover uint64 `json:"failover,omitempty"`
}

// MaxSentAlerts limits Channel.Open.
const MaxSentAlerts = 1000

// AlertKey identifies an alert by its code and subject.
type AlertKey struct {
	Code   string `json:"code"`
	Node   string `json:"node,omitempty"`
	Volume string `json:"volume,omitempty"`
	Group  string `json:"group,omitempty"`
}

// SentAlert is an alert as it was sent. Its text is repeated when it ends.
type SentAlert struct {
	AlertKey
	Severity string `json:"severity"`
	Text     string `json:"text"`
}

// Notified records what has been delivered to a channel. Applying it twice changes nothing.
type Notified struct {
	Channel  string      `json:"channel"`
	Begun    []SentAlert `json:"begun,omitempty"`
	Ended    []AlertKey  `json:"ended,omitempty"`
	Failover uint64      `json:"failover,omitempty"`
}

// After returns the channel as it is after a delivery.
func (c Channel) After(delivery *Notified) Channel {
	c.Open = delivery.update(c.Open)
	c.Failover = max(c.Failover, delivery.Failover)
	return c
}

// Then merges two deliveries to one channel. Applying the result has the same effect as applying n
// and then next.
func (n *Notified) Then(next *Notified) *Notified {
	ended := slices.Clone(n.Ended)
	for _, key := range next.Ended {
		if !slices.Contains(ended, key) {
			ended = append(ended, key)
		}
	}

	return &Notified{
		Channel:  n.Channel,
		Begun:    next.update(n.Begun),
		Ended:    ended,
		Failover: max(n.Failover, next.Failover),
	}
}

// update returns a copy of open from which n.Ended is removed and to which n.Begun is added. It
// drops the oldest alerts beyond MaxSentAlerts.
func (n *Notified) update(open []SentAlert) []SentAlert {
	replaced := make(map[AlertKey]bool)
	for _, key := range n.Ended {
		replaced[key] = true
	}
	for _, alert := range n.Begun {
		replaced[alert.AlertKey] = true
	}

	open = slices.DeleteFunc(slices.Clone(open), func(a SentAlert) bool { return replaced[a.AlertKey] })
	open = append(open, n.Begun...)
	if len(open) == 0 {
		return nil
	}
	excess := max(0, len(open)-MaxSentAlerts)
	return open[excess:]
}

// Channel returns the channel with the given name, or nil.
func (s *State) Channel(name string) *Channel {
	return lists.Find(s.Channels, func(c *Channel) bool { return c.Spec.Name == name })
}

// notified records a delivery. It ignores a channel that was removed in the meantime.
func (c *change) notified(delivery *Notified) {
	if channel := c.state.Channel(delivery.Channel); channel != nil {
		*channel = channel.After(delivery)
	}
}

// applyChannels replaces the channels. A channel that keeps its name keeps its open alerts.
func (c *change) applyChannels(specs []config.Channel) {
	changes := config.Diff(&config.Spec{Notify: c.state.Spec().Notify}, &config.Spec{Notify: specs})
	if len(changes) == 0 {
		return
	}

	var next []Channel
	for i := range specs {
		// A new channel is not told of the failovers before it was added.
		channel := Channel{Failover: c.state.NextReport}
		existing := c.state.Channel(specs[i].Name)
		if existing != nil {
			channel = *existing
		}
		channel.Spec = specs[i].Clone()
		next = append(next, channel)

		if existing == nil || !existing.Spec.Equal(&channel.Spec) {
			c.event(event.Config, noNode, noVolume, "channel %s sends alerts from severity %q: %s",
				channel.Spec.Name, channel.Spec.LeastSeverity(), channel.Spec.Destination())
			attachEdit(c, "notify["+channel.Spec.Name+"]")
		}
	}

	old := c.state.Channels
	c.state.Channels = next
	for i := range old {
		if name := old[i].Spec.Name; c.state.Channel(name) == nil {
			c.event(event.Config, noNode, noVolume, "channel %s was removed", name)
			attachEdit(c, "notify["+name+"]")
		}
	}
	c.state.Revision++
}
