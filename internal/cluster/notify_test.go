package cluster

import (
	"fmt"
	"testing"

	"holdfast/internal/cluster/config"
)

func TestChannels(t *testing.T) {
	var s *State
	do := func(cmd Command) {
		t.Helper()
		next, r, err := s.apply(&cmd)
		if err != nil || r.Error != "" {
			t.Fatal(r.Error, err)
		}
		s = next
	}
	apply := func(all ...config.Channel) {
		t.Helper()
		do(Command{ApplySpec: &ApplySpec{Base: s.Revision, Spec: config.Spec{Notify: all}}})
	}
	s = &State{ID: "c", NextReport: 9}
	apply(config.Channel{Name: "ops", Command: "/a"})
	if got := s.Channel("ops").Failover; got != 9 {
		t.Errorf("a new channel would get the failovers after %d", got)
	}
	sent := &Notified{Channel: "ops"}
	for i := range MaxSentAlerts + 5 {
		sent.Begun = append(sent.Begun, SentAlert{AlertKey: AlertKey{Code: fmt.Sprint(i)}})
	}
	before := s
	do(Command{Notified: sent})
	do(Command{Notified: &Notified{Channel: "ops", Ended: []AlertKey{{Code: "7"}}}})
	apply(config.Channel{Name: "ops", Command: "/b"})
	if got := len(s.Channel("ops").Open); got != MaxSentAlerts-1 || s.Revision != 2 || before.Channel("ops").Open != nil {
		t.Errorf("%d open alerts at revision %d", got, s.Revision)
	}
	apply()
	do(Command{Notified: sent})
	if len(s.Channels) != 0 || len(s.Events) != 3 {
		t.Errorf("channels %v, events %v", s.Channels, s.Events)
	}
}
