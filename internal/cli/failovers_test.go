package cli

import (
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
)

func TestFailovers(t *testing.T) {
	const ms = time.Millisecond
	f := newFake(t)
	s := newSession(f)
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	s.run(ExitOK, "events", "failovers", "main")
	lost := event.Failover{
		From: "a", Cause: "node a stopped responding", ClientCount: 3, LateClients: 2, LastReturn: 21 * time.Second, MedianWait: 262 * ms,
		Clients: []event.ClientWait{{Address: "10.0.0.21", Waited: 1270 * ms}, {Address: "10.0.0.22", Waited: 262 * ms}},
	}
	lost.Extend(event.PhaseDetection, 240*ms)
	lost.Extend(event.PhaseElection, 12*ms)
	for term, r := range []event.Failover{
		lost,
		{From: "c", Planned: true, Cause: "as requested", By: "alice\x1b", Outage: 4 * ms},
		{Cause: "node b was started while the volume had no leader", Outage: 2 * time.Minute, AtLeast: true},
	} {
		r.Time = f.now
		f.must(cluster.Command{Takeovers: &cluster.Takeovers{Node: 2, Reports: []cluster.Report{{Failover: r, VolumeID: 1, Term: uint64(term + 1)}}}})
	}
	s.run(ExitOK, "events", "failovers")
	s.run(ExitOK, "events", "failovers", "main", "-n", "1", "-o", "json")
	s.run(ExitOK, "events", "failovers", "--id", "1", "-n", "1")
	s.run(ExitOK, "events", "failovers", "--id", "2")
	s.run(ExitFailed, "events", "failovers", "--id", "9")
	s.run(ExitFailed, "events", "failovers", "mian")
	golden(t, "failovers.txt", s.text.String())
}

func TestExplainDatesTheLeadership(t *testing.T) {
	f := newFake(t)
	s := newSession(f)
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	f.must(cluster.Command{Note: &event.Event{Kind: event.Move, Node: "a", Volume: "main", Text: "took over from b"}})
	s.run(ExitOK, "explain", "main")
	if text := s.text.String(); !strings.Contains(text, "served by a since 2026-") || !strings.Contains(text, "took over from b") {
		t.Error(text)
	}
}
