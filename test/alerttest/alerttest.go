// Package alerttest checks that a real fault raises its alert.
//
// The examples of package alert type their status by hand, so they keep passing when the code that
// should produce such a status no longer does. Each alert therefore also needs a test that causes
// the fault and calls ExpectAlert. TestEveryAlertIsProvoked in package alert looks for these calls.
package alerttest

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
)

const (
	timeout = 3 * time.Minute

	// Polls are frequent at first, because some alerts last only for a second or two.
	firstPause = 20 * time.Millisecond
	lastPause  = time.Second
)

// Source returns the current status, with its alerts.
type Source func() (api.Status, error)

// Node is a client of a node's API.
type Node interface {
	Status(ctx context.Context, local bool) (api.Status, error)
}

// OfNode returns the status of the whole cluster, as a running node reports it.
func OfNode(ctx context.Context, node Node) Source {
	return func() (api.Status, error) { return node.Status(ctx, false) }
}

// OfFaults applies the rules to a cluster of one node, whose faults come from the component that
// detects them. It is for causes that are impractical with whole nodes.
func OfFaults(faults func(node string) []api.Fault) Source {
	return func() (api.Status, error) {
		node := api.NodeStatus{Name: "a", ID: 1, State: api.NodeSelf}
		node.Faults = faults(node.Name)

		status := api.Status{Node: node.Name, ID: node.ID, Nodes: []api.NodeStatus{node}}
		alert.Fill(&status)
		return status, nil
	}
}

// ExpectAlert waits for an alert with the given code whose remedy contains all the commands, and
// fails the test if none appears.
func ExpectAlert(t testing.TB, source Source, code string, commands ...string) {
	t.Helper()

	matches := func(found api.Alert) bool {
		isMissing := func(command string) bool { return !strings.Contains(found.Remedy, command) }
		return found.Code == code && !slices.ContainsFunc(commands, isMissing)
	}

	deadline := time.Now().Add(timeout)
	for pause := firstPause; ; pause = min(2*pause, lastPause) {
		status, err := source()
		if err == nil && slices.ContainsFunc(status.Alerts, matches) {
			return
		}

		if time.Now().After(deadline) {
			for _, found := range status.Alerts {
				t.Logf("the status has the alert %s: %s", found.Code, found.String())
			}
			t.Fatalf("waited %v for the alert %s with the commands %q (last error: %v)",
				timeout, code, commands, err)
		}
		time.Sleep(pause)
	}
}
