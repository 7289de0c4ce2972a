package report

import (
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
)

// TestAlertEvents checks that an alert is recorded once and that a flapping alert is not recorded.
func TestAlertEvents(t *testing.T) {
	type open = []cluster.AlertKey
	silent := cluster.AlertKey{Code: "node-silent", Node: "b"}
	full := cluster.AlertKey{Code: "volume-full", Volume: "main"}
	alerts := []api.Alert{
		{Code: "node-silent", Node: "b", Text: "node b does not answer"},
		{Code: "volume-full", Volume: "main", Text: "it is full"},
	}
	recorded := []event.Event{
		{Kind: event.Alert, Node: "b", Alert: "node-silent", Text: "node b does not answer at 10.0.0.12:7420"},
	}

	for _, tt := range []struct {
		name               string
		written, last, now open
		begins, over       string // codes
	}{
		{"nothing", nil, nil, nil, "", ""},
		{"seen once", nil, nil, open{silent}, "", ""},
		{"seen twice", nil, open{silent}, open{full, silent}, "node-silent", ""},
		{"written", open{silent}, open{silent}, open{silent}, "", ""},
		{"gone once", open{silent}, open{silent}, nil, "", ""},
		{"gone twice", open{silent, full}, open{full}, open{full}, "", "node-silent"},
		{"one for another", open{silent}, open{full}, open{full}, "volume-full", "node-silent"},
		{"gone at the first look", open{silent}, nil, open{}, "", ""},
		{"a leader that begins to look", open{silent}, nil, open{silent}, "", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			state := &cluster.State{Alerts: tt.written, Events: recorded}
			events := Events(state, tt.last, tt.now, &api.Status{Alerts: alerts})

			var begins, over string
			for _, e := range events {
				if e.Over {
					over += e.Alert
					if want := "this alert has ended: " + recorded[0].Text; e.Text != want {
						t.Errorf("the end of the alert: got %q, want %q", e.Text, want)
					}
				} else {
					begins += e.Alert
				}
				if e.Kind != event.Alert || e.Text == "" {
					t.Errorf("got the event %+v, want an alert with a text", e)
				}
			}

			if begins != tt.begins || over != tt.over {
				t.Errorf("begins %q, over %q, want %q, %q", begins, over, tt.begins, tt.over)
			}
		})
	}
}

// TestHiddenAlertIsNotOver records no end for a condition that the status merely does not list.
func TestHiddenAlertIsNotOver(t *testing.T) {
	failing := api.JobState{Error: "away", Age: 2, MaxAge: 1}
	for code, hidden := range map[string]api.VolumeStatus{
		"backup-failed": {}, // without a leader
		"backup-old":    {Leader: "a", Backups: []api.BackupStatus{{JobState: failing}}},
		"mirror-lag":    {Leader: "a", Mirrors: []api.MirrorStatus{{JobState: failing}}},
		"mirror-failed": {
			Leader:  "a",
			Mirrors: []api.MirrorStatus{{JobState: api.JobState{Error: "away", FailingFor: 1}}},
		},
	} {
		state := &cluster.State{Alerts: []cluster.AlertKey{{Code: code, Volume: "main"}}}

		// The index is the number of events: only the healthy volume ends the alert.
		for want, volume := range []api.VolumeStatus{hidden, {Leader: "a"}} {
			volume.Name = "main"
			status := &api.Status{Volumes: []api.VolumeStatus{volume}}
			if got := Events(state, []cluster.AlertKey{}, nil, status); len(got) != want {
				t.Errorf("%s: got %+v, want %d events", code, got, want)
			}
		}
	}
}

// TestEventsOfFullVolume checks the further events of an alert that is recorded already.
func TestEventsOfFullVolume(t *testing.T) {
	for _, tt := range []struct {
		name, code string
		recorded   event.Severity
		age        time.Duration
		current    api.Severity
		want       event.Severity // empty for no event
	}{
		{"still nearly full", "size-limit", event.Warning, time.Hour, api.SeverityAttention, ""},
		{"reaches its size", "size-limit", event.Warning, time.Second, api.SeverityDown, event.Critical},
		{"still full", "size-limit", event.Critical, time.Hour, api.SeverityDown, ""},
		{"full a moment ago", "size-limit", event.Critical, time.Minute, api.SeverityAttention, ""},
		{"has room again", "size-limit", event.Critical, time.Hour, api.SeverityAttention, event.Warning},
		{"no severity is stored", "size-limit", "", time.Hour, api.SeverityDown, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			now := time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
			open := []cluster.AlertKey{{Code: tt.code, Volume: "main"}}
			raised := alertEvent(open[0], "earlier")
			raised.Severity = tt.recorded
			raised.Time = now.Add(-tt.age)

			state := &cluster.State{Alerts: open, Events: []event.Event{raised}}
			status := &api.Status{Time: now, Alerts: []api.Alert{{Code: tt.code, Volume: "main", Severity: tt.current}}}
			var got event.Severity
			for _, next := range Events(state, open, open, status) {
				got += next.Severity
			}
			if got != tt.want {
				t.Errorf("got an event of the severity %q, want %q", got, tt.want)
			}
		})
	}
}
