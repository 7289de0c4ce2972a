package cli

import (
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
)

func TestFailovers(t *testing.T) {
	const ms = time.Millisecond
	fake := newFake(t)
	session := newSession(fake)
	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	session.run(ExitOK, "events", "failovers", "main")

	lost := event.Failover{
		From:        "a",
		Cause:       "node a stopped responding",
		ClientCount: 3,
		LateClients: 2,
		LastReturn:  21 * time.Second,
		MedianWait:  262 * ms,
		Clients: []event.ClientWait{
			{Address: "10.0.0.21", Waited: 1270 * ms},
			{Address: "10.0.0.22", Waited: 262 * ms},
		},
	}
	lost.Extend(event.PhaseDetection, 240*ms)
	lost.Extend(event.PhaseElection, 12*ms)
	for term, failover := range []event.Failover{
		lost,
		{From: "c", Planned: true, Cause: "as requested", By: "alice\x1b", Outage: 4 * ms},
		{Cause: "node b was started while the volume had no leader", Outage: 2 * time.Minute, AtLeast: true},
	} {
		failover.Time = fake.now
		takeover := cluster.Report{Failover: failover, VolumeID: 1, Term: uint64(term + 1)}
		fake.must(cluster.Command{Takeovers: &cluster.Takeovers{Node: 2, Reports: []cluster.Report{takeover}}})
	}

	session.run(ExitOK, "events", "failovers")
	session.run(ExitOK, "events", "failovers", "main", "-n", "1", "-o", "json")
	session.run(ExitOK, "events", "failovers", "--id", "1", "-n", "1")
	session.run(ExitOK, "events", "failovers", "--id", "2")
	session.run(ExitFailed, "events", "failovers", "--id", "9")
	session.run(ExitFailed, "events", "failovers", "mian")
	golden(t, "failovers.txt", session.text.String())
}

func TestExplainDatesTheLeadership(t *testing.T) {
	fake := newFake(t)
	session := newSession(fake)
	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	fake.must(cluster.Command{
		Note: &event.Event{Kind: event.Move, Node: "a", Volume: "main", Text: "took over from b"},
	})

	session.run(ExitOK, "explain", "main")
	mentions(t, session.text.String(), "served by a since 2026-", "took over from b")
}
