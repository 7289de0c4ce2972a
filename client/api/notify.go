package api

import (
	"time"

	"holdfast/internal/cluster/right"
)

var (
	// OpTestAlerts sends a test message to the channels from every data node, and returns each
	// outcome.
	OpTestAlerts = public[AlertTestRequest, []Delivery]("POST /v1/alerts/test", right.Change, WithoutMajority)
	// OpDiagnostic collects one file of a bug report from a node, without secrets.
	OpDiagnostic = public[DiagnosticRequest, Diagnostic]("POST /v1/diagnostics", right.Change, WithoutMajority)
)

// Notification is one message to a channel. Webhooks and commands receive it as JSON.
type Notification struct {
	// Subject is the cluster's name and the worst new alert, or else what has ended, on one line.
	Subject string `json:"subject"`
	// Text is the whole message for people to read. For a webhook it is escaped as Slack requires.
	Text    string `json:"text"`
	Cluster string `json:"cluster"`
	// Node is the node whose view this is, and Time is that node's clock.
	Node    string    `json:"node"`
	Time    time.Time `json:"time"`
	Verdict Verdict   `json:"verdict"`
	// Begun lists the alerts that have begun or become more severe, and Ended those that are over.
	// An alert is in both if it ended before its beginning could be delivered.
	Begun []Alert `json:"begun,omitempty"`
	Ended []Alert `json:"ended,omitempty"`
	// Failovers lists the unplanned failovers since the last message.
	Failovers []Failover `json:"failovers,omitempty"`
	// Test is set if an administrator asked for the message.
	Test bool `json:"test,omitempty"`
}

// AlertTestRequest asks every data node to send a test message.
type AlertTestRequest struct {
	Channel string `json:"channel,omitempty"` // omitted means all channels
}

// Delivery is the outcome of sending one message from one node to one channel.
type Delivery struct {
	Channel string `json:"channel"`
	Node    string `json:"node"`
	// Error is empty if the receiver has accepted the message.
	Error string `json:"error,omitempty"`
	// Partial is set if the mail server has refused only some of the recipients.
	Partial bool `json:"partial,omitempty"`
	// Output is the beginning of what a failed command has printed. It may contain secrets, so it
	// appears in no alert or log.
	Output string `json:"output,omitempty"`
}

// DiagnosticRequest asks for one file of a bug report.
type DiagnosticRequest struct {
	Node string `json:"node,omitempty"` // omitted means the responding node
	// File is status.json, state.json, config.json, events.json, failovers.json, settings.json,
	// doctor.json, metrics.txt, log.txt, machine.txt, goroutines.txt, heap.pprof or cpu.pprof.
	File string `json:"file"`
	// Profile is the duration of cpu.pprof, at most a minute.
	Profile time.Duration `json:"profile_ns,omitempty"`
}

// Diagnostic is one file of a bug report, without secrets.
type Diagnostic struct {
	Content []byte `json:"content"`
}

// DeliveryTimeout limits one delivery of a notification.
const DeliveryTimeout = 20 * time.Second
