package report

import (
	"fmt"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
)

func TestSelectEvents(t *testing.T) {
	// All but the last are in the format of release 1.0.
	state := &cluster.State{Events: []event.Event{
		{Kind: event.Move, Volume: "v", Node: "a", Text: "moved here from b in 5ms: asked"},
		{Kind: event.Move, Volume: "v", Node: "b", Text: "took over from a: silent"},
		{Kind: event.Alert, Alert: api.AlertClientsHeld},
		{Kind: event.Alert, Alert: api.AlertClientsHeld, Over: true},
		{Kind: event.Refused},
		{Kind: event.Member, Group: "g", Severity: event.Info, Text: "outdated"},
	}}
	for i := range state.Events {
		state.Events[i].Seq = uint64(i + 1)
		state.Events[i].Time = time.Unix(int64(i+1), 0)
	}

	for want, options := range map[string]api.EventOptions{
		"123456": {},
		"235":    {Severity: event.Warning},
		"3":      {Severity: event.Critical},
		"125":    {Kind: "refused,move"},
		"25":     {Kind: "refused,move", Limit: 2},
		"2":      {Volume: "v", After: 1},
		"1":      {Node: "a"},
		"6":      {Group: "g", Limit: 1 << 63},
		"234":    {Since: time.Unix(2, 0), Until: time.Unix(4, 0)},
	} {
		got := ""
		for _, e := range SelectEvents(state, &options) {
			got += fmt.Sprint(e.Seq)
		}
		if got != want {
			t.Errorf("%+v: got the events %s, want %s", options, got, want)
		}
	}
}
