package cluster

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster/event"
)

// takeover returns the command with which a node reports that it leads a volume in a term.
func takeover(node uint64, volume uint32, term uint64, f event.Failover) Command {
	return Command{Takeovers: &Takeovers{Node: node, Reports: []Report{{Failover: f, VolumeID: volume, Term: term}}}}
}

// summary lists the reports with their phases.
func summary(s *State) string {
	var all []string
	for _, r := range s.Reports {
		all = append(all, fmt.Sprintf("%d %s %s>%s %v %v", r.ID, r.subject(), r.From, r.To, r.Outage, r.Phases))
	}
	return strings.Join(all, "; ")
}

func TestTakeoverReports(t *testing.T) {
	b := newBench(t)
	two := b.join("2", RoleData)
	b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.100/24")}})
	events := b.m.State().NextEvent

	for range 2 { // each command may be repeated
		b.must(takeover(1, 1, 1, event.Failover{}))
	}
	if s := b.m.State(); len(s.Reports) != 0 || s.Volume("v").LastLeader != 1 {
		t.Fatalf("the first leader is %d, with the reports %q; want 1 and none", s.Volume("v").LastLeader, summary(s))
	}

	b.must(takeover(1, 1, 3, event.Failover{From: "2", Planned: true, By: "alice"}))
	before := b.m.State()
	b.must(takeover(1, 1, 3, event.Failover{From: "2", Planned: true, By: "alice", ClientCount: 1}))
	b.must(takeover(two, 1, 2, event.Failover{From: "a"})) // late
	b.must(takeover(two, 9, 2, event.Failover{From: "a"})) // deleted

	s := b.m.State()
	const want = "2 v a>2 0s []; 1 v 2>a 0s []"
	if got := summary(s); got != want {
		t.Errorf("got the reports %q, want %q", got, want)
	} else if s.Reports[1].ClientCount != 1 || before.Reports[0].ClientCount != 0 {
		t.Errorf("the repeated report has %d clients, and %d in the earlier state; want 1 and 0",
			s.Reports[1].ClientCount, before.Reports[0].ClientCount)
	}
	if leader := s.Volume("v").LastLeader; leader != 1 {
		t.Errorf("after a late report, the last leader is %d, want 1", leader)
	}
	if e := s.Events[len(s.Events)-2]; s.NextEvent != events+2 || e.Kind != event.Move || e.By != "alice" {
		t.Errorf("got %d events, with %+v; want 2, with a move by alice", s.NextEvent-events, e)
	}

	b.must(takeover(two, 1, 4, event.Failover{AtLeast: true})) // after a restart
	if got := b.m.State().Reports[2]; got.From != "a" {
		t.Errorf("after a restart: got %+v, want a takeover from a", got)
	}
}

// TestReportsAreBounded lets one volume fail over again and again.
func TestReportsAreBounded(t *testing.T) {
	b := newBench(t)
	b.must(Command{AddVolume: &AddVolume{Spec: spec("calm", "10.0.0.100/24")}})
	b.must(Command{AddVolume: &AddVolume{Spec: spec("busy", "10.0.0.101/24")}})

	huge := event.Failover{
		From:    "a",
		Cause:   strings.Repeat("x", 2000),
		Clients: make([]event.ClientWait, 50),
		Phases:  make([]event.FailoverPhase, 50),
	}
	b.must(takeover(1, 1, 1, huge))
	for term := range uint64(2 * maxReports) {
		b.must(takeover(1, 2, term+1, event.Failover{From: "a"}))
	}

	all := b.m.State().Reports
	if len(all) != maxReports || all[0].Volume != "calm" || all[maxReports-1].Term != 2*maxReports {
		t.Errorf("got %d reports, from %+v; want %d, from that of calm to the newest", len(all), all[0], maxReports)
	}
	if text, err := json.Marshal(all[0]); err != nil || len(text) > 2<<10 {
		t.Errorf("a report has %d bytes (error %v), want at most 2 KiB", len(text), err)
	}
}

func TestGroupReports(t *testing.T) {
	const second = time.Second
	type step func(b *bench, g *FailoverGroup)

	move := func(b *bench, _ *FailoverGroup) { b.must(Command{EndGroup: &EndGroup{Name: "x", Why: "it is moving"}}) }
	hang := func(b *bench, _ *FailoverGroup) {
		b.must(Command{EndGroup: &EndGroup{Name: "x", Why: "it hangs", Failing: true}})
	}
	end := func(how Ending, failure string, down time.Duration) step {
		return func(b *bench, g *FailoverGroup) {
			b.now = b.now.Add(down)
			b.must(Command{GroupEnded: &GroupEnded{Name: "x", Epoch: g.Epoch, How: how, Failure: failure, Down: down}})
		}
	}
	assign := func(node uint64) step {
		return func(b *bench, g *FailoverGroup) {
			b.now = b.now.Add(second)
			b.must(Command{AssignGroup: &AssignGroup{Name: "x", Epoch: g.Epoch, List: g.ListRevision, Node: node}})
		}
	}
	start := func(b *bench, g *FailoverGroup) {
		b.now = b.now.Add(2 * second)
		b.must(Command{GroupStarted: &GroupStarted{Name: "x", Epoch: g.Epoch}})
	}
	stopped := func(on bool) step {
		return func(b *bench, g *FailoverGroup) {
			spec := g.Spec
			spec.Stopped = on
			b.must(Command{SetGroup: &SetGroup{Spec: spec}})
		}
	}
	failed := end(EndingStopped, "no disk", second)

	for _, tt := range []struct {
		name        string
		steps       []step
		want, cause string
		by          string
	}{
		{"first start", []step{start}, "", "", ""},
		{
			"intended stop",
			[]step{stopped(true), move, end(EndingStopped, "", second), stopped(false), assign(2), start},
			"",
			"",
			"",
		},
		{
			"move",
			[]step{move, end(EndingStopped, "", second), assign(2), start, start},
			"1 x a>2 4s []",
			"it is moving",
			"test",
		},
		{
			"watchdog",
			[]step{end(EndingExpired, "", 20*second), assign(2), start},
			"1 x a>2 23s []",
			"node a stopped responding",
			"",
		},
		{
			"hung and reset",
			[]step{hang, end(EndingExpired, "", 20*second), assign(2), start},
			"1 x a>2 23s []",
			"it hangs",
			"",
		},
		{
			"hung and stopped",
			[]step{hang, end(EndingStopped, "", second), assign(2), start},
			"1 x a>2 4s []",
			"it hangs",
			"",
		},
		{
			"lost while moving",
			[]step{move, end(EndingFenced, "", 10*second), assign(2), start},
			"1 x a>2 13s []",
			"node a stopped responding and was fenced",
			"",
		},
		{
			"failed starts",
			[]step{move, end(EndingStopped, "", second), assign(2), failed, assign(2), failed, assign(1), start},
			"1 x a>a 8s []",
			"it is moving; then the group failed on node 2: no disk",
			"test",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := newBench(t)
			b.join("2", RoleData)
			spec := groupSpec("x")
			b.must(Command{SetGroup: &SetGroup{New: true, Spec: spec}})
			give(b, 1, 10*second)

			for _, do := range tt.steps {
				do(b, b.m.State().FailoverGroup("x"))
			}

			s := b.m.State()
			if got := summary(s); got != tt.want {
				t.Fatalf("got %s, want %s", got, tt.want)
			}

			planned := tt.by != ""
			atLeast := tt.cause == "it hangs"
			for _, report := range s.Reports {
				if report.Cause != tt.cause || report.By != tt.by {
					t.Errorf("got the cause %q by %q, want %q by %q", report.Cause, report.By, tt.cause, tt.by)
				}
				if report.Unfinished || report.Planned != planned || report.AtLeast != atLeast {
					t.Errorf("got %+v, want it finished, with Planned=%v and AtLeast=%v", report, planned, atLeast)
				}
			}
			if e := s.Events[len(s.Events)-1]; tt.by != "" && e.By != tt.by {
				t.Errorf("the last event is %+v, want one by %s", e, tt.by)
			}
		})
	}
}
