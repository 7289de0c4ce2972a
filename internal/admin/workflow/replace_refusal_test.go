package workflow

import (
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

func TestReplaceRefusalRemedy(t *testing.T) {
	for want, members := range map[string][]string{
		"node b is up, but lacks disk fast": {"a", "b", "c"},
		"node c has the only copy of img":   {"c"},
	} {
		status := &api.Status{
			Nodes:   []api.NodeStatus{{Name: "b", State: api.NodeAnswers}},
			Volumes: []api.VolumeStatus{{Name: "img", Disk: "fast", Members: members}},
		}

		got := replaceRefusal(status, "c", []string{"img"}).Error()
		if !strings.Contains(got, want) || strings.Contains(got, "recover") {
			t.Errorf("got %q, want %q and no recovery", got, want)
		}
	}
}

// A volume that is shrinking to one copy has two until it is done, so it must not be deleted.
func TestReplaceRefusalDuringMove(t *testing.T) {
	status := &api.Status{Volumes: []api.VolumeStatus{{Name: "img", Members: []string{"a"}, Former: []string{"b"}}}}

	got := replaceRefusal(status, "b", dependentVolumes(status, "b")).Error()
	if !strings.Contains(got, "newest data of img") || strings.Contains(got, "delete") {
		t.Errorf("got %q, want a recovery of img and no deletion", got)
	}
}

// A new copy can lead before it has all file data, so a served volume may need a node too.
func TestReplaceRefusalWhileLeaderFetches(t *testing.T) {
	volume := api.VolumeStatus{
		Name: "img", Members: []string{"a", "b", "c"}, Replicas: []api.ReplicaStatus{{Node: "b"}},
		Leader: "b", Role: "leader",
	}
	status := &api.Status{Volumes: []api.VolumeStatus{volume}}
	if dependents := dependentVolumes(status, "a"); len(dependents) > 0 {
		t.Fatalf("%q depend on node a, although the leader has all data", dependents)
	}

	volume.Replicas[0].MissingBytes = 4096
	got := replaceRefusal(status, "a", dependentVolumes(status, "a")).Error()
	if !strings.Contains(got, "some files of img") {
		t.Errorf("got %q, want a refusal for the files of img", got)
	}
}

// Only the leader can tell whether the other copies have everything.
func TestReplaceRefusalWithoutLeadersView(t *testing.T) {
	volume := api.VolumeStatus{Name: "img", Members: []string{"a", "b", "c"}, Leader: "b", Role: "follower"}
	if dependents := dependentVolumes(&api.Status{Volumes: []api.VolumeStatus{volume}}, "a"); len(dependents) == 0 {
		t.Error("no volume depends on node a, although the leader of img has not responded")
	}
}

func TestLockWarningAllowsForLocalNodes(t *testing.T) {
	state := &cluster.State{
		Nodes:        []cluster.Node{{Name: "a"}, {Name: "b"}},
		Certificates: []cluster.Certificate{{}},
	}

	got := leftoverWarning(state, time.Time{})
	if !strings.Contains(got, "nodes: a") || strings.Contains(got, "remote callers") {
		t.Errorf("got %q, want the nodes without a claim about their origin", got)
	}
}
