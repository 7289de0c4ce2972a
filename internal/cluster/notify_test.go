package cluster

import (
	"fmt"
	"testing"

	"holdfast/internal/cluster/config"
)

func TestChannels(t *testing.T) {
	var state *State
	must := func(cmd Command) {
		t.Helper()
		next, r, err := state.apply(&cmd)
		if err != nil || r.Error != "" {
			t.Fatalf("got the refusal %q and the error %v, want neither", r.Error, err)
		}
		state = next
	}
	apply := func(all ...config.Channel) {
		t.Helper()
		must(Command{ApplySpec: &ApplySpec{Base: state.Revision, Spec: config.Spec{Notify: all}}})
	}

	state = &State{ID: "c", NextReport: 9}
	apply(config.Channel{Name: "ops", Command: "/a"})
	if got := state.Channel("ops").Failover; got != 9 {
		t.Errorf("a new channel would get the failovers after %d, want after 9", got)
	}

	sent := &Notified{Channel: "ops"}
	for i := range MaxSentAlerts + 5 {
		sent.Begun = append(sent.Begun, SentAlert{AlertKey: AlertKey{Code: fmt.Sprint(i)}})
	}
	before := state
	must(Command{Notified: sent})
	must(Command{Notified: &Notified{Channel: "ops", Ended: []AlertKey{{Code: "7"}}}})
	apply(config.Channel{Name: "ops", Command: "/b"})
	open := len(state.Channel("ops").Open)
	if open != MaxSentAlerts-1 || state.Revision != 2 {
		t.Errorf("got %d open alerts at revision %d, want %d at 2", open, state.Revision, MaxSentAlerts-1)
	}
	if earlier := before.Channel("ops").Open; earlier != nil {
		t.Errorf("the earlier state has the open alerts %v, want none", earlier)
	}

	apply()
	must(Command{Notified: sent})
	if len(state.Channels) != 0 || len(state.Events) != 3 {
		t.Errorf("got the channels %v and the events %v, want no channel and 3 events", state.Channels, state.Events)
	}
}
