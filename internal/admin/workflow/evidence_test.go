package workflow

import (
	"testing"
	"testing/synctest"

	"holdfast/client/api"
)

// TestSlowNodeIsNotGivenUp runs the commands that give up a node on one that has missed a status
// query, with and without a connection that shows it to be running.
func TestSlowNodeIsNotGivenUp(t *testing.T) {
	for _, connected := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			node := api.NodeStatus{Name: "b", ID: 2, Role: "data", State: api.NodeSilent, Connected: connected}
			f := &fakeCluster{status: api.Status{Nodes: []api.NodeStatus{node}}}
			env := Env{Cluster: f, Poll: DefaultPoll}

			err := Access{Env: env}.CheckLost(t.Context(), "b")
			if refused := err != nil; refused != connected {
				t.Errorf("CheckLost, connected %t: got %v, want a refusal only if connected", connected, err)
			}

			_, err = Nodes{Env: env}.Remove(t.Context(), "b", api.RemoveNodeOptions{Force: true, NoWait: true})
			if err != nil {
				t.Fatal(err)
			}
			if lost := f.done[0].RemoveNode.Lost; lost == connected {
				t.Errorf("Remove, connected %t: the node counts as lost: %t, want %t", connected, lost, !connected)
			}
		})
	}
}

func TestRunningCopyIsNotRebuilt(t *testing.T) {
	v := &api.VolumeStatus{Replicas: []api.ReplicaStatus{{Node: "b", Active: true, FullCopy: true, Rate: 1 << 20}}}
	if refuseCopyInProgress(v, "b") == nil {
		t.Error("a copy that is advancing would be discarded")
	}

	v.Replicas[0].Rate = 0
	if err := refuseCopyInProgress(v, "b"); err != nil {
		t.Errorf("a copy that is stuck: %v", err)
	}
}
