package volumeserver

import (
	"fmt"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/network/address"
)

func TestPublication(t *testing.T) {
	var tracked publication
	now := time.Now()
	ok := api.Publication{Agent: "a:b", Published: true}
	failing := api.Publication{Agent: "a:b", Problem: "denied", Misdirected: true, For: publishLimit}

	for _, step := range []struct {
		name                   string
		after                  time.Duration
		report                 *api.Publication
		claim                  string
		wake, published, unfit bool
	}{
		{name: "a new leader", claim: "1"},
		{name: "published", report: &ok, claim: "1", wake: true, published: true},
		{name: "later", after: wakeFor, report: &ok, claim: "1", published: true},
		{name: "the next term", claim: "2"},
		{name: "the API is down", report: &api.Publication{Problem: "throttled", For: time.Hour}, claim: "2"},
		{name: "the agent keeps failing", report: &failing, claim: "2", unfit: true},
		{name: "deposed", report: &api.Publication{}, unfit: true},
		{name: "a new attempt", report: &api.Publication{}, claim: "3"},
		{name: "the penalty ends", after: publishPenalty, report: &api.Publication{}},
		{name: "it fails again", report: &failing, claim: "4", unfit: true},
		{name: "the penalty has grown", after: publishPenalty, report: &api.Publication{}, unfit: true},
		{name: "that penalty ends", after: publishPenalty, report: &api.Publication{}},
		{name: "the runner is gone", after: runnerSilence, unfit: true},
	} {
		now = now.Add(step.after)
		wake := false
		if step.report != nil {
			wake = tracked.note(now, step.claim, *step.report)
		}

		status := tracked.status(now, "a:b", step.claim)
		if wake != step.wake || status.Published != step.published || tracked.unfit(now) != step.unfit {
			t.Errorf("%s: got wake %v, unfit %v, status %+v; want wake %v, unfit %v, published %v",
				step.name, wake, tracked.unfit(now), status, step.wake, step.unfit, step.published)
		}
	}
}

// unplaceable is an address whose interface does not exist.
type unplaceable struct{ addressHolder }

func (unplaceable) Close() error {
	return fmt.Errorf("release: %w", &address.DeviceError{Device: "eth9"})
}

// TestCloseWithoutInterface covers recovery, which sets a copy aside if it cannot be closed.
func TestCloseWithoutInterface(t *testing.T) {
	if err := (&leaderAddress{holder: unplaceable{}}).close(); err != nil {
		t.Error(err)
	}
}
