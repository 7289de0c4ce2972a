package workflow

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

func TestGroupProgress(t *testing.T) {
	for want, g := range map[string]api.GroupStatus{
		"group web is starting on node b": {State: api.GroupStarting, Plan: "node a is preferred"},
		"group web is stopping on node b": {State: api.GroupStopping},
		"group web: it is busy":           {State: api.GroupStopping, Problem: "it is busy"},
	} {
		g.Name = "web"
		g.Node = "b"
		if groupProgress(&g) != want {
			t.Errorf("got %q, want %q", groupProgress(&g), want)
		}
	}
}

func TestGroupTarget(t *testing.T) {
	s := &api.Status{Nodes: []api.NodeStatus{{Name: "silent", State: api.NodeSilent}}}
	g := &cluster.FailoverGroup{Behind: []cluster.OutdatedCopy{{Node: 2}}}

	for _, n := range []cluster.Node{
		{Number: 1, Name: "fit"},
		{Number: 2, Name: "behind"},
		{Number: 3, Name: "silent"},
	} {
		if err := checkTarget(s, g, &n); (err == nil) != (n.Name == "fit") {
			t.Errorf("node %s as the target: got %v, want only node fit accepted", n.Name, err)
		}
	}
}

func TestGroupEnded(t *testing.T) {
	for _, tt := range []struct {
		name    string
		groups  []api.GroupStatus
		settled bool
		done    bool
		fails   bool
	}{
		{"deleted", []api.GroupStatus{{Name: "db", State: api.GroupRunning}}, true, true, false},
		{"stopped", []api.GroupStatus{{Name: "web", State: api.GroupOff}}, true, true, false},
		{"still runs", []api.GroupStatus{{Name: "web", State: api.GroupRunning}}, true, false, false},
		{"stops", []api.GroupStatus{{Name: "web", State: api.GroupStopping}}, true, false, false},
		{"no node knows yet", []api.GroupStatus{{Name: "web", State: api.GroupUnknown}}, true, false, false},
		{
			"seems stuck at first",
			[]api.GroupStatus{{Name: "web", State: api.GroupSilent, Stuck: true}},
			false,
			false,
			false,
		},
		{"its node is lost", []api.GroupStatus{{Name: "web", State: api.GroupSilent, Stuck: true}}, true, false, true},
	} {
		s := api.Status{Groups: tt.groups}
		waits, err := pendingGroupStop(s.GroupNamed("web"), tt.settled)
		if done := waits == "" && err == nil; done != tt.done || (err != nil) != tt.fails {
			t.Errorf("%s: got done: %v and the error %v, want done: %v and an error: %v",
				tt.name, done, err, tt.done, tt.fails)
		}
	}
}

func TestAwaitPublished(t *testing.T) {
	failing := api.Publication{Agent: "a:b", Problem: "throttled"}
	waits, err := pendingPublication("moved", time.Now(), api.Publication{Published: true}, failing)
	if want := "a:b: throttled"; waits != want || err != nil {
		t.Errorf("at first: got %q, %v; want a wait for %q", waits, err, want)
	}

	_, err = pendingPublication("moved", time.Now().Add(-2*publishTimeout), failing)
	if err == nil || !strings.Contains(err.Error(), "throttled") {
		t.Errorf("after the timeout: got %v, want an error with \"throttled\"", err)
	}
}

func TestMoveThatEndsElsewhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeCluster{
			status: api.Status{Groups: []api.GroupStatus{{Name: "nfs", State: api.GroupRunning, Node: "a"}}},
		}
		f.state.Nodes = []cluster.Node{{Number: 1, Name: "a"}, {Number: 2, Name: "b"}}

		for next, want := range map[uint64]string{2: "not running after 10m", 0: "on node a, not on node b"} {
			f.state.Failover = []cluster.FailoverGroup{{Holder: 1, Next: next}}
			f.state.Failover[0].Spec.Name = "nfs"

			groups := Groups{Env: Env{Cluster: f, Poll: DefaultPoll}}
			_, err := groups.awaitRunning(t.Context(), "nfs", "b")
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("with next node %d: got %v, want %q", next, err, want)
			}
		}
	})
}
