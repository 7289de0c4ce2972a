package cli

import (
	"testing"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
)

func TestGroupProgress(t *testing.T) {
	for want, g := range map[string]api.GroupStatus{
		"group web is starting on node b": {State: api.GroupStarting, Plan: "node a is preferred"},
		"group web is stopping on node b": {State: api.GroupStopping},
		"group web: it is busy":           {State: api.GroupStopping, Problem: "it is busy"},
	} {
		if g.Name, g.Node = "web", "b"; groupProgress(&g) != want {
			t.Errorf("got %q, want %q", groupProgress(&g), want)
		}
	}
}

func TestGroupTarget(t *testing.T) {
	s := &api.Status{Nodes: []api.NodeStatus{{Name: "silent", State: api.NodeSilent}}}
	g := &cluster.FailoverGroup{Behind: []cluster.CopyBehind{{Node: 2}}}
	for _, n := range []cluster.Node{{Number: 1, Name: "fit"}, {Number: 2, Name: "behind"}, {Number: 3, Name: "silent"}} {
		if err := checkTarget(s, g, &n); (err == nil) != (n.Name == "fit") {
			t.Errorf("node %s: %v", n.Name, err)
		}
	}
}
